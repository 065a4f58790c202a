//! A leader whose entries wait too long for their commit asks another voter to take over.
//!
//! Heartbeats are small and have a connection of their own. So Raft keeps a leader whose appends
//! queue on a thin link, or that can't reach the one voter that it needs while others can.
//!
//! An ordinary transfer would wait for the whole queue. This one drops the entries that are still
//! in it, and their clients try again at the next leader. Only a large entry is waited for, since
//! every leader would drop it if all links are slow. Regions have no read leases, so an election is
//! safe at any time.

use std::collections::{BTreeMap, BTreeSet};

use quorate_node::PeerMessage;
use quorate_probe::rare;
use quorate_raft::{EntryId, Message, Mono, NodeId, Role, View};
use quorate_tikv_region::{RegionId, ReplicaId};

use super::room::is_quorum;
use crate::{RegionStore, coordinator::nanos};

/// An entry is late if this many sweeps have seen it without a commit.
const LATE_SWEEPS: u32 = 3;
/// An entry of more bytes may be late by its own size.
const LARGE_ENTRY_BYTES: u64 = 64 << 10;
/// For so many election timeouts, a leader that has resigned asks for no votes. It has the longest
/// log, and would win again if its heir loses.
const RESIGNED_TIMEOUTS: u64 = 3;

/// This store's leaders whose commits may be late.
#[derive(Debug, Default)]
pub(crate) struct CommitWatch {
    /// For each region that waited at the last sweep: an entry, and the sweeps that have seen it.
    waits: BTreeMap<RegionId, (EntryId, u32)>,
    /// The regions whose leader has resigned, and until when it does not stand.
    resigned: BTreeMap<RegionId, Mono>,
}

impl CommitWatch {
    pub(crate) fn has_resigned(&self, region: RegionId) -> bool {
        self.resigned.contains_key(&region)
    }
}

impl RegionStore {
    pub(super) fn hand_over_if_commits_are_late(&mut self) {
        self.upkeep.commit_watch.resigned.retain(|_, until| self.now < *until);
        let before = std::mem::take(&mut self.upkeep.commit_watch.waits);
        let busy = self.requests.proposing_regions().chain(self.upkeep.moves.keys().copied());
        let regions: BTreeSet<_> = busy.chain(before.keys().copied()).collect();
        let mut late = Vec::new();
        for region in regions {
            let view = self.node.view(region.group());
            let Some(view) = view.filter(|view| view.role == Role::Leader) else { continue };
            let wait = before.get(&region).copied().filter(|(entry, _)| entry.term == view.term);
            if wait.is_some_and(|(_, sweeps)| sweeps >= LATE_SWEEPS) {
                late.extend(self.heir(region, &view).map(|heir| (region, heir, view.term)));
            }
            let wait = match wait.filter(|(entry, _)| view.commit < entry.index) {
                Some((entry, sweeps)) => (entry, sweeps.saturating_add(1)),
                None if view.commit < view.last.index => (view.last, 1),
                None => continue,
            };
            self.upkeep.commit_watch.waits.insert(region, wait);
        }
        let until = self.now.after(RESIGNED_TIMEOUTS * nanos(self.config.election_timeout));
        for (region, heir, term) in late.into_iter().take(self.hand_overs_per_sweep()) {
            rare!("leader with late commits hands over");
            self.upkeep.commit_watch.resigned.insert(region, until);
            let message = Message::TimeoutNow { term };
            self.post(heir, PeerMessage::Raft { group: region.group(), message });
        }
    }

    /// The voter with the most entries, if it can win an election and no large entry is on its way.
    /// Its store must take part in pings, by which it refuses if its own links are slow too.
    fn heir(&self, region: RegionId, view: &View<'_>) -> Option<NodeId> {
        let heirs = view.peers().filter(|peer| {
            view.membership.voters.contains(&peer.node)
                && self.upkeep.congestion.is_pinged(ReplicaId::from(peer.node).store())
        });
        let heir = heirs.max_by_key(|peer| peer.match_index)?;
        if heir.match_index == view.last.index {
            return Some(heir.node);
        }
        // This leader votes for no shorter log.
        let may_vote = |voter: NodeId| {
            let store = ReplicaId::from(voter).store();
            store != self.id && !self.down.contains(&store)
        };
        let core = self.node.core(region.group()).filter(|_| is_quorum(view, may_vote))?;
        let from = heir.match_index.max(view.commit);
        let next_bytes = core.log_bytes(from, from.next().min(view.last.index));
        (next_bytes <= LARGE_ENTRY_BYTES).then_some(heir.node)
    }
}
