//! Promises broken on purpose, so that a judge of real servers can be judged: only with the feature `mutants`, never in a server
//! that anybody uses.
//!
//! A disk that forgets is not here: that is the binary's, as all of the disk is.

use super::bugs::Bug;

/// Which promises are broken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Breaks {
    /// A member that believes to lead answers linearizable reads without asking anybody.
    ///
    /// Source: Jepsen on etcd and Consul, 2014.
    pub stale_reads: bool,
    /// The log keeps no vote, and no term that no entry has: a member that starts again can vote twice in one term.
    ///
    /// Source: Raft paper, figure 2: `currentTerm` and `votedFor` are persistent.
    pub vote_not_persisted: bool,
    /// What was not synced is lost with the process, as if the power had gone.
    pub power_cut: bool,
    /// A sync returns at once; what it should have made durable becomes so a second later.
    pub no_fsync: bool,
    /// A mistake further in, for simulated servers.
    pub bug: Option<Bug>,
}

impl Breaks {
    /// Those that the host breaks.
    pub(crate) fn of_host(self) -> quorate_host::Breaks {
        let bug = match self.bug {
            Some(Bug::Host(bug)) => Some(bug),
            Some(_) | None => None,
        };
        quorate_host::Breaks { vote_not_persisted: self.vote_not_persisted, bug }
    }
}
