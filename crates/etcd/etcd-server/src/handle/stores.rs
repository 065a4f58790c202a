//! The entry points for the program's store of regions.

use std::sync::Arc;

use quorate_etcd_api::{
    backend::{Backend, MembersChange, ServerError},
    handle::cluster::{check_member_loss, other_store_members},
};
use quorate_etcd_kv::{
    Command, StoreChange, StoreCommand, UnfinishedRestore,
    auth::{AuthStore, Caller, ROOT},
};
use quorate_host::Waiter;
use quorate_node::Scope;
use quorate_raft::NodeId;

use super::Handle;

impl Handle {
    /// Proposes a change of the store table. `done` runs once the change is visible to reads, or
    /// has failed or timed out, and must return quickly. Below feature level 4 it fails.
    pub fn change_stores(&self, change: StoreChange, done: impl FnOnce() + Send + 'static) {
        let command = Command::Stores(StoreCommand { change: Some(change) });
        self.0.propose(&command, Scope::Anywhere, Some(Waiter::Call(Box::new(|_| done()))));
    }

    /// Proposes to turn `tikv-auth` on, with `done` as for [`Self::change_stores`]. Below feature
    /// level 7 it fails.
    pub fn enforce_tikv_auth(&self, done: impl FnOnce() + Send + 'static) {
        let waiter = Waiter::Call(Box::new(|_| done()));
        self.0.propose(&crate::initial_auth::tikv_enforcement(), Scope::Anywhere, Some(waiter));
    }

    /// Notes the highest feature level that a joined store supports, from its handshake. `None`:
    /// its connection has ended, and it may return with another build.
    pub fn note_joined_level(&self, store: u32, level_max: Option<u8>) {
        let mut levels = self.0.joined_levels.lock();
        match level_max {
            Some(level) => levels.insert(store, level),
            None => levels.remove(&store),
        };
    }

    /// Raises the feature level of a cluster that was restored with regions, as `upgrade finalize`
    /// does. No caller is checked: the operator who wrote the data directory has asked for it.
    pub async fn raise_level_after_restore(&self, level: u8) -> Result<(), ServerError> {
        crate::upgrade::raise_level(&self.0, level.into(), async { Ok(()) }).await
    }

    /// The steps that the restore which made this cluster has yet to take.
    pub fn unfinished_restore(&self) -> UnfinishedRestore {
        self.0.state.reader.load().unfinished_restore()
    }

    /// Whether a restored cluster still waits for a majority of its members to join.
    pub fn lacks_restored_majority(&self) -> bool {
        self.unfinished_restore().awaits_members
            && !crate::unfinished_restore::has_majority(&self.0)
    }

    /// The ids of all members, without a read of the state.
    pub fn member_ids(&self) -> Vec<NodeId> {
        self.0.replica.members().members().into_iter().collect()
    }

    /// Whether etcd's authentication is on, as this member has applied it.
    pub fn has_auth(&self) -> bool {
        self.0.state.reader.load().auth().is_enabled()
    }

    /// The users and roles in the newest applied state.
    pub fn users(&self) -> Arc<AuthStore> {
        Arc::clone(self.0.state.reader.load().auth())
    }

    /// Refuses to let `member` go if a subsystem needs it. `is_rebuilt`: a successor goes on in its
    /// directory, and so keeps its store if the feature level allows.
    pub fn check_member_loss(&self, member: u64, is_rebuilt: bool) -> Result<(), ServerError> {
        let reader = self.0.state.reader.load();
        let table = reader.store_table()?;
        let level = reader.feature_level()?;
        if is_rebuilt && table.as_ref().is_some_and(|it| it.handover(level, member, 0).is_some()) {
            return Ok(());
        }
        check_member_loss(&self.0.metrics.subsystems, table.as_ref(), member)
    }

    /// Removes `member` on the server's own authority, unless a subsystem needs it.
    pub async fn remove_spare_member(&self, member: u64) -> Result<(), ServerError> {
        let relies_on = other_store_members(&self.reader(), &self.members(), member)?;
        self.check_member_loss(member, false)?;
        let root = Caller::certified(ROOT);
        let change = MembersChange::Remove(member);
        self.change_members_relying_on(Some(&root), change, relies_on).await.map(drop)
    }

    /// Warns, if the cluster has stores, that a backup which is being taken lacks their regions.
    pub fn warn_if_backup_lacks_regions(&self) {
        if self.0.state.reader.load().store_table().is_ok_and(|table| table.is_some()) {
            tracing::warn!("a backup holds etcd's keys only, and no data of TiKV's API");
        }
    }
}
