//! A leader whose entries wait too long for their commit asks another voter to take over.
//!
//! Heartbeats are small and have a connection of their own. So Raft keeps a leader whose appends
//! queue on a thin link, or that can't reach the one voter that it needs while others can.
//!
//! An ordinary transfer would wait for the whole queue. This one drops the entries that are still
//! in it, and their clients try again at the next leader. It waits while nothing commits and the
//! successor lacks entries: one large entry may be on its way, and would be dropped by every leader
//! if all links are slow. Regions have no read leases, so an election is safe at any time.

use std::collections::{BTreeMap, BTreeSet};

use quorate_node::PeerMessage;
use quorate_probe::rare;
use quorate_raft::{EntryId, Index, Message, PeerView, Role, View};
use quorate_tikv_region::{RegionId, ReplicaId};

use crate::RegionStore;

/// An entry is late if this many sweeps have seen it without a commit.
const LATE_SWEEPS: u32 = 3;

/// The regions that waited for a commit at the last sweep.
#[derive(Debug, Default)]
pub(super) struct CommitWatch(BTreeMap<RegionId, Wait>);

#[derive(Clone, Copy, Debug)]
struct Wait {
    entry: EntryId,
    /// The sweeps that have seen it.
    sweeps: u32,
    /// The commit index at the last sweep.
    commit: Index,
}

impl RegionStore {
    /// The voter with the most entries, of those whose stores answer pings in time. If even pings
    /// are slow, no election may succeed.
    fn prompt_heir(&self, view: &View<'_>) -> Option<PeerView> {
        let heirs = view.peers().filter(|peer| {
            view.membership.voters.contains(&peer.node)
                && self.upkeep.congestion.is_prompt(ReplicaId::from(peer.node).store())
        });
        heirs.max_by_key(|peer| peer.match_index)
    }

    pub(super) fn hand_over_if_commits_are_late(&mut self) {
        let before = std::mem::take(&mut self.upkeep.commit_watch.0);
        let busy = self.requests.proposing_regions().chain(self.upkeep.moves.keys().copied());
        let regions: BTreeSet<_> = busy.chain(before.keys().copied()).collect();
        let mut late = Vec::new();
        for region in regions {
            let view = self.node.view(region.group());
            let Some(view) = view.filter(|view| view.role == Role::Leader) else { continue };
            let wait = before.get(&region).filter(|wait| wait.entry.term == view.term);
            if let Some(wait) = wait.filter(|wait| wait.sweeps >= LATE_SWEEPS)
                && let Some(heir) = self.prompt_heir(&view)
                && (wait.commit < view.commit || heir.match_index == view.last.index)
            {
                late.push((region, heir.node, view.term));
            }
            let (entry, sweeps) = match wait.filter(|wait| view.commit < wait.entry.index) {
                Some(wait) => (wait.entry, wait.sweeps.saturating_add(1)),
                None if view.commit < view.last.index => (view.last, 1),
                None => continue,
            };
            self.upkeep.commit_watch.0.insert(region, Wait { entry, sweeps, commit: view.commit });
        }
        for (region, to, term) in late.into_iter().take(self.hand_overs_per_sweep()) {
            rare!("leader with late commits hands over");
            let message = Message::TimeoutNow { term };
            self.post(to, PeerMessage::Raft { group: region.group(), message });
        }
    }
}
