//! Dropping the head of a group's log, which its state machine holds durably: not behind what members need that are being sent a snapshot.

use quorate_raft::Index;

use super::snapshot_holds::ENTRY_BYTES;
use super::{Group, Round};
use crate::config::{GroupConfig, NodeConfig};

/// While a log is held back, it is looked at this often for as many entries as pile up between two cuts.
const HELD_COMPACTION_CHECKS: u64 = 16;

impl Group {
    /// Drops the log's head, once enough piled up that the state machine holds durably.
    pub(crate) fn compact_log(&mut self, round: &mut Round<'_>) {
        let base = self.core.view().compacted.index;
        let GroupConfig { snapshot_count, snapshot_catchup_entries, .. } = self.config;
        let upto =
            Index(self.checkpoint.min(self.applied).0.saturating_sub(snapshot_catchup_entries));
        let due = upto.0.saturating_sub(base.0);
        if upto <= base || due < snapshot_count.saturating_sub(snapshot_catchup_entries) {
            return;
        }
        if upto >= self.next_compaction || self.holds.is_empty() {
            // Held back, it is looked at again when there is some more to drop.
            self.next_compaction = Index(upto.0 + (snapshot_count / HELD_COMPACTION_CHECKS).max(1));
            let upto = self.compaction_limit(upto, round.config);
            if upto > base {
                self.compact_log_to(upto, round);
            }
        }
    }

    /// Drops what the state machine holds durably down to `bytes_max`, where few entries are much.
    pub(crate) fn compact_large_log(&mut self, bytes_max: u64, round: &mut Round<'_>) {
        let (base, durable) = (self.core.view().compacted.index, self.checkpoint.min(self.applied));
        let mut upto = base;
        while self.core.log_bytes(upto, durable) > bytes_max {
            upto.0 += (durable.0 - upto.0).div_ceil(2);
        }
        if upto > base {
            let upto = self.compaction_limit(upto, round.config);
            if upto > base {
                self.compact_log_to(upto, round);
            }
        }
    }

    /// How far of `upto` the log may be cut while snapshots are on their way.
    fn compaction_limit(&mut self, upto: Index, config: &NodeConfig) -> Index {
        let view = self.core.view();
        let last = view.last.index;
        let enough = Index(last.0.saturating_sub(self.config.snapshot_catchup_entries)).max(upto);
        self.holds.only_for(|node| view.peers().any(|peer| peer.node == node));
        for peer in view.peers() {
            self.holds.matched(peer.node, peer.match_index, enough);
        }
        while let Some(limit) = self.holds.limit().filter(|limit| *limit < upto) {
            let kept_bytes = self.core.log_bytes(limit, last) + (last.0 - limit.0) * ENTRY_BYTES;
            if kept_bytes <= config.log_hold_bytes_max {
                return limit;
            }
            self.holds.give_up_first();
        }
        upto
    }
}
