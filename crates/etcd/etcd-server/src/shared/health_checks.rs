//! The running health checks; `members::health_check` drives them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, atomic::AtomicBool},
};

use parking_lot::Mutex;
use quorate_duties::{CopyState, GroupCopies, ReplicaCopy, ReplicaStep, check_step};
use quorate_raft::{Index, Mono, NodeId, Term};

use super::Shared;

/// Which members must be healthy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Requirement {
    /// This member, which must also have applied what the leader had applied.
    pub(crate) candidate: Option<NodeId>,
    /// A majority of these, with at least one member that has data. Empty: no such condition.
    pub(crate) voters: BTreeSet<NodeId>,
    /// One of `voters` that counts as down.
    pub(crate) without: Option<NodeId>,
    /// The voter that leaves, which is not among `voters` any more.
    pub(crate) leaving: Option<NodeId>,
}

/// Why a check did not pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// The candidate is down or lags.
    Candidate,
    /// Too few of the voters are healthy.
    Quorum,
    /// Leadership was lost, too many checks run, or the server has stopped.
    Aborted,
}

/// The healthy members, each with its applied index.
pub(crate) type Healthy = BTreeMap<NodeId, Index>;

pub(crate) type Done = Box<dyn FnOnce(&Arc<Shared>, Result<Healthy, Failure>) + Send>;

/// The running checks, by the call number that their questions and answers carry.
#[derive(Debug, Default)]
pub(crate) struct HealthChecks {
    pub(crate) running: Mutex<BTreeMap<u64, Check>>,
    /// The server has stopped. Set before `running` is emptied, and read under its lock.
    pub(crate) is_stopped: AtomicBool,
}

pub(crate) struct Check {
    pub(crate) requirement: Requirement,
    /// The leader's term, commit index and applied index when the check began.
    pub(crate) term: Term,
    pub(crate) commit: Index,
    pub(crate) applied: Index,
    /// The index of an entry that was appended since; 0 if none is needed.
    pub(crate) probe: Index,
    pub(crate) began: Mono,
    pub(crate) healthy: Healthy,
    pub(crate) done: Done,
}

impl HealthChecks {
    /// Whether a check of this candidate is running.
    pub(crate) fn has_candidate(&self, node: NodeId) -> bool {
        self.running.lock().values().any(|check| check.requirement.candidate == Some(node))
    }
}

impl Requirement {
    /// The members whose health matters.
    pub(crate) fn members(&self) -> BTreeSet<NodeId> {
        let all = self.voters.iter().copied().chain(self.candidate);
        all.filter(|node| Some(*node) != self.without).collect()
    }

    pub(crate) fn judge(&self, is_healthy: impl Fn(NodeId) -> bool) -> Result<(), Failure> {
        if self.candidate.is_some_and(|node| !is_healthy(node)) {
            return Err(Failure::Candidate);
        }
        let voters = || self.voters.iter().copied().chain(self.leaving);
        let copy = |node: NodeId| ReplicaCopy {
            holder: node.0,
            is_up: is_healthy(node),
            state: if node.is_witness() { CopyState::Empty } else { CopyState::Whole },
        };
        let group = GroupCopies {
            voters: vec![voters().map(|node| node.0).collect()],
            replicas: voters().map(copy).collect(),
            ..GroupCopies::default()
        };
        let step = self.leaving.map(|node| ReplicaStep::Remove(node.0));
        let step = step.or(self.without.map(|node| ReplicaStep::Lose(node.0)));
        let is_safe = step.map_or(group.has_majority(), |step| check_step([&group], step).is_ok());
        // Witnesses alone elect no leader.
        let may_lead = |node: &NodeId| !node.is_witness() && Some(*node) != self.without;
        let has_quorum = is_safe && self.voters.iter().any(|it| may_lead(it) && is_healthy(*it));
        if self.voters.is_empty() || has_quorum { Ok(()) } else { Err(Failure::Quorum) }
    }
}

impl fmt::Debug for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Check").field("requirement", &self.requirement).finish_non_exhaustive()
    }
}
