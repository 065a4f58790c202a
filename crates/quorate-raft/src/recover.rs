//! Restart: whether the state on disk is one that Raft can have written, and the follower that
//! results from it (figure 2, "persistent state"; thesis 3.8).
//!
//! A member persists its term, its vote and its log. Its role, its leader and its peers' progress
//! are volatile and are learnt again, so even a leader restarts as a follower. Unlike in figure 2,
//! the commit index does not restart at zero: the saved hint and the state machine's applied index
//! are both known to be committed.
//!
//! A state that breaks an invariant is refused, not repaired: the member may have lost a vote or an
//! acknowledged entry that others rely on. The driver must verify the *content* of entries before
//! recovery.

use crate::adaptive_timeout::AdaptiveTimeout;
use crate::config::{INDEX_MAX, LEASE_MS_MAX, TERM_MAX, VOTERS_MAX};
use crate::configurations::Configurations;
use crate::durability::Durability;
use crate::election::State;
use crate::log::Log;
use crate::machine::{Core, Staged};
use crate::quorum::Quorum;
use crate::random::Random;
use crate::read::Reads;
use crate::{
    Config, EntryId, EntryKind, EntryMeta, HardState, Index, Membership, Mono, NodeId,
    SnapshotMeta, Term,
};

/// A member's persistent state, as read from disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// Term and vote; the default for a fresh member.
    pub hard_state: HardState,
    /// The start of the log: the last entry that is only in the state machine. For a fresh group
    /// index 0, term 0 and the first membership.
    pub snapshot: SnapshotMeta,
    /// The log after `snapshot`, without gaps.
    pub entries: Vec<EntryMeta>,
    /// The contents of the entries of kind `Membership`, in order.
    pub memberships: Vec<Membership>,
    /// The last entry that the state machine has durably applied. Committed entries are emitted
    /// from the next one on.
    pub applied: EntryId,
}

/// An invariant that the recovered state or the settings violate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecoverError {
    /// The settings are invalid.
    #[error("bad configuration: {0}")]
    Config(&'static str),
    /// The membership is invalid.
    #[error("bad membership: {0}")]
    Membership(&'static str),
    /// A term or index exceeds its limit.
    #[error("{what} {value} exceeds the maximum, {max}")]
    OutOfRange {
        /// Name of the value.
        what: &'static str,
        /// The value found.
        value: u64,
        /// The greatest value allowed.
        max: u64,
    },
    /// Terms in the log decrease.
    #[error("the entry at {index} has term {term}, below term {before} of the one before it")]
    TermFalls {
        /// The entry's index.
        index: Index,
        /// The entry's term.
        term: Term,
        /// The term before it.
        before: Term,
    },
    /// The log holds an entry of a later term than the saved one (figure 2: `currentTerm` is the
    /// latest term seen).
    #[error("the log ends at {last}, beyond the saved term {term}")]
    TermBehindLog {
        /// The saved term.
        term: Term,
        /// The end of the log.
        last: EntryId,
    },
    /// A vote is saved for term 0, before the first election.
    #[error("a vote for node {0} is saved, but no term")]
    VoteWithoutTerm(NodeId),
    /// The content of an entry that changes the membership is missing.
    #[error("the entry at {0} changes the membership, and can't be read")]
    MembershipEntry(Index),
    /// Committed entries are missing from the log, which violates leader completeness.
    #[error("the log ends at {last}, but it was committed up to {commit}")]
    CommitBeyondLog {
        /// The saved commit index.
        commit: Index,
        /// The end of the log.
        last: EntryId,
    },
    /// The state machine has applied entries beyond the end of the log.
    #[error("the log ends at {last}, but it was applied up to {applied}")]
    AppliedBeyondLog {
        /// The applied index.
        applied: Index,
        /// The end of the log.
        last: EntryId,
    },
    /// The last applied entry differs from the log's entry at its index, although a committed entry
    /// never changes (state machine safety, figure 3).
    #[error("the state machine has applied {applied}, but the log's entry there has term {found}")]
    AppliedDiffers {
        /// The last entry applied.
        applied: EntryId,
        /// The term of the log's entry at its index.
        found: Term,
    },
    /// The log was compacted beyond the applied index.
    #[error("the log starts after {compacted}, but it is applied only up to {applied}")]
    AppliedBehindLog {
        /// The applied index.
        applied: Index,
        /// The start of the log.
        compacted: EntryId,
    },
}

impl Core {
    /// Creates a member from the state read from disk. For a fresh member, that is only the initial
    /// membership.
    ///
    /// `seed` drives all its random choices. It should differ between members and between starts,
    /// or votes may split repeatedly. A sole voter is due at once. Any other member first waits for
    /// a leader, for two heartbeats plus the random part of an election wait. If a leader is alive,
    /// its followers refuse even this member's pre-vote.
    ///
    /// # Errors
    /// [`RecoverError`] names the first invariant that does not hold. Such a member must not start:
    /// it could contradict its earlier votes and acknowledgements.
    pub fn recover(
        config: Config,
        recovered: Recovered,
        now: Mono,
        seed: u64,
    ) -> Result<Self, RecoverError> {
        if let Some(problem) = config.problem() {
            return Err(RecoverError::Config(problem));
        }
        let mut memberships =
            std::iter::once(&recovered.snapshot.membership).chain(&recovered.memberships);
        if let Some(problem) = memberships.find_map(membership_problem) {
            return Err(RecoverError::Membership(problem));
        }
        check_hard_state(recovered.hard_state)?;
        let log = read_log(recovered.snapshot.last, &recovered.entries)?;
        check_positions(&log, &recovered)?;
        let hard_state = recovered.hard_state;
        let applied = recovered.applied;
        let configurations = read_memberships(recovered)?;
        Ok(Self::start(config, hard_state, applied, log, configurations, now, Random::new(seed)))
    }

    /// Builds a follower from validated state.
    fn start(
        config: Config,
        hard_state: HardState,
        applied: EntryId,
        log: Log,
        configurations: Configurations,
        now: Mono,
        mut random: Random,
    ) -> Self {
        let HardState { term, vote, commit } = hard_state;
        let quorum = Quorum::of(configurations.newest());
        // The saved commit index is only a hint, and may lag. Whatever was applied was committed.
        let commit = commit.max(applied.index);
        debug_assert!(commit <= log.last().index, "both indices were checked against the log");
        let lease_ns = configurations.lease_ns(commit);
        let wait_ns =
            if quorum.is_sole_voter(config.id) { 0 } else { first_wait_ns(&config, &mut random) };
        let reads = Reads::new(random.next());
        Self {
            term,
            vote,
            commit,
            emitted: applied.index,
            leader: None,
            leader_seen: now,
            wait_start: now,
            wait_ns,
            adaptive: AdaptiveTimeout::default(),
            tuned: None,
            state: State::Follower,
            durability: Durability::new(log.last().index),
            staged: Staged::default(),
            fault: None,
            is_quiet: false,
            reads,
            // The time at which the last entry arrived is not saved, so a whole lease may remain.
            commit_blocked_until: if lease_ns > 0 { now.after(lease_ns) } else { Mono(0) },
            random,
            config,
            log,
            configurations,
            quorum,
        }
    }
}

/// The first rule that a membership violates, if any.
pub(crate) fn membership_problem(membership: &Membership) -> Option<&'static str> {
    let Membership { voters, voters_outgoing, learners, lease_ms } = membership;
    let witnesses = voters.iter().filter(|node| node.is_witness()).count();
    let rules = [
        (!voters.is_empty(), "there is no voter"),
        (voters.len().max(voters_outgoing.len()) <= VOTERS_MAX, "there are too many voters"),
        // Every majority must include a member that has the content of the entries.
        (2 * witnesses <= voters.len(), "too few of the voters have data"),
        // An outgoing voter may be a learner: it is being demoted.
        (learners.is_disjoint(voters), "a voter is a learner too"),
        (!membership.contains(NodeId(0)), "node 0 is a member"),
        (*lease_ms <= LEASE_MS_MAX, "the lease is too long"),
    ];
    rules.into_iter().find_map(|(holds, what)| (!holds).then_some(what))
}

