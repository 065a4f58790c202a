//! Finds the leaders that this member hears but cannot reach.
//!
//! Their heartbeats keep a follower from campaigning, while its commands and reads time out. So it
//! sends a request to each member that leads one of its groups, and notes which do not reply. That
//! only feeds the metrics.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_host::SYSTEM_GROUP;
use quorate_raft::{Mono, NodeId};

use super::{Group, Process, Question};

/// A leader is out of reach once a probe has had no reply for this many election timeouts.
const SILENT_ELECTION_TIMEOUTS: u32 = 2;

/// The probes of one member.
#[derive(Debug, Default)]
pub(super) struct Probes {
    sent_at: Mono,
    /// The time of the first probe since each leader's last reply.
    unanswered: BTreeMap<NodeId, Mono>,
}

impl Probes {
    pub(super) fn note_reply(&mut self, from: NodeId) {
        self.unanswered.remove(&from);
    }
}

impl Process {
    /// Probes each leader, twice in an election timeout at most.
    pub(crate) fn probe_leaders(self: &Arc<Self>) {
        let clock = &self.host.clock;
        if clock.elapsed(self.probes.lock().sent_at) < self.config.election_timeout / 2 {
            return;
        }
        let mut leaders: BTreeSet<_> =
            self.groups().iter().filter_map(|group| self.leader_of(group)).collect();
        leaders.remove(&self.host.identity.me);
        let mut probes = self.probes.lock();
        let now = clock.now();
        let since = |node| (node, probes.unanswered.get(&node).copied().unwrap_or(now));
        *probes = Probes { sent_at: now, unanswered: leaders.iter().copied().map(since).collect() };
        drop(probes);
        for leader in leaders {
            // Every release replies to it, and any reply will do.
            self.tell(leader, SYSTEM_GROUP, Question::Version);
        }
    }

    /// Whether `group` has a leader that this member reaches.
    pub(crate) fn reaches_leader(&self, group: &Group) -> bool {
        let limit = self.config.election_timeout.saturating_mul(SILENT_ELECTION_TIMEOUTS);
        self.leader_of(group).is_some_and(|leader| {
            let since = self.probes.lock().unanswered.get(&leader).copied();
            since.is_none_or(|since| self.host.clock.elapsed(since) < limit)
        })
    }
}
