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

    #[inline]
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

#[cfg(test)]
mod tests {
    use super::*;

    const TWO: NodeId = NodeId(2);

    /// The groups that are due, after they have heard their news.
    fn woken(pacer: &mut Pacer, now: u64, per_heartbeat: usize) -> Vec<u64> {
        let due = pacer.due(Mono(now), per_heartbeat, 100);
        due.into_iter().filter(|group| !pacer.take(*group).is_empty()).map(|it| it.0).collect()
    }

    fn with_news(groups: u64) -> Pacer {
        let mut pacer = Pacer::default();
        (1..=groups).for_each(|group| pacer.defer(GroupId(group), TWO, PeerNews::Gone));
        pacer
    }

    #[test]
    fn each_slice_wakes_a_quarter_of_the_rate() {
        let mut pacer = with_news(5);
        assert_eq!(woken(&mut pacer, 10, 8), [1, 2]);
        assert_eq!((woken(&mut pacer, 34, 8), pacer.next_deadline()), (vec![], Some(Mono(35))));
        assert_eq!(woken(&mut pacer, 35, 8), [3, 4]);
        assert_eq!((woken(&mut pacer, 60, 8), pacer.next_deadline()), (vec![5], None));
    }

    #[test]
    fn a_pause_saves_up_no_burst_and_a_rate_of_zero_still_wakes() {
        let mut pacer = with_news(5);
        assert_eq!(woken(&mut pacer, 1_000_000, 4), [1]);
        assert_eq!(woken(&mut pacer, 2_000_000, 0), [2]);
    }

    #[test]
    fn a_hurried_group_takes_no_turn() {
        let mut pacer = with_news(3);
        assert_eq!(pacer.take(GroupId(1)), [(TWO, PeerNews::Gone)]);
        assert!(!pacer.has_news(GroupId(1)) && pacer.has_news(GroupId(2)));
        assert_eq!(woken(&mut pacer, 0, 8), [2, 3]);
    }

    #[test]
    fn a_flapping_link_leaves_bounded_news_with_the_latest_last() {
        let mut pacer = Pacer::default();
        for news in [PeerNews::Down, PeerNews::Up].into_iter().cycle().take(101) {
            pacer.note(TWO, news);
            pacer.defer(GroupId(1), TWO, news);
            assert_eq!(pacer.is_unreachable(TWO), news == PeerNews::Down);
        }
        assert_eq!(pacer.take(GroupId(1)), [(TWO, PeerNews::Up), (TWO, PeerNews::Down)]);
    }
}