fn check_range(what: &'static str, value: u64, max: u64) -> Result<(), RecoverError> {
    if value <= max { Ok(()) } else { Err(RecoverError::OutOfRange { what, value, max }) }
}

fn check_hard_state(hard_state: HardState) -> Result<(), RecoverError> {
    check_range("the saved term", hard_state.term.0, TERM_MAX)?;
    match hard_state.vote {
        Some(vote) if hard_state.term == Term(0) => Err(RecoverError::VoteWithoutTerm(vote)),
        _ => Ok(()),
    }
}

fn read_log(compacted: EntryId, entries: &[EntryMeta]) -> Result<Log, RecoverError> {
    check_range(
        "the end of the log",
        compacted.index.0.saturating_add(entries.len() as u64),
        INDEX_MAX,
    )?;
    let mut log = Log::new(compacted);
    for entry in entries {
        let index = log.last().index.next();
        let before = log.last().term;
        if entry.term < before || entry.term == Term(0) {
            return Err(RecoverError::TermFalls { index, term: entry.term, before });
        }
        log.append(entry.term, [entry.bytes]);
    }
    Ok(log)
}

/// Pairs the memberships with the indices of their entries.
fn read_memberships(recovered: Recovered) -> Result<Configurations, RecoverError> {
    let Recovered { snapshot, entries, memberships, .. } = recovered;
    let mut configurations = Configurations::new(snapshot.membership.clone());
    let mut memberships = memberships.iter();
    for (index, entry) in (snapshot.last.index.0 + 1..).map(Index).zip(entries) {
        if entry.kind == EntryKind::Membership {
            let membership = memberships.next().ok_or(RecoverError::MembershipEntry(index))?;
            configurations.push(index, membership.clone());
        }
    }
    Ok(configurations)
}

/// Checks the saved term, the commit index and the applied entry against the log.
fn check_positions(log: &Log, recovered: &Recovered) -> Result<(), RecoverError> {
    let compacted = log.compacted();
    let last = log.last();
    let HardState { term, commit, .. } = recovered.hard_state;
    let EntryId { term: applied_term, index: applied } = recovered.applied;
    if last.term > term {
        return Err(RecoverError::TermBehindLog { term, last });
    }
    if commit > last.index {
        return Err(RecoverError::CommitBeyondLog { commit, last });
    }
    if applied > last.index {
        return Err(RecoverError::AppliedBeyondLog { applied, last });
    }
    if applied < compacted.index {
        return Err(RecoverError::AppliedBehindLog { applied, compacted });
    }
    match log.term_at(applied) {
        Some(found) if found != applied_term => {
            Err(RecoverError::AppliedDiffers { applied: recovered.applied, found })
        }
        Some(_) | None => Ok(()),
    }
}

/// The first election wait. A starting member has not seen a leader fall silent, so it waits only
/// long enough to hear a live one.
fn first_wait_ns(config: &Config, random: &mut Random) -> u64 {
    let least_ns = config.heartbeat_interval_ns.saturating_mul(2).min(config.election_timeout_ns);
    random.timeout(config.election_timeout_ns) - config.election_timeout_ns + least_ns
}
