//! The leader, the peers' progress, and leadership transfer.

use std::{
    fmt,
    sync::{Arc, Weak},
    time::Duration,
};

use super::{Member, MemberDetails, MemberRole, Running};
use crate::{
    Error, StateMachine,
    process::{Process, Question, decode_progress},
};

/// The leader and the members of a group, as one member knows them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterView {
    /// The leader's number, if one is known.
    pub leader: Option<u64>,
    /// The Raft term. It rises with each election.
    pub term: u64,
    /// The members, as [`Member::members`] lists them.
    pub members: Vec<MemberDetails>,
}

/// The state of a group at one member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The leader and the members.
    pub cluster: ClusterView,
    /// The last index that this member knows to be committed.
    pub commit: u64,
    /// The last index that it has applied.
    pub applied: u64,
    /// The index of its newest snapshot; 0 without one.
    pub snapshot: u64,
    /// The lag of each member except the leader, by number. Empty if the leader does not answer.
    pub peers: Vec<PeerLag>,
    /// The group's [version](Member::version).
    pub version: u32,
    /// The [`VERSION`](crate::Machine::VERSION) of this member's state machine.
    /// [`Member::versions`] has those of all members.
    pub machine_version: u32,
}

/// A member's replication lag, as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerLag {
    /// The member's number.
    pub id: u64,
    /// The number of committed entries that it has not acknowledged to this leader.
    pub entries: u64,
    /// Whether it has answered since the leader last checked its quorum.
    pub is_active: bool,
}

/// Changes of a group's leader and members. It does not keep the member running.
pub struct Subscription<M: StateMachine> {
    member: Weak<Running<M>>,
    process: Arc<Process>,
    seen: Option<ClusterView>,
}

impl<M: StateMachine> fmt::Debug for Subscription<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").field("seen", &self.seen).finish_non_exhaustive()
    }
}

impl<M: StateMachine> Subscription<M> {
    /// The current view at the first call, and then the next one that differs. A slow subscriber
    /// skips views, and always gets the newest. `None` once the member or its replica of the group
    /// has ended.
    ///
    /// Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<ClusterView> {
        let look = || {
            let member = self.member.upgrade().filter(|_| !self.process.ended.is_over());
            let member = member.filter(|running| running.state.refusal.get().is_none());
            let view = member.map(|running| Member(running).view());
            (view.is_none() || view != self.seen).then_some(view)
        };
        self.seen = self.process.until(Duration::MAX, look).await.ok().flatten();
        self.seen.clone()
    }
}

/// # Cancel safety
/// These calls are safe to cancel. A transfer that has begun goes on.
impl<M: StateMachine> Member<M> {
    /// Subscribes to changes of the leader and the members. A view that names this member as leader
    /// is not a lock: another may lead already, so fence with a command's index.
    pub fn subscribe(&self) -> Subscription<M> {
        let process = Arc::clone(self.process());
        Subscription { member: Arc::downgrade(&self.0), process, seen: None }
    }

    fn view(&self) -> ClusterView {
        let known = self.0.state.group.replica.status.leadership();
        let leader = known.leader.filter(|_| !self.0.state.group.is_fenced());
        let leader = leader.map(|it| self.process().node_with(&self.0.state.group, it));
        let leader = leader.and_then(|node| self.process().number_of(node));
        ClusterView { leader, term: known.term.0, members: self.members() }
    }

    /// This member's positions, and each peer's lag. It waits for the leader for an election
    /// timeout at most.
    ///
    /// # Errors
    /// [`Error::Stopped`], or [`Error::Timeout`] if this member's disk hangs.
    pub async fn status(&self) -> Result<MemberStatus, Error> {
        let process = self.process();
        let group = &self.0.state.group;
        let seen = group.inspect().await?;
        let reply = match seen.leader.map(|it| process.node_with(group, it)) {
            Some(leader) => process.ask(leader, group.replica.group, Question::Progress).await,
            None => None,
        };
        let progress = reply.as_deref().and_then(decode_progress).unwrap_or_default();
        let lag = |(node, MemberDetails { id, .. })| {
            let found = progress.get(&process.replica_on(group, node));
            found.map(|&(entries, is_active)| PeerLag { id, entries, is_active })
        };
        Ok(MemberStatus {
            cluster: self.view(),
            commit: seen.commit.0,
            applied: seen.applied.0,
            snapshot: group.store.applied().index.0,
            peers: self.nodes().into_iter().filter_map(lag).collect(),
            version: self.version(),
            machine_version: group.versions.declared().unwrap_or(0),
        })
    }

    /// Makes the voter `to` the leader, and waits until it is. Any member accepts this call.
    /// Commands wait meanwhile, for an election timeout at most. A leader that was chosen in this
    /// way does not hand over for the sake of balance.
    ///
    /// # Errors
    /// [`Error::NotAMember`]; [`Error::Invalid`] if it is no voter; [`Error::NoLeader`];
    /// [`Error::Timeout`] if it did not take over, as when it is down or far behind.
    pub async fn try_transfer_leader(&self, to: u64) -> Result<(), Error> {
        let process = self.process();
        let group = &self.0.state.group;
        self.until_unfenced().await?;
        group.barrier().await?;
        let node = process.node_of(to).ok_or(Error::NotAMember(to))?;
        if !self.nodes().iter().any(|(it, member)| *it == node && member.role == MemberRole::Voter)
        {
            return Err(Error::Invalid("only a voter can lead"));
        }
        let status = &group.replica.status;
        let clock = &process.host.clock;
        let began = clock.now();
        let timeout = process.config.election_timeout.saturating_mul(3);
        // A hand-over for balance may be under way, so each new leader is asked.
        let mut asked = None;
        loop {
            let newer = || {
                let known = status.leadership();
                Some((known.term, known.leader?)).filter(|it| Some(*it) != asked)
            };
            let (term, leader) =
                match process.until(timeout.saturating_sub(clock.elapsed(began)), newer).await {
                    Err(Error::Timeout) if asked.is_none() => return Err(Error::NoLeader),
                    found => found.map_err(Error::after_change)?,
                };
            asked = Some((term, leader));
            process.choose_leader(group, node);
            let successor = process.replica_on(group, node);
            if leader == successor {
                return Ok(());
            }
            let leader = process.node_with(group, leader);
            process.ask(leader, group.replica.group, Question::Transfer(successor)).await;
        }
    }
}
