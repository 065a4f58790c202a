//! Adds, promotes, removes and replaces members.

use std::collections::BTreeSet;

use quorate_raft::{Membership, NodeId};

use super::Member;
use crate::{
    Error, FatalKind, StateMachine,
    command::Command,
    replicated::{Change, Goal, Record, later_node},
};

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberDetails {
    /// Its number.
    pub id: u64,
    /// The address at which peers reach it.
    pub address: String,
    /// Its role in this group.
    pub role: MemberRole,
}

/// A member's role in a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MemberRole {
    /// It counts for the majority, and may lead.
    Voter,
    /// It applies all commands and serves calls, but does not count for the majority.
    Learner,
    /// It becomes a voter once it runs and has caught up.
    Joining,
    /// It was removed or replaced, or the group moves away from it. It leaves once a majority of
    /// the other voters runs.
    Leaving,
    /// It counts for the majority, but has no data and never leads.
    Witness,
}

/// Every member accepts these calls, and each is safe to repeat. A change applies to all groups. It
/// is recorded first, and then the leaders carry it out in steps that keep a majority which can
/// store entries, so it may still complete after a timeout.
///
/// # Cancel safety
/// Dropping the future of any of these calls is like a timeout: the change is made whole, or not at
/// all.
impl<M: StateMachine> Member<M> {
    /// The members as this one knows them now, by number. During a replacement, the old and the
    /// new member are both listed.
    pub fn members(&self) -> Vec<MemberDetails> {
        self.nodes().into_iter().map(|(_, details)| details).collect()
    }

    pub(super) fn nodes(&self) -> Vec<(NodeId, MemberDetails)> {
        let membership = self.process().nodes_of(&self.0.state.group);
        // In a joint configuration, the outgoing voters still count too.
        let settled = [&membership.voters, &membership.voters_outgoing];
        let votes = |node| settled.iter().all(|voters| voters.is_empty() || voters.contains(&node));
        let records = self.process().records().unwrap_or_default();
        let details = |Record { node, id, address, goal, .. }| {
            let goal = if records.places(self.group(), id) { goal } else { Goal::Removed };
            let role = match goal {
                Goal::Removed if membership.contains(node) => MemberRole::Leaving,
                Goal::Removed => return None,
                _ if votes(node) && node.is_witness() => MemberRole::Witness,
                Goal::Learner if membership.voters_outgoing.contains(&node) => MemberRole::Voter,
                _ if votes(node) => MemberRole::Voter,
                Goal::Voter => MemberRole::Joining,
                Goal::Learner => MemberRole::Learner,
            };
            Some((node, MemberDetails { id, address, role }))
        };
        let mut nodes: Vec<_> = self.process().known().into_iter().filter_map(details).collect();
        nodes.sort_by_key(|(_, member)| member.id);
        nodes
    }

    /// Adds the member `id`. Start it next, with [`Config::join`](crate::Config::join) and an empty
    /// directory. It votes only once it has caught up, so one that never starts does no harm. The
    /// number of a removed member may be used again.
    ///
    /// # Errors
    /// [`Error::AlreadyAMember`]; [`Error::Invalid`] for a bad or used address, or a 32nd member.
    pub async fn add_voter(&self, id: u64, address: impl Into<String>) -> Result<(), Error> {
        self.add(id, address.into(), MemberRole::Voter).await
    }

    /// As [`add_voter`](Self::add_voter), for a member that votes only when it is
    /// [promoted](Self::promote).
    ///
    /// # Errors
    /// Those of `add_voter`.
    pub async fn add_learner(&self, id: u64, address: impl Into<String>) -> Result<(), Error> {
        self.add(id, address.into(), MemberRole::Learner).await
    }

    /// As [`add_voter`](Self::add_voter), for a member that votes but gets no commands, answers or
    /// states. Start it with the state machine [`Witness`](crate::Witness). Two voters and a
    /// witness go on without any one of the three, but what one voter commits with the witness
    /// alone is on one disk only.
    ///
    /// # Errors
    /// Those of `add_voter`; [`Error::Invalid`] if witnesses would be more than half of the voters.
    pub async fn add_witness(&self, id: u64, address: impl Into<String>) -> Result<(), Error> {
        self.add(id, address.into(), MemberRole::Witness).await
    }

    async fn add(&self, id: u64, address: String, role: MemberRole) -> Result<(), Error> {
        if id == 0 {
            return Err(Error::Invalid("0 is not a valid member number"));
        }
        let goal = if role == MemberRole::Learner { Goal::Learner } else { Goal::Voter };
        let node = later_node(self.process().draw()?, role == MemberRole::Witness);
        let address = self.checked(address)?;
        self.change(|| Ok(Change::Add(Record { node, id, address, goal, follows_config: false })))
            .await
    }

    /// Makes a learner a voter, and waits until it is one.
    ///
    /// # Errors
    /// [`Error::NotAMember`]; [`Error::Timeout`] if it has not caught up yet.
    pub async fn promote(&self, id: u64) -> Result<(), Error> {
        self.change(|| Ok(Change::Promote(id))).await?;
        self.until_role(id, |membership| &membership.voters).await
    }

