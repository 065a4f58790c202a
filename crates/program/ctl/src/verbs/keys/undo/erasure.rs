//! Finds the steps of a raw plan to match which Kubernetes' own controllers erase a volume.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_cli_common::CliError;
use quorate_etcd_client::Cause;
use quorate_etcd_common::errors::EtcdError;
use quorate_etcd_proto::etcdserverpb::RangeRequest;
use quorate_undo::{
    kubernetes::{ClaimDeleter, Object, StatefulSet, volume_of_claim},
    refusals,
};

use super::{
    kubernetes::read,
    plan::{Plan, Step},
    scan::Scan,
};
use crate::{args::prefix_range, client::channel::Channel, print::shown_text};

const CLAIMS: &str = "persistentvolumeclaims";

/// The steps that would get a volume erased.
#[derive(Debug, Default)]
pub(super) struct Erasures {
    /// By its key, the reason why each is refused.
    reasons: BTreeMap<Bytes, String>,
}

/// The claims that a controller deletes.
enum Doomed {
    Surplus(StatefulSet),
    /// Those whose owner has this UID.
    OwnedBy(String),
}

/// The writes of a plan that bear on claims.
struct Planned<'c> {
    channel: &'c Channel,
    deleters: BTreeMap<Bytes, ClaimDeleter>,
    /// The claims that the plan itself deletes. Its preview lists those, and warns of them.
    deleted_claims: BTreeSet<Bytes>,
}

/// The keys around `ROOT/RESOURCE/NAMESPACE/NAME`.
struct Neighbours<'k> {
    root: &'k [u8],
    namespace: &'k [u8],
}

impl Erasures {
    pub(super) async fn of(channel: &Channel, plan: &mut Plan) -> Result<Self, CliError> {
        let mut planned =
            Planned { channel, deleters: BTreeMap::new(), deleted_claims: BTreeSet::new() };
        plan.rewind()?;
        for _ in 0..plan.steps {
            let entry = plan.next()?;
            let Step { key, value, is_deletion, .. } = entry.step;
            // A slice would keep its whole step in memory.
            let owned = || Bytes::copy_from_slice(&key);
            if let Some(deleter) = ClaimDeleter::of(&value).filter(|_| !entry.is_done) {
                planned.deleters.insert(owned(), deleter);
            } else if is_deletion && key.rsplit(|it| *it == b'/').nth(2) == Some(CLAIMS.as_bytes())
            {
                planned.deleted_claims.insert(owned());
            }
        }
        let mut reasons = BTreeMap::new();
        for (key, deleter) in &planned.deleters {
            let Some(near) = Neighbours::of(key) else { continue };
            if let Some(doomed) = planned.doomed(key, &near, deleter).await?
                && let Some(reason) = planned.erasure(&near, &doomed).await?
            {
                reasons.insert(key.clone(), reason);
            }
        }
        Ok(Self { reasons })
    }

    /// The preview's warnings.
    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        self.reasons.iter().map(|(key, why)| format!("{} will be refused: {why}", shown_text(key)))
    }

    /// Why `step` is not written.
    pub(super) fn refusal(&self, step: &Step) -> Option<String> {
        self.reasons.get(&step.key).cloned()
    }
}

impl Planned<'_> {
    async fn doomed(
        &self,
        key: &[u8],
        near: &Neighbours<'_>,
        deleter: &ClaimDeleter,
    ) -> Result<Option<Doomed>, CliError> {
        let set = match deleter {
            ClaimDeleter::StatefulSet(set) => set.clone(),
            ClaimDeleter::Autoscaler { target, replicas_max } => {
                let key = near.key("statefulsets", target);
                let target = match self.deleters.get(key.as_slice()) {
                    Some(planned) => Some(planned.clone()),
                    None => {
                        read(self.channel, key).await?.and_then(|it| ClaimDeleter::of(&it.value))
                    }
                };
                let Some(ClaimDeleter::StatefulSet(mut set)) = target else { return Ok(None) };
                set.replicas = *replicas_max;
                set
            }
            ClaimDeleter::ExpiringJob { .. } => {
                let present = read(self.channel, key.to_vec()).await?;
                let present =
                    present.filter(|it| ClaimDeleter::of(&it.value).as_ref() != Some(deleter));
                return Ok(present
                    .and_then(|it| Object::of(&it.value))
                    .map(|it| Doomed::OwnedBy(it.uid)));
            }
        };
        Ok(set.deletes_when_scaled.then_some(Doomed::Surplus(set)))
    }

    /// The reason for a refusal, if one of the doomed claims takes its volume along.
    async fn erasure(
        &self,
        near: &Neighbours<'_>,
        doomed: &Doomed,
    ) -> Result<Option<String>, CliError> {
        let channel = self.channel;
        let prefix = near.key(CLAIMS, "");
        let (key, range_end) = prefix_range(&prefix);
        let range = RangeRequest { key, range_end, ..RangeRequest::default() };
        match channel.unary(&RangeRequest { count_only: true, ..range.clone() }).await {
            // The preview's general warning remains.
            Err(error) if error.cause == Cause::Etcd(EtcdError::PermissionDenied) => {
                return Ok(None);
            }
            probe => _ = probe?,
        }
        let mut claims = Scan::of_present(channel.clone(), range);
        while claims.peek().await?.is_some() {
            let claim = claims.take().unwrap_or_default();
            let name = String::from_utf8_lossy(claim.key.get(prefix.len()..).unwrap_or_default());
            let Some(volume) = volume_of_claim(&claim.value) else { continue };
            let is_doomed = match doomed {
                Doomed::Surplus(set) => match set.surplus_pod(&name) {
                    Some(pod) => read(channel, near.key("pods", &pod)).await?.is_some(),
                    None => false,
                },
                Doomed::OwnedBy(uid) => {
                    Object::of(&claim.value).and_then(|it| it.owner).is_some_and(|it| it.1 == *uid)
                }
            };
            if is_doomed && !self.deleted_claims.contains(&claim.key) {
                let key = [near.root, b"/persistentvolumes/", volume.as_bytes()].concat();
                let stored = read(channel, key).await?.and_then(|it| Object::of(&it.value));
                if stored.is_some_and(|it| it.is_erased_with_claim()) {
                    return Ok(Some(refusals::erasure(&name, &volume)));
                }
            }
        }
        Ok(None)
    }
}

impl<'k> Neighbours<'k> {
    fn of(key: &'k [u8]) -> Option<Self> {
        let mut parts = key.rsplitn(4, |byte| *byte == b'/');
        let namespace = parts.nth(1)?;
        Some(Self { namespace, root: parts.nth(1)? })
    }

    fn key(&self, resource: &str, name: &str) -> Vec<u8> {
        [self.root, resource.as_bytes(), self.namespace, name.as_bytes()].join(&b'/')
    }
}
