//! Compares the past with the present, key by key, and saves the steps back as a plan.

use std::collections::BTreeMap;

use quorate_cli_common::{
    CliError,
    progress::{ProgressReporter, ProgressUnit},
};
use quorate_etcd_client::Cause;
use quorate_etcd_common::errors::EtcdError;
use quorate_etcd_proto::{
    etcdserverpb::{
        DeleteRangeRequest, LeaseTimeToLiveRequest, RangeRequest, RequestOp, TxnRequest,
        request_op::Request,
    },
    mvccpb::KeyValue,
};
use quorate_undo::{
    kubernetes::Object,
    rules::{Action, Choices, Compared, Version},
};
use tempfile::NamedTempFile;

use super::{
    UndoArgs,
    difference::Difference,
    erasure::Erasures,
    kubernetes::Namespaces,
    owners::Owners,
    past::Past,
    plan::{Head, Plan, PlanWriter, Step},
    providers::RetiredProviders,
    room,
    scan::{Scan, next_of_both},
    scope::Scope,
    versions::DroppedVersions,
};
use crate::{
    args::coded,
    client::{channel::Channel, namespace::KeyView, session::Session},
};

/// The leases whose state is remembered. Beyond that, all are forgotten.
const KNOWN_LEASES_MAX: usize = 4_096;

/// Returns the difference, and its plan unless that is empty. It holds one page of each side, and
/// the listed keys.
pub(super) async fn find(
    session: &Session,
    scope: &Scope,
    args: &UndoArgs,
) -> Result<(Difference, Option<NamedTempFile>), CliError> {
    let UndoArgs { only_deleted, without_lease, live_leases, .. } = *args;
    let choices = Choices { only_deleted, without_lease, live_leases };
    let mut past = Past::find(session, scope, args).await?;
    past.warnings.extend(lack_of_permission(&past.channel, scope.range()).await);
    let view = past.channel.key_view().await?;
    let mut is_same_view = past.backup.is_none() || view != KeyView::Unknown;
    let mut overwrites = false;
    let Past { channel, header, .. } = &past;
    let mut old = past.scan(scope.range())?;
    // A claim that returns may find its volume taken.
    let keys_only = only_deleted && !matches!(scope, Scope::Kubernetes(_));
    let range = RangeRequest { revision: header.revision, keys_only, ..scope.range() };
    let mut present = Scan::of_present(channel.clone(), range);
    let head = Head {
        cluster_id: header.cluster_id,
        revision: header.revision,
        endpoints: session.endpoints(),
        namespace: Some(view.namespace().to_owned()),
        kubernetes_namespace: if let Scope::Kubernetes(it) = scope {
            it.key().into()
        } else {
            <_>::default()
        },
        is_for_api_server: false,
    };
    let mut plan = PlanWriter::create(&args.source.scratch_dir(), &head)?;
    let mut has_steps = false;
    let mut difference = Difference::new(scope, &past, args.limit);
    let mut leases = Leases::default();
    let progress = ProgressReporter::begin("compare", ProgressUnit::Items("keys"), None);
    while let Some((key, mut then, now)) =
        next_of_both(&mut old, &mut present, only_deleted).await?
    {
        progress.add(1);
        is_same_view |= is_one_key(then.as_ref(), now.as_ref());
        if then == now || (keys_only && now.is_some()) || !scope.covers(&key, then.as_ref()) {
            continue;
        }
        let is_before_deletion = match &mut then {
            Some(then) if past.rewinds_objects => past.rewind(then).await?.is_some(),
            Some(_) | None => false,
        };
        let KeyValue { value, lease, .. } = then.clone().unwrap_or_default();
        let compared = Compared {
            key: &key,
            then: then.as_ref().map(version),
            now: now.as_ref().map(version),
            is_same_value: then.is_some() && now.as_ref().is_some_and(|it| it.value == value),
            is_lease_gone: lease != 0 && leases.is_gone(channel, lease).await?,
            is_before_deletion,
        };
        let Some(action) = compared.action(choices) else { continue };
        overwrites |= action.is_write() && now.is_some();
        difference.add(&compared, action, then.as_ref(), now.as_ref());
        // `--apply` may still be given `--without-lease`.
        if action.is_write() || action == Action::LeaveOut {
            has_steps = true;
            let step = Step {
                key: key.clone(),
                is_deletion: action == Action::Delete,
                value,
                lease,
                is_lease_gone: compared.is_lease_gone,
                rank: compared.rank(),
                ..Step::default()
            };
            plan.add(&step.over(now.as_ref()))?;
        }
    }
    progress.finish();
    if let Some(refusal) = difference.tally.refusal() {
        return Err(coded(1, refusal));
    }
    let mut warnings = Vec::from_iter(check_view(is_same_view, overwrites)?);
    let file = has_steps.then(|| plan.finish()).transpose()?;
    if let Some(file) = &file {
        let plan = &mut Plan::open(file.path())?;
        warnings.extend(Namespaces::of(channel, plan).await?.refusal);
        warnings.extend(Owners::of(channel, plan).await?.warning());
        warnings.extend(RetiredProviders::of(channel, plan).await?.warnings());
        warnings.extend(DroppedVersions::of(channel, plan).await?.warnings());
        if !args.allow_erasing_volumes {
            warnings.extend(Erasures::of(channel, plan).await?.warnings());
        }
    }
    // The plan is kept even without room, since making room may compact the old values away.
    let tally = &difference.tally;
    let room = room::check(session, channel, tally.needed_bytes, tally.has_puts()).await;
    warnings.extend(room.unwrap_or_else(Some));
    difference.finish(warnings);
    Ok((difference, file))
}

