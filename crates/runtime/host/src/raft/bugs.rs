//! The wrong behaviour of the Raft loop under [injected bugs](Bug). Without the feature `mutants`,
//! none of it is reachable.

use quorate_node::Apply;

use super::RaftLoop;
#[cfg(feature = "mutants")]
use crate::log::LogJob;
use crate::{bugs::Bug, datadir::SYSTEM_GROUP, host::RaftInput};

impl RaftLoop {
    /// Whether an injected bug makes the loop wait for the disk or for a state machine.
    pub(super) fn is_stalled_by_bug(&self) -> bool {
        let log = &self.log;
        let host = &self.host;
        let writes = host.makes(Bug::RaftWaitsForDisk) && host.log.is_ready();
        let is_done = |input: &RaftInput| matches!(input, RaftInput::Installed(_));
        let installs = host.makes(Bug::DeafWhileInstalling) && log.is_installing();
        writes || (installs && !host.raft.any(is_done))
    }

    /// Whether the start of a sync passes for the end of the earlier ones.
    pub(super) fn trusts_start_by_bug(&self) -> bool {
        self.host.makes(Bug::DurableAtNextSync)
    }

    /// Under [`Bug::GroupsMixed`], redirects committed entries to the group with the highest id.
    pub(super) fn misroute_by_bug(&self, apply: &mut Apply) {
        if self.host.makes(Bug::GroupsMixed) && apply.group != SYSTEM_GROUP {
            apply.group = self.replicas.keys().next_back().copied().unwrap_or(apply.group);
        }
    }

    /// Adds what a job needs to strip votes from its records, if that bug is on: the term of the
    /// first group's last entry, and its commit index.
    #[cfg(feature = "mutants")]
    pub(super) fn forget_votes_by_bug(&self, job: LogJob) -> LogJob {
        let view = self.replicas.keys().next().and_then(|group| self.view(*group));
        let forget = view.map(|view| (self.host.config.breaks, view.last.term, view.commit));
        LogJob { forget, ..job }
    }
}