    /// Makes a voter a learner, and waits until it is one. A leader hands over first.
    ///
    /// # Errors
    /// [`Error::NotAMember`]; [`Error::Invalid`] for a witness, or the last voter of a group;
    /// [`Error::DiskFull`] if the other voters' majority would need a full one;
    /// [`Error::Timeout`] while no majority of them stores entries.
    pub async fn demote(&self, id: u64) -> Result<(), Error> {
        let process = self.process();
        self.change(|| {
            process.node_of(id).map_or(Ok(()), |node| process.check_room_without(node))?;
            Ok(Change::Demote(id))
        })
        .await?;
        self.until_role(id, |membership| &membership.learners).await
    }

    /// Removes a member, and waits until it has left, so that it can be switched off. It then
    /// [ends](Self::ended) by itself. A member may remove itself.
    ///
    /// A member that is down while a further group has no leader, or moves to a member that is
    /// down, only loses its vote in group 0, and the call returns then. It stays
    /// [`Leaving`](MemberRole::Leaving), since its directory may be that group's way back to a
    /// majority.
    ///
    /// # Errors
    /// [`Error::NotAMember`]; [`Error::Invalid`] for the last voter; [`Error::DiskFull`] if the
    /// other voters' majority would need a full one; [`Error::Timeout`] while no majority of them
    /// stores entries, or a further group cannot do without the member yet.
    pub async fn remove_member(&self, id: u64) -> Result<(), Error> {
        // After a repeated call, the number is only in the record of a removed node.
        let known = || self.process().known().into_iter().filter(|record| record.id == id);
        let node = || known().max_by_key(Record::is_live).map(|record| record.node);
        let process = self.process();
        self.change(|| {
            let node = node().ok_or(Error::NotAMember(id))?;
            process.check_room_without(node).map(|()| Change::Remove(node))
        })
        .await?;
        let first = &self.process().first.replica;
        let is_in = |it: Record| {
            let is_listed = first.members().contains(it.node)
                || self.nodes().iter().any(|one| one.0 == it.node);
            is_listed && !process.only_lingers(it.node)
        };
        // The first group lets a node go only when no further group needs it.
        let is_out = || {
            !first.members().contains(process.host.identity.me)
                || process.ended.error.get().is_some_and(|it| it.kind() == FatalKind::Removed)
        };
        let has_left = || if id == self.id() { is_out() } else { !known().any(is_in) };
        let has_left = || has_left().then_some(());
        process.until(process.config.call_timeout(), has_left).await.map_err(Error::after_change)
    }

    /// Replaces a member whose directory is lost by a new one with the same number and role. Start
    /// it next with an empty directory: with [`Config::join`](crate::Config::join), or with its
    /// old configuration if `address` is the same and that names a member that runs. Do not
    /// bootstrap it. The old member ends if it still runs, once its further groups have moved.
    ///
    /// Each call makes a new member, so repeat it only until you start that one.
    ///
    /// # Errors
    /// [`Error::NotAMember`]; [`Error::Invalid`] for the last voter, or a bad or used address.
    pub async fn replace_member(&self, id: u64, address: impl Into<String>) -> Result<(), Error> {
        let address = self.checked(address.into())?;
        let number = self.process().draw()?;
        self.change(|| {
            let old = self.process().node_of(id).ok_or(Error::NotAMember(id))?;
            Ok(Change::Replace { old, new: later_node(number, old.is_witness()), address })
        })
        .await
    }

    /// Records a member's new address. Restart it there next, with its directory. From then on, the
    /// other members try the address in their configuration only while it is not at this one.
    ///
    /// # Errors
    /// [`Error::NotAMember`]; [`Error::Invalid`] for a bad or used address.
    pub async fn move_member(&self, id: u64, address: impl Into<String>) -> Result<(), Error> {
        let address = self.checked(address.into())?;
        self.change(|| Ok(Change::Move(id, address))).await
    }

    fn checked(&self, address: String) -> Result<String, Error> {
        let is_address = self.process().config.is_address(&address);
        is_address.then_some(address).ok_or(Error::Invalid("the address is not host:port"))
    }

    /// Proposes a change of the records. `change` is called after a read barrier, so it sees the
    /// current ones.
    pub(super) async fn change(
        &self,
        change: impl FnOnce() -> Result<Change, Error>,
    ) -> Result<(), Error> {
        let process = self.process();
        let began = process.host.clock.now();
        process.first.barrier().await?;
        let command = Command::Change(process.seed().into(), change()?);
        loop {
            match process.first.control(&command).await {
                Err(Error::OlderRelease) => {
                    process.wait_for_initial_members(command.version(), began).await?;
                }
                outcome => return outcome.map(drop),
            }
        }
    }

    /// Waits until the member `id` has a role: in this group, or in the first if this one is not on
    /// both members.
    async fn until_role(
        &self,
        id: u64,
        role: fn(&Membership) -> &BTreeSet<NodeId>,
    ) -> Result<(), Error> {
        let process = self.process();
        let records = self.process().records().unwrap_or_default();
        let is_shared = [id, self.id()].iter().all(|id| records.places(self.group(), *id));
        let group = if is_shared { &self.0.state.group } else { &process.first };
        let has_role = || {
            let node = process.node_of(id)?;
            let now = process.nodes_of(group);
            (now.voters_outgoing.is_empty() && role(&now).contains(&node)).then_some(())
        };
        process.until(process.config.call_timeout(), has_role).await.map_err(Error::after_change)
    }
}
