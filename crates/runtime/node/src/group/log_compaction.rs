//! Log compaction: drops entries that the state machine holds durably, except those that the
//! receiver of a snapshot will need.

use quorate_raft::Index;

use super::snapshot_holds::ENTRY_BYTES;
use super::{Group, Round};
use crate::config::{GroupConfig, NodeConfig};

/// While snapshots hold compaction back, it is retried this many times per `snapshot_count`
/// entries.
const HELD_COMPACTION_CHECKS: u64 = 16;
/// A tuned `snapshot_count` is within this factor of the configured one.
const TUNED_FACTOR: u64 = 8;

impl Group {
    /// Compacts the log once enough entries are durable in the state machine.
    pub(crate) fn compact_log(&mut self, round: &mut Round<'_>) {
        let base = self.core.view().compacted.index;
        let GroupConfig { snapshot_count, snapshot_catchup_entries, .. } = self.config;
        let snapshot_count = self.tuned_snapshot_count.map_or(snapshot_count, |tuned| {
            tuned.clamp(snapshot_count / TUNED_FACTOR, snapshot_count.saturating_mul(TUNED_FACTOR))
        });
        let upto =
            Index(self.checkpoint.min(self.applied).0.saturating_sub(snapshot_catchup_entries));
        let due = upto.0.saturating_sub(base.0);
        if upto <= base || due < snapshot_count.saturating_sub(snapshot_catchup_entries) {
            return;
        }
        if upto >= self.next_compaction || self.holds.is_empty() {
            // If held back, retry when more entries can be dropped.
            self.next_compaction = Index(upto.0 + (snapshot_count / HELD_COMPACTION_CHECKS).max(1));
            let upto = self.compaction_limit(upto, round.config);
            if upto > base {
                self.compact_log_to(upto, round);
            }
        }
    }

    /// Compacts the checkpointed part of the log down to `bytes_max`, for logs of few but large
    /// entries. At 0, empty entries go too.
    pub(crate) fn compact_large_log(&mut self, bytes_max: u64, round: &mut Round<'_>) {
        let (base, durable) = (self.core.view().compacted.index, self.checkpoint.min(self.applied));
        // The entries that leaders begin with have no content, and would pile up otherwise.
        let mut upto = if bytes_max == 0 { durable } else { base };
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

    /// Lowers `upto` to what the snapshots in flight allow.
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
            if kept_bytes <= config.log_hold_bytes_max.max(self.log_hold_bytes) {
                return limit;
            }
            self.holds.give_up_first();
        }
        upto
    }
}
