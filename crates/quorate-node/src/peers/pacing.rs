//! Pacing the wake-ups of hibernated groups.
//!
//! When a node with 10,000 idle groups fails, waking them all at once would start thousands of
//! elections that starve each other and the groups that clients are waiting for. So the news waits
//! here, and reaches a bounded number of groups in each heartbeat interval. A group that gets any
//! other event hears its news first.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::{GroupId, Mono, NodeId};

const SLICES_PER_HEARTBEAT: usize = 4;

/// What has become of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerNews {
    /// The transport has a connection again.
    Up,
    /// The connection is lost.
    Down,
    /// Its process has ended.
    Gone,
    /// It has sent nothing for an election timeout.
    Silent,
    /// It has sent something after being silent.
    Heard,
}

impl PeerNews {
    pub(crate) fn is_back(self) -> bool {
        matches!(self, Self::Up | Self::Heard)
    }
}

/// News that hibernated groups have not heard yet.
#[derive(Debug, Default)]
pub(crate) struct Pacer {
    /// For each group, news about its members, oldest first and without repeats.
    waiting: BTreeMap<GroupId, Vec<(NodeId, PeerNews)>>,
    /// The nodes whose latest news is bad.
    unreachable: BTreeSet<NodeId>,
    next_slice: Mono,
}

impl Pacer {
    pub(crate) fn note(&mut self, node: NodeId, news: PeerNews) {
        if news.is_back() {
            self.unreachable.remove(&node);
        } else {
            self.unreachable.insert(node);
        }
    }

    pub(crate) fn is_unreachable(&self, node: NodeId) -> bool {
        self.unreachable.contains(&node)
    }

    pub(crate) fn defer(&mut self, group: GroupId, member: NodeId, news: PeerNews) {
        let waiting = self.waiting.entry(group).or_default();
        waiting.retain(|earlier| *earlier != (member, news));
        waiting.push((member, news));
    }

    pub(crate) fn has_news(&self, group: GroupId) -> bool {
        self.waiting.contains_key(&group)
    }

    pub(crate) fn take(&mut self, group: GroupId) -> Vec<(NodeId, PeerNews)> {
        self.waiting.remove(&group).unwrap_or_default()
    }

    /// The groups whose turn it is.
    pub(crate) fn due(
        &mut self,
        now: Mono,
        per_heartbeat: usize,
        heartbeat_ns: u64,
    ) -> Vec<GroupId> {
        if self.next_slice > now {
            return Vec::new();
        }
        self.next_slice = now.after(heartbeat_ns.div_ceil(SLICES_PER_HEARTBEAT as u64));
        let count = per_heartbeat.div_ceil(SLICES_PER_HEARTBEAT).max(1);
        self.waiting.keys().copied().take(count).collect()
    }

    pub(crate) fn next_deadline(&self) -> Option<Mono> {
        (!self.waiting.is_empty()).then_some(self.next_slice)
    }
}
