//! Brings one replica back, or gives a lost group up, while the other groups run.

use quorate_raft::{GroupId, NodeId};

use super::Member;
use crate::{
    Error, StateMachine,
    replicated::{Change, GroupChange, ReplicaChange},
};

impl<M: StateMachine> Member<M> {
    /// Gives this member's [failed](Error::GroupFailed) replica of the group `id` a new state
    /// machine from the factory, which restores the last snapshot and applies the log again. Take
    /// its handle with [`replica`](Self::replica). It does nothing to any other replica.
    ///
    /// # Errors
    /// [`Error::Invalid`] without a factory: call [`open_group`](Self::open_group) again instead.
    pub fn reopen_group(&self, id: u64) -> Result<(), Error> {
        self.check_factory()?;
        self.process().group(GroupId(id)).iter().for_each(|group| group.forget_failure());
        Ok(())
    }

    /// Replaces this member's replica of the group `id` by a new one, which the group's leader
    /// fills. Use it when the replica's state or snapshot is lost or damaged. The call returns once
    /// that is recorded, and [`group_moved`](Self::group_moved) waits for the end.
    ///
    /// The old replica is deleted only after the group has committed a membership without it. Then
    /// [`on_group_deleted`](crate::Config::on_group_deleted) is called, and then the factory.
    /// Without one, delete the state and [open](Self::open_group) the group yourself. The call is
    /// safe to cancel, and to repeat, which may rebuild the replica once more.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the group has no other voter with data, or this replica is the only
    /// one that runs; [`Error::NotHere`];
    /// [`Error::GroupLost`]; [`Error::GroupRemoved`]; [`Error::OlderRelease`].
    pub async fn rebuild_group(&self, id: u64) -> Result<(), Error> {
        let process = self.process();
        // The records refuse a group's only voter.
        let has_source = || {
            let records = process.records_or_seed();
            let holders = process.holders(GroupId(id));
            let mut others =
                records.voters(id).filter(|it| it.may_lead() && it.id != self.id()).peekable();
            !holders.contains(&self.node())
                || others.peek().is_none()
                || others.any(|it| holders.contains(&it.node))
        };
        if process.until(process.config.call_timeout(), || has_source().then_some(())).await
            == Err(Error::Timeout)
        {
            return Err(Error::Invalid(
                "no other voter runs this group: start or rebuild the others first",
            ));
        }
        self.change(|| {
            let records = self.process().records_or_seed();
            let node = self.node();
            let rebuild =
                ReplicaChange::Rebuild { node, incarnation: records.incarnation(id, node) };
            let change = Change::Replicas(id, rebuild);
            records.places(id, self.id()).then_some(change).ok_or(Error::NotHere)
        })
        .await
    }

    /// Gives up the commands of a [lost](Error::GroupLost) group. It goes on alone on this member,
    /// with the outdated replica that is here, or empty. The call is safe to repeat and to cancel.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the group is not lost, another member has its replica, or a
    /// recovery of release 0.4.0 was interrupted; [`Error::OlderRelease`].
    pub async fn give_up_group(&self, id: u64) -> Result<(), Error> {
        let change = Change::Group(id, GroupChange::Bootstrap(self.node()));
        self.change(|| Ok(self.process().with_base(id, change))).await
    }

    pub(super) fn node(&self) -> NodeId {
        self.process().host.identity.me
    }
}
