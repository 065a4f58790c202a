//! Invariants of one member, which hold after every step. Tests, simulations, explorations and
//! replays check them after each step; a running server does so periodically (`quorate-flight`).
//!
//! The five properties of the Raft paper (figure 3) concern the whole group. This module checks the
//! part of each that is local to one member, and the consistency of the core's own fields:
//! - *Election safety*: in one term a member votes for one candidate and knows one leader; a leader
//!   voted for itself.
//! - *Leader append-only*: a leader's log only grows.
//! - *Log matching*: terms in the log never decrease, and none is above the member's own.
//! - *Leader completeness*: what is committed stays in the log, and the commit index never
//!   decreases.
//! - *State machine safety*: only committed entries are emitted, once and in order.
//!
//! Left out: properties that involve two members. The test harness checks those.

use crate::election::{Leadership, State};
use crate::machine::Core;
use crate::progress::{Progress, ProgressState};
use crate::{EntryId, Index, NodeId, Role, Term};

/// An invariant that does not hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("broken invariant: {0}")]
pub struct Broken(pub &'static str);

/// Returns the first rule that does not hold.
fn all(rules: &[(bool, &'static str)]) -> Result<(), Broken> {
    match rules.iter().find(|(holds, _)| !holds) {
        Some((_, what)) => Err(Broken(what)),
        None => Ok(()),
    }
}

impl Core {
    /// Checks the state between two steps. Takes time linear in the log's length.
    ///
    /// # Errors
    /// [`Broken`] names the violated invariant, which is a bug in this crate.
    pub fn check(&self) -> Result<(), Broken> {
        self.check_fields()?;
        self.check_role()?;
        match &self.state {
            State::Leader(lead) => self.check_leader_state(lead),
            State::Follower | State::PreCandidate(_) | State::Candidate(_) => Ok(()),
        }
    }

    fn check_fields(&self) -> Result<(), Broken> {
        let last = self.log.last();
        all(&[
            (self.log.is_consistent(), "the log is consistent"),
            (
                self.configurations.is_consistent(self.log.compacted().index, last.index),
                "every change of the membership is in the log",
            ),
            (
                self.durability.is_consistent(last.index),
                "the ledger of writes agrees with itself and the log",
            ),
            (self.durability.covers(last.index), "every entry is durable or being written"),
            (self.reads.is_consistent(), "reads are in order of their rounds"),
            (self.emitted <= self.commit, "only committed entries are emitted"),
            (self.commit <= last.index, "the commit index lies within the log"),
            (self.log.compacted().index <= self.emitted, "only emitted entries are compacted"),
            (last.term <= self.term, "no entry has a later term than its member"),
            (
                !self.staged.hard_state && self.staged.append.is_none(),
                "nothing is left unsaved after a step",
            ),
        ])
    }

    fn check_role(&self) -> Result<(), Broken> {
        let role = self.state.role();
        // A pre-candidate has not voted: its term has not begun.
        let has_campaigned = matches!(role, Role::Candidate | Role::Leader);
        let own = Some(self.config.id);
        all(&[
            (
                (role == Role::Leader) == (self.leader == own),
                "the leader is itself exactly when it leads",
            ),
            (!has_campaigned || self.vote == own, "a candidate or leader voted for itself"),
            (role == Role::Follower || self.fault.is_none(), "a faulted member only follows"),
            (role == Role::Follower || self.is_voter_or_leaving(), "only voters campaign or lead"),
            (self.vote.is_none() || self.term > Term(0), "no member votes in term 0"),
            (
                !self.is_quiet || (self.is_idle() && self.leader.is_some()),
                "a quiet member has a leader and no pending work",
            ),
        ])
    }

    fn check_leader_state(&self, lead: &Leadership) -> Result<(), Broken> {
        let start = self.log.term_at(lead.term_start);
        let bytes = self.log.bytes_between(self.commit, self.log.last().index);
        all(&[
            (
                start.is_none_or(|term| term == self.term),
                "a leader's term starts with its own entry",
            ),
            (lead.uncommitted_bytes == bytes, "the uncommitted size is the sum of its entries"),
            (
                lead.transfer.is_none_or(|transfer| self.quorum.contains(transfer.to)),
                "leadership goes to a voter",
            ),
        ])?;
        lead.peers.iter().try_for_each(|peer| self.check_peer(peer))
    }

    fn check_peer(&self, peer: &Progress) -> Result<(), Broken> {
        let end = self.log.last().index;
        let is_replicating = peer.state == ProgressState::Replicate;
        all(&[
            (peer.match_index < peer.next_index, "the next index is above the match index"),
            (peer.next_index <= end.next(), "the next index is within the log or just after it"),
            (is_replicating || peer.inflights.is_empty(), "the window is empty outside Replicate"),
            (
                peer.inflights.is_consistent(self.config.inflight_appends_max),
                "the window is in order",
            ),
            (peer.commit_sent <= self.commit, "no peer is sent an index above the commit index"),
            (
                peer.round_acked <= self.reads.asked(),
                "no peer acknowledges a round that was not begun",
            ),
        ])
    }
}

/// An earlier state of a member, for checking a later state with no restart in between.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Past {
    role: Role,
    term: Term,
    vote: Option<NodeId>,
    leader: Option<NodeId>,
    commit: Index,
    commit_term: Option<Term>,
    emitted: Index,
    last: EntryId,
}

impl Past {
    /// Captures the member's current state.
    pub fn of(core: &Core) -> Self {
        Self {
            role: core.state.role(),
            term: core.term,
            vote: core.vote,
            leader: core.leader,
            commit: core.commit,
            commit_term: core.log.term_at(core.commit),
            emitted: core.emitted,
            last: core.log.last(),
        }
    }

    /// Checks the invariants that relate the captured state to the current one.
    ///
    /// # Errors
    /// [`Broken`] names the violated invariant, which is a bug in this crate.
    pub fn check(&self, core: &Core) -> Result<(), Broken> {
        let same_term = core.term == self.term;
        let leads_on = same_term && self.role == Role::Leader && core.state.role() == Role::Leader;
        let end = core.log.term_at(self.last.index);
        let committed = core.log.term_at(self.commit);
        all(&[
            (core.term >= self.term, "the term never falls"),
            (
                !same_term || self.vote.is_none() || core.vote == self.vote,
                "a vote is never changed in its term",
            ),
            (
                !same_term
                    || self.leader.is_none()
                    || core.leader.is_none()
                    || core.leader == self.leader,
                "a term has one leader",
            ),
            (core.commit >= self.commit, "the commit index never falls"),
            (core.emitted >= self.emitted, "commits are emitted once"),
            (
                committed.is_none() || self.commit_term.is_none() || committed == self.commit_term,
                "a committed entry never changes",
            ),
            (!leads_on || core.log.last() >= self.last, "a leader's log only grows"),
            (
                !leads_on || end.is_none_or(|term| term == self.last.term),
                "a leader never replaces an entry",
            ),
        ])
    }
}
