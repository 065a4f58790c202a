//! The part of the log that is retained for members that are receiving a snapshot.
//!
//! A snapshot is useful only if the log still continues from its end when it arrives. Otherwise a
//! slow link causes one snapshot after another. So from the request for a snapshot until its
//! receiver has caught up to the normal lag, compaction keeps the entries that the receiver will
//! need, up to a limit in bytes. That limit is large, so a receiver that stays silent loses its
//! hold. One that loads a snapshot still answers heartbeats.

use std::collections::BTreeMap;

use quorate_raft::{Index, Mono, NodeId};

/// The overhead counted for each entry, in bytes, so that many small entries count too.
pub(crate) const ENTRY_BYTES: u64 = 64;
/// A receiver that has sent nothing for so long counts as gone.
const SILENCE_NS_MAX: u64 = 60_000_000_000;

/// The hold of each receiver.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotHolds(BTreeMap<NodeId, Hold>);

#[derive(Clone, Copy, Debug)]
struct Hold {
    /// The last index that the receiver will not need.
    after: Index,
    heard: Mono,
}

impl SnapshotHolds {
    /// Starts a hold for a snapshot at index `state` or later. `state` is the state machine's
    /// durable index, since it may be unable to send a newer state.
    pub(crate) fn begin(&mut self, to: NodeId, state: Index, now: Mono) {
        self.0.insert(to, Hold { after: state, heard: now });
    }

    /// Records a message from `node`.
    pub(crate) fn heard(&mut self, node: NodeId, now: Mono) {
        if let Some(held) = self.0.get_mut(&node) {
            held.heard = now;
        }
    }

    /// Releases the holds of receivers that have been silent for [`SILENCE_NS_MAX`].
    pub(crate) fn release_silent(&mut self, now: Mono) {
        self.0.retain(|_, held| held.heard.after(SILENCE_NS_MAX) > now);
    }

    /// Records that the snapshot was sent and ends at `last`. `None`: sending failed.
    pub(crate) fn sent(&mut self, to: NodeId, last: Option<Index>) {
        match (last, self.0.get_mut(&to)) {
            (Some(last), Some(held)) => held.after = last.max(held.after),
            (None, _) => drop(self.0.remove(&to)),
            (Some(_), None) => {}
        }
    }

    /// Advances a hold to the receiver's match index, and releases it from `enough` on.
    pub(crate) fn matched(&mut self, node: NodeId, index: Index, enough: Index) {
        let Some(held) = self.0.get_mut(&node) else { return };
        held.after = index.max(held.after);
        if index >= enough {
            self.0.remove(&node);
        }
    }

    /// Releases the holds of nodes that are no longer peers.
    pub(crate) fn only_for(&mut self, is_peer: impl Fn(NodeId) -> bool) {
        self.0.retain(|node, _| is_peer(*node));
    }

    /// How far the log may be compacted; `None` without holds.
    pub(crate) fn limit(&self) -> Option<Index> {
        self.0.values().map(|held| held.after).min()
    }

    /// Releases the oldest holds, which retain too much.
    pub(crate) fn give_up_first(&mut self) {
        let limit = self.limit();
        self.0.retain(|_, held| Some(held.after) != limit);
    }

    /// Releases all holds, when this node's role changes.
    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// Whether there is no hold.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW: NodeId = NodeId(2);
    const SLOWER: NodeId = NodeId(3);

    #[test]
    fn the_log_stays_from_the_order_until_the_receiver_has_caught_up() {
        let mut holds = SnapshotHolds::default();
        holds.begin(SLOW, Index(10), Mono(0));
        assert_eq!(holds.limit(), Some(Index(10)));
        holds.sent(SLOW, Some(Index(12)));
        holds.matched(SLOW, Index(4), Index(90));
        assert_eq!(holds.limit(), Some(Index(12)));
        holds.matched(SLOW, Index(60), Index(90));
        assert_eq!(holds.limit(), Some(Index(60)));
        holds.matched(SLOW, Index(95), Index(95));
        assert!(holds.is_empty());
    }

    #[test]
    fn failed_or_costly_holds_are_released() {
        let mut holds = SnapshotHolds::default();
        holds.begin(SLOW, Index(20), Mono(0));
        holds.begin(SLOWER, Index(10), Mono(0));
        holds.give_up_first();
        assert_eq!(holds.limit(), Some(Index(20)));
        holds.sent(SLOW, None);
        assert_eq!(holds.limit(), None);
    }
}
