//! The identities of this member's replicas, and the place that it clears for a new one.

use std::sync::Arc;

use anyhow::{Context, ensure};
use quorate_raft::{GroupId, Membership, NodeId};

use super::{Group, Process};
use crate::{
    Error,
    fatal::catch,
    replicated::Records,
    snapshot::{self, set_aside},
    startup::Incarnation,
};

impl Process {
    /// Whether `group` is the replica that `records` speak of. During a replay it may be newer.
    pub(crate) fn is_current(&self, records: &Records, group: &Group) -> bool {
        group.incarnation == records.incarnation(group.replica.group.0, self.host.identity.me)
    }

    /// Whether a rebuild or a restore has put an end to this replica.
    pub(crate) fn is_superseded(&self, records: &Records, group: &Group) -> bool {
        group.incarnation < records.incarnation(group.replica.group.0, self.host.identity.me)
    }

    /// This member's replica of the group `id`, unless it is superseded or removed.
    pub(crate) fn living(&self, id: u64) -> Option<Arc<Group>> {
        let group = self.group(GroupId(id))?;
        let ends = |it: &Records| self.is_superseded(it, &group) || it.removed_groups.contains(&id);
        self.records().is_none_or(|records| !ends(&records)).then_some(group)
    }

    /// The applied membership of `group`, by nodes.
    pub(crate) fn nodes_of(&self, group: &Group) -> Membership {
        self.records().unwrap_or_default().nodes_in(group.replica.group.0, group.replica.members())
    }

    /// The node that leads `group`, if it is known.
    pub(crate) fn leader_of(&self, group: &Group) -> Option<NodeId> {
        let leader = group.replica.status.leader().filter(|_| !group.is_fenced())?;
        Some(self.node_with(group, leader))
    }

    pub(crate) fn node_with(&self, group: &Group, replica: NodeId) -> NodeId {
        self.records().map_or(replica, |it| it.node_with(group.replica.group.0, replica))
    }

    pub(crate) fn replica_on(&self, group: &Group, node: NodeId) -> NodeId {
        self.records().map_or(node, |it| it.replica_on(group.replica.group.0, node))
    }

    fn stored_incarnation(&self, id: u64) -> Incarnation {
        self.local.lock().incarnations.get(self.host.identity.cluster_id, self.host.identity.me, id)
    }

    /// Whether the replica that `records` ask for has never voted. Records that are being replayed
    /// may ask for one that was deleted since.
    pub(super) fn needs_incarnation(&self, records: &Records, id: u64) -> bool {
        let wanted = records.incarnation(id, self.host.identity.me);
        self.stored_incarnation(id).allows(wanted, self.host.has_removed(GroupId(id)))
    }

    /// Clears the place of the replica that `records` ask for, and stores its incarnation. The
    /// group must not be here. It blocks on the disk, and on the program's deletion of an earlier
    /// state.
    pub(crate) fn prepare_incarnation(&self, records: &Records, id: u64) -> anyhow::Result<()> {
        ensure!(self.needs_incarnation(records, id), Error::GroupRemoved);
        let identity = &self.host.identity;
        let group = GroupId(id);
        let number = records.incarnation(id, identity.me);
        if self.stored_incarnation(id) == (Incarnation { number, is_pending: false }) {
            return Ok(());
        }
        let store = |is_pending| {
            let is_gone =
                |id| records.removed_groups.contains(&id) && self.group(GroupId(id)).is_none();
            self.change_local(|local| {
                local.incarnations.set(identity, id, Incarnation { number, is_pending }, is_gone);
            })
        };
        if self.host.has_removed(group) {
            let _alone = self.deleting.lock();
            let path = snapshot::path(&self.config.data_dir, identity.me, group);
            if set_aside::exists(&self.host, &path) {
                set_aside::put(&self.host, group, &path).context("set the old snapshot aside")?;
            }
            let displaced = snapshot::displaced_path(&self.host, group);
            snapshot::remove_durably(&*self.host.vfs, &displaced)?;
            // Without a factory, the program has made the new state machine already.
            if self.config.groups.factory.is_some() {
                self.keep_unapplied(group)?;
                self.delete_ended_state(group, number > records.lineage(id).timeline)?;
            }
            store(true)?;
            self.host.free_group(group)?;
        }
        store(false)?;
        self.update_routes(true);
        Ok(())
    }

    /// Has the program delete its files of the group `id`, which were
    /// [found spare](Self::check_spare).
    pub(super) fn delete_state(&self, id: u64) -> anyhow::Result<()> {
        catch(|| {
            self.config.groups.on_deleted.iter().for_each(|delete| delete(id));
            Ok(())
        })
    }
}
