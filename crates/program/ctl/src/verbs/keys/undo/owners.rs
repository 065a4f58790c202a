//! Finds the objects of a plan whose owners are gone. Kubernetes would delete them again, and with
//! a claim it may erase a volume.

use std::collections::{BTreeMap, BTreeSet};

use quorate_cli_common::CliError;
use quorate_etcd_client::Cause;
use quorate_etcd_common::errors::EtcdError;
use quorate_etcd_proto::etcdserverpb::RangeRequest;
use quorate_undo::{kubernetes::Object, refusals::OWNERLESS};

use super::{
    plan::{Plan, Step},
    scan::Scan,
};
use crate::{args::prefix_range, client::channel::Channel};

/// The owners of a plan's objects, by their UIDs.
#[derive(Debug, Default)]
pub(super) struct Owners {
    /// The owner of each object that the plan writes; empty for none.
    planned: BTreeMap<String, String>,
    missing: BTreeSet<String>,
}

impl Owners {
    /// A reference names no resource, so owners are searched by name among all of Kubernetes' keys.
    pub(super) async fn of(channel: &Channel, plan: &mut Plan) -> Result<Self, CliError> {
        let mut this = Self::default();
        let mut wanted = BTreeSet::new();
        let mut roots = BTreeSet::new();
        plan.rewind()?;
        for _ in 0..plan.steps {
            let entry = plan.next()?;
            let Some(object) = Object::of(&entry.step.value).filter(|_| !entry.is_done) else {
                continue;
            };
            if let Some(owner) = &object.owner {
                wanted.insert(owner.clone());
                let parts = entry.step.key.split_inclusive(|byte| *byte == b'/');
                roots.insert(parts.take(2).collect::<Vec<_>>().concat());
            }
            this.planned.insert(object.uid, object.owner.unwrap_or_default().1);
        }
        let outside = || wanted.iter().filter(|(_, uid)| !this.planned.contains_key(uid));
        let names: BTreeSet<_> = outside().map(|(name, _)| name.clone().into_bytes()).collect();
        this.missing = outside().map(|(_, uid)| uid.clone()).collect();
        for root in roots.iter().filter(|_| !names.is_empty()) {
            this.search(channel, root, &names).await?;
        }
        Ok(this)
    }

    async fn search(
        &mut self,
        channel: &Channel,
        root: &[u8],
        names: &BTreeSet<Vec<u8>>,
    ) -> Result<(), CliError> {
        let (key, range_end) = prefix_range(root);
        let range = RangeRequest { key, range_end, keys_only: true, ..RangeRequest::default() };
        let revision = match channel.unary(&RangeRequest { limit: 1, ..range.clone() }).await {
            Err(error) if error.cause == Cause::Etcd(EtcdError::PermissionDenied) => return Ok(()),
            response => response?.header.unwrap_or_default().revision,
        };
        let mut keys = Scan::of_present(channel.clone(), RangeRequest { revision, ..range });
        while keys.peek().await?.is_some() {
            let key = keys.take().unwrap_or_default().key;
            if !key.rsplit(|byte| *byte == b'/').next().is_some_and(|it| names.contains(it)) {
                continue;
            }
            let found = channel.unary(&RangeRequest { key, ..<_>::default() }).await?.kvs.pop();
            let found = found.and_then(|it| Object::of(&it.value));
            if let Some(owner) = found.filter(|it| !it.is_terminating) {
                self.missing.remove(&owner.uid);
            }
        }
        Ok(())
    }

    /// The preview's warning.
    pub(super) fn warning(&self) -> Option<String> {
        let count = self.planned.values().filter(|owner| self.is_gone(owner)).count();
        (count > 0).then(|| format!("objects that will be refused: {count}. For each, {OWNERLESS}"))
    }

    /// Whether `step` writes an object whose chain of owners is broken.
    pub(super) fn lacks_owner(&self, step: &Step) -> bool {
        Object::of(&step.value).and_then(|it| it.owner).is_some_and(|(_, uid)| self.is_gone(&uid))
    }

    /// Notes that the object of `step` is not written, so that it may not be there.
    pub(super) fn note_refused(&mut self, step: &Step) {
        self.missing.extend(Object::of(&step.value).map(|it| it.uid));
    }

    fn is_gone(&self, uid: &String) -> bool {
        let chain = std::iter::successors(Some(uid), |uid| self.planned.get(*uid));
        // References may form a cycle.
        let mut chain = chain.take_while(|it| !it.is_empty()).take(self.planned.len() + 1);
        chain.any(|it| self.missing.contains(it))
    }
}
