//! Chooses the old objects of a plan.

use quorate_cli_common::{
    CliError,
    progress::{ProgressReporter, ProgressUnit},
};
use quorate_etcd_proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue};
use quorate_undo::kubernetes::{Dependents, Kind, Manifest, Object, Skip};
use tempfile::NamedTempFile;

use super::report::{Fate, Report};
use crate::{
    args::prefix_range,
    verbs::keys::undo::{
        UndoArgs,
        past::Past,
        plan::{Head, PlanWriter, Step},
        scan::{Scan, next_of_both},
        scope::Scope,
    },
};

struct Selection<'a> {
    past: &'a Past,
    scope: &'a Scope,
    plan: PlanWriter,
    report: &'a mut Report,
}

/// Saves the old objects that differ from the present, and reports those that are left alone.
pub(super) async fn make_plan(
    past: &Past,
    scope: &Scope,
    args: &UndoArgs,
    report: &mut Report,
) -> Result<NamedTempFile, CliError> {
    let head = Head {
        cluster_id: past.header.cluster_id,
        revision: past.header.revision,
        is_for_api_server: true,
        ..Head::default()
    };
    let plan = PlanWriter::create(&args.source.scratch_dir(), &head)?;
    let mut selection = Selection { past, scope, plan, report };
    let mut old = past.scan(scope.range())?;
    let mut present =
        selection.present(RangeRequest { keys_only: args.only_deleted, ..scope.range() });
    let progress = ProgressReporter::begin("compare", ProgressUnit::Items("keys"), None);
    while let Some((key, then, now)) =
        next_of_both(&mut old, &mut present, args.only_deleted).await?
    {
        progress.add(1);
        if (args.only_deleted && now.is_some()) || !scope.covers(&key, then.as_ref()) {
            continue;
        }
        let Some(mut then) = then else {
            selection.report.add(&key, Fate::Keep, "it was created since; kubectl can delete it");
            continue;
        };
        let is_same = |then: &KeyValue| now.as_ref().is_some_and(|now| now.value == then.value);
        let is_rewound = !is_same(&then) && past.rewinds_objects;
        let before_deletion = if is_rewound { past.rewind(&mut then).await? } else { None };
        if is_same(&then) || !selection.add(&then, now.as_ref())? || now.is_some() {
            continue;
        }
        // A namespace has its claims already.
        let has_all = before_deletion.is_none() && matches!(scope, Scope::Kubernetes(_));
        let dependents = Manifest::of(&then.value).ok().and_then(|it| it.dependents(&key));
        if let Some(dependents) = dependents.filter(|_| !has_all) {
            selection.add_dependents(&dependents, before_deletion.unwrap_or(past.revision)).await?;
        }
    }
    progress.finish();
    Ok(selection.plan.finish()?)
}

impl Selection<'_> {
    fn present(&self, range: RangeRequest) -> Scan {
        let range = RangeRequest { revision: self.past.header.revision, ..range };
        Scan::of_present(self.past.channel.clone(), range)
    }

    /// Returns whether the object goes into the plan.
    fn add(&mut self, then: &KeyValue, now: Option<&KeyValue>) -> Result<bool, CliError> {
        if let Some(why) = reason_to_skip(then, now) {
            self.report.add(&then.key, Fate::Skip, why);
            return Ok(false);
        }
        // A value that cannot be sent stays in the plan, which may be its last copy.
        let rank = Manifest::of(&then.value).map_or(0, |it| it.rank());
        let step =
            Step { key: then.key.clone(), value: then.value.clone(), rank, ..Step::default() };
        self.plan.add(&step.over(now))?;
        Ok(true)
    }

    /// Adds the absent ones as they were at `revision`, unless the undo's own range has them.
    async fn add_dependents(&mut self, wanted: &Dependents, revision: i64) -> Result<(), CliError> {
        let (key, range_end) = prefix_range(&wanted.prefix);
        let range = RangeRequest { key, range_end, ..RangeRequest::default() };
        let mut old = self.past.scan_at(range.clone(), revision)?;
        let mut present = self.present(RangeRequest { keys_only: true, ..range });
        while let Some((key, then, now)) = next_of_both(&mut old, &mut present, true).await? {
            let (Some(mut then), None) = (then, now) else { continue };
            let owner = Object::of(&then.value).and_then(|it| it.owner).map(|(_, uid)| uid);
            let is_wanted = wanted.owner.is_none() || wanted.owner == owner;
            if is_wanted && !(self.scope.has(&key, &then) && self.past.has(&key).await?) {
                self.past.rewind(&mut then).await?;
                self.add(&then, None)?;
            }
        }
        Ok(())
    }
}

fn reason_to_skip(then: &KeyValue, now: Option<&KeyValue>) -> Option<&'static str> {
    if Object::of(&then.value).is_none() {
        return Some("it is no object of Kubernetes");
    }
    if then.lease != 0 {
        return Some("it expires by itself");
    }
    let versions = [Some(then), now].into_iter().flatten();
    let versions: Vec<_> = versions.filter_map(|it| Manifest::of(&it.value).ok()).collect();
    match versions.iter().find_map(Manifest::skip) {
        Some(Skip::Controlled) => Some("a controller owns it"),
        Some(Skip::Lock) => Some("it is a lock"),
        Some(Skip::RunsOnce) => Some("it would run again; if it should, create it with kubectl"),
        Some(Skip::Token) => Some("a token is bound to its account's UID; request a new one"),
        Some(Skip::Terminating) => Some("its deletion has begun"),
        // An old binding or reclaim policy could get a volume erased.
        None => (now.is_some()
            && versions.iter().any(|it| matches!(it.class(), Kind::Claim | Kind::Volume)))
        .then_some("a claim or a volume that exists is never replaced"),
    }
}