/// Whether a name means the same key on both sides, which a namespace would prevent.
fn is_one_key(then: Option<&KeyValue>, now: Option<&KeyValue>) -> bool {
    then.zip(now).is_some_and(|(then, now)| then.create_revision == now.create_revision)
}

/// Lets no key be overwritten through an endpoint that may mean other keys than the backup.
fn check_view(is_same: bool, overwrites: bool) -> Result<Option<String>, CliError> {
    let doubt = "no key of this range has lived since the backup, so the endpoint may be a proxy \
                 with a namespace";
    if !is_same && overwrites {
        return Err(coded(1, format!("{doubt}: give a member's --endpoints, or --only-deleted")));
    }
    Ok((!is_same).then(|| doubt.to_owned()))
}

/// A warning if the user may not write all of the range. The server checks both branches of a
/// transaction, and without a comparison never runs the second.
async fn lack_of_permission(channel: &Channel, range: RangeRequest) -> Option<String> {
    let RangeRequest { key, range_end, .. } = range;
    let write = Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false });
    let probe = TxnRequest { failure: vec![RequestOp { request: Some(write) }], ..<_>::default() };
    let error = channel.unary(&probe).await.err()?;
    (error.cause == Cause::Etcd(EtcdError::PermissionDenied)).then(|| {
        "you may not write all of this range, so the undo may stop half-way: apply it as a user \
         that may, or choose a narrower range"
            .to_owned()
    })
}

pub(super) fn version(pair: &KeyValue) -> Version {
    Version {
        value_bytes: pair.value.len() as u64,
        lease: pair.lease,
        object: Object::of(&pair.value),
    }
}

#[derive(Default)]
struct Leases {
    are_gone: BTreeMap<i64, bool>,
}

impl Leases {
    async fn is_gone(&mut self, channel: &Channel, id: i64) -> Result<bool, CliError> {
        if let Some(is_gone) = self.are_gone.get(&id) {
            return Ok(*is_gone);
        }
        let is_gone = channel.unary(&LeaseTimeToLiveRequest { id, keys: false }).await?.ttl < 0;
        self.remember(id, is_gone);
        Ok(is_gone)
    }

    fn remember(&mut self, id: i64, is_gone: bool) {
        if self.are_gone.len() >= KNOWN_LEASES_MAX {
            self.are_gone.clear();
        }
        self.are_gone.insert(id, is_gone);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_overwritten_only_if_one_shows_that_both_sides_are_the_same() {
        let [old, new] = [4, 5].map(|it| KeyValue { create_revision: it, ..KeyValue::default() });
        let shown = [Some(&old), Some(&new), None].map(|now| is_one_key(Some(&old), now));
        assert_eq!(shown, [true, false, false]);
        assert!(check_view(false, true).is_err() && check_view(false, false).unwrap().is_some());
        assert_eq!(check_view(true, true).unwrap(), None);
    }

    #[test]
    fn known_leases_are_limited() {
        let mut leases = Leases::default();
        for id in 0..10_000 {
            leases.remember(id, true);
            assert!(leases.are_gone.len() <= KNOWN_LEASES_MAX && leases.are_gone.contains_key(&id));
        }
    }
}
