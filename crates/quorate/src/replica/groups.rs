//! The typed way to further groups: the factory, and the handles of its replicas.

use super::Replica;
use crate::{BoxError, Config, Error, Hosted, Machine, Member, StateMachine};

impl Config {
    /// Gives the member a factory for further groups. It then opens and closes their replicas by
    /// itself: at each start, and as groups are [created](Member::create_group),
    /// [moved](Member::set_group_members) and removed. Give every member one.
    ///
    /// `open` gets a group's id, and returns its state machine before any command, or one on disk
    /// as it was left. It may block, and is called for several groups at a time. After its error or
    /// panic the replica has [failed](Error::GroupFailed), and is tried again five seconds later.
    /// A witness never calls it. A [recovery](Member::recover) also calls it to try a backup, but
    /// never while a state machine on disk exists for that group.
    ///
    /// All groups share the member's log, its syncs and its connections, and idle ones send no
    /// heartbeats. Each has its own leader, sessions and snapshots. The state machine given to
    /// [`open`](Self::open) is group 0.
    #[must_use]
    pub fn groups<G: Machine>(
        mut self,
        open: impl Fn(u64) -> Result<G, BoxError> + Send + Sync + 'static,
    ) -> Self {
        self.groups.needs_executor = G::NEEDS_EXECUTOR;
        self.byte_groups(move |group| open(group).map(Hosted::new))
    }
}

impl<M: StateMachine> Member<M> {
    /// Waits until the [factory](Config::groups) has opened this member's replica of the group
    /// `id`, and returns a handle. That is cheap once it is open. A handle lasts until the replica
    /// is closed or fails, which drops its state machine. The call is safe to cancel.
    ///
    /// # Errors
    /// [`Error::NotHere`]; [`Error::GroupFailed`]; [`Error::GroupRemoved`]; [`Error::GroupLost`];
    /// [`Error::Invalid`] for an unknown group, another type of state machine, or no factory.
    pub async fn replica<G: Machine>(&self, id: u64) -> Result<Replica<G>, Error> {
        self.byte_replica(id).await.map(Replica)
    }
}
