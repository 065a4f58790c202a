//! Plans the dependents whose return depends on their owner's.

use quorate_cli_common::CliError;
use quorate_etcd_proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue};
use quorate_undo::kubernetes::Manifest;

use super::{Fate, Selection, Step, next_of_both, prefix_range, step_of};

const EPHEMERAL: &str = "it ends with its pod, and a new pod gets a new claim; if its volume was \
    retained, bind that to another claim to read it";

impl Selection<'_> {
    /// Plans the `ReplicaSets` that `owner` would not derive again. Call it before the owner's
    /// step is added, since a stage is written in the plan's order.
    pub(super) async fn add_replica_sets(
        &mut self,
        key: &[u8],
        owner: &Manifest,
        revision: i64,
    ) -> Result<(), CliError> {
        let Some(prefix) = owner.replica_sets(key) else { return Ok(()) };
        let (key, range_end) = prefix_range(&prefix);
        let range = RangeRequest { key, range_end, ..RangeRequest::default() };
        let mut old = self.past.scan_at(range.clone(), revision)?;
        let mut present = self.present(range);
        while let Some((key, then, now)) = next_of_both(&mut old, &mut present, true).await? {
            let Some(then) = then else { continue };
            let then = self.cluster.readable(&then, revision).await?;
            let now = match now {
                Some(now) => Some(self.cluster.readable(&now, self.past.header.revision).await?),
                None => None,
            };
            let now = now.and_then(|it| Manifest::of(&it.value).ok());
            if Manifest::of(&then.value).is_ok_and(|it| it.returns_with(owner, now.as_ref())) {
                self.plan.add(&Step { is_needed_by_owner: true, ..step_of(&then) })?;
                self.replica_sets.insert(key.to_vec());
            }
        }
        Ok(())
    }

    /// Keeps the claim of an ephemeral volume until it is known whether its pod returns.
    pub(super) fn defers(&mut self, then: &KeyValue, object: &Manifest) -> bool {
        let pod = object.ephemeral_pod();
        self.ephemeral_claims.extend(pod.map(|it| (it.to_owned(), step_of(then))));
        pod.is_some()
    }

    /// Plans those claims whose pods return. Any other would block a new pod of the same name.
    pub(super) fn add_ephemeral_claims(&mut self) -> anyhow::Result<()> {
        for (pod, step) in std::mem::take(&mut self.ephemeral_claims) {
            if self.returning.contains(&pod) {
                self.dependents.remove(&*step.key);
                self.plan.add(&step)?;
            } else {
                self.report.add_omission(&step.key, Fate::Skip, EPHEMERAL);
            }
        }
        Ok(())
    }
}
