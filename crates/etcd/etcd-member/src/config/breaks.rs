//! Guarantees broken on purpose, to test the checkers of real servers. Only with the feature
//! `mutants`, never in a shipped build.
//!
//! The disk that loses writes is implemented by the program, which owns the file system.

use super::bugs::Bug;

/// The guarantees to break.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Breaks {
    /// A member that considers itself leader answers linearizable reads without confirming its
    /// leadership.
    ///
    /// Source: Jepsen on etcd and Consul, 2014.
    pub stale_reads: bool,
    /// The log keeps no vote, and no term that no entry has: a member that starts again can vote
    /// twice in one term.
    ///
    /// Source: Raft paper, figure 2: `currentTerm` and `votedFor` are persistent.
    pub vote_not_persisted: bool,
    /// Unsynced writes are lost with the process, as in a power cut.
    pub power_cut: bool,
    /// A sync returns at once, and its data becomes durable a second later.
    pub no_fsync: bool,
    /// A Byzantine-safe member lies to the others.
    pub lies: bool,
    /// An injected bug, for simulated servers.
    pub bug: Option<Bug>,
}

impl Breaks {
    /// The part that the host implements.
    pub fn of_host(self) -> quorate_host::Breaks {
        let bug = match self.bug {
            Some(Bug::Host(bug)) => Some(bug),
            Some(_) | None => None,
        };
        quorate_host::Breaks { vote_not_persisted: self.vote_not_persisted, bug }
    }
}
