//! Log compaction: drops entries that the state machine holds durably, except those that the
//! state machine asks to keep and those that the receiver of a snapshot will need.

use quorate_raft::{Index, Mono};

use super::snapshot_holds::ENTRY_BYTES;
use super::{Group, Round};
use crate::config::{GroupConfig, NodeConfig};

/// While snapshots hold compaction back, it is retried this many times per `snapshot_count`
/// entries.
const HELD_COMPACTION_CHECKS: u64 = 16;
/// A tuned `snapshot_count` is within this factor of the configured one.
const TUNED_FACTOR: u64 = 8;
/// The most entries that are kept for their bytes. Each takes 4 bytes of memory, and up to 48 more
/// in the log's index.
const KEPT_ENTRIES_MAX: u64 = 1 << 20;
/// The most entries that are held for a snapshot's receiver, however small they are.
const HELD_ENTRIES_MAX: u64 = 1 << 23;

impl Group {
    /// Keeps up to `bytes` of log before the checkpoint, however many entries the settings allow.
    pub(crate) fn keep_log_bytes(&mut self, bytes: u64) {
        let base = self.core.view().compacted.index;
        let durable = self.checkpoint.min(self.applied);
        let cost = |after, upto| self.log_cost(after, upto);
        self.kept_after = (bytes > 0).then(|| kept_after(base, durable, bytes, cost));
    }

    /// Compacts the log once enough entries are durable in the state machine.
    pub(crate) fn compact_log(&mut self, round: &mut Round<'_>) {
        let base = self.core.view().compacted.index;
        let GroupConfig { snapshot_count, snapshot_catchup_entries, .. } = self.config;
        let snapshot_count = self.tuned_snapshot_count.map_or(snapshot_count, |tuned| {
            tuned.clamp(snapshot_count / TUNED_FACTOR, snapshot_count.saturating_mul(TUNED_FACTOR))
        });
        let upto =
            Index(self.checkpoint.min(self.applied).0.saturating_sub(snapshot_catchup_entries));
        let upto = self.before_kept(upto);
        let due = upto.0.saturating_sub(base.0);
        if upto <= base || due < snapshot_count.saturating_sub(snapshot_catchup_entries) {
            return;
        }
        if upto >= self.next_compaction || self.holds.is_empty() {
            // If held back, retry when more entries can be dropped.
            self.next_compaction = Index(upto.0 + (snapshot_count / HELD_COMPACTION_CHECKS).max(1));
            let upto = self.compaction_limit(upto, round.now, round.config);
            if upto > base {
                self.compact_log_to(upto, round);
            }
        }
    }

    /// Compacts the checkpointed part of the log down to `bytes_max`, for logs of few but large
    /// entries. At 0, empty entries go too.
    pub(crate) fn compact_large_log(&mut self, bytes_max: u64, round: &mut Round<'_>) {
        let base = self.core.view().compacted.index;
        let durable = self.checkpoint.min(self.applied);
        // The entries that leaders begin with have no content, and would pile up otherwise.
        let mut upto = if bytes_max == 0 { durable } else { base };
        while self.core.log_bytes(upto, durable) > bytes_max {
            upto.0 += (durable.0 - upto.0).div_ceil(2);
        }
        let upto = self.before_kept(upto);
        if upto > base {
            let upto = self.compaction_limit(upto, round.now, round.config);
            if upto > base {
                self.compact_log_to(upto, round);
            }
        }
    }

    /// Compacts the log up to `upto`, whoever needs those entries, if the state machine holds them
    /// durably.
    pub(crate) fn cut_log(&mut self, upto: Index, round: &mut Round<'_>) {
        if self.core.view().compacted.index < upto && upto <= self.checkpoint.min(self.applied) {
            while self.holds.limit().is_some_and(|limit| limit < upto) {
                self.holds.give_up_first();
            }
            self.compact_log_to(upto, round);
        }
    }

    /// Lowers `upto` to what [`Self::keep_log_bytes`] allows.
    fn before_kept(&self, upto: Index) -> Index {
        self.kept_after.map_or(upto, |kept| kept.min(upto))
    }

    /// The bytes that the entries in `(after, upto]` count for.
    fn log_cost(&self, after: Index, upto: Index) -> u64 {
        self.core.log_bytes(after, upto) + (upto.0 - after.0) * ENTRY_BYTES
    }

    /// Lowers `upto` to what the snapshots in flight allow.
    fn compaction_limit(&mut self, upto: Index, now: Mono, config: &NodeConfig) -> Index {
        let view = self.core.view();
        let last = view.last.index;
        let enough = Index(last.0.saturating_sub(self.config.snapshot_catchup_entries)).max(upto);
        self.holds.only_for(|node| view.peers().any(|peer| peer.node == node));
        self.holds.release_silent(now);
        for peer in view.peers() {
            self.holds.matched(peer.node, peer.match_index, enough);
        }
        while let Some(limit) = self.holds.limit().filter(|limit| *limit < upto) {
            let bytes_max = config.log_hold_bytes_max.max(self.log_hold_bytes);
            if may_hold(last.0 - limit.0, || self.log_cost(limit, last), bytes_max) {
                return limit;
            }
            self.holds.give_up_first();
        }
        upto
    }
}

/// Whether so many `entries` may be held. `cost` takes time for each, so it comes second.
fn may_hold(entries: u64, cost: impl FnOnce() -> u64, bytes_max: u64) -> bool {
    entries <= HELD_ENTRIES_MAX && cost() <= bytes_max
}

/// The start of the longest run of entries in `(base, end]` that ends at `end` and costs at most
/// `bytes`. `cost` takes time for each entry, so the search passes it each one about once.
fn kept_after(
    base: Index,
    end: Index,
    mut bytes: u64,
    cost: impl Fn(Index, Index) -> u64,
) -> Index {
    let mut lowest = base.0.max(end.0.saturating_sub(KEPT_ENTRIES_MAX));
    let mut kept = end.0;
    while lowest < kept {
        let middle = lowest.midpoint(kept);
        match bytes.checked_sub(cost(Index(middle), Index(kept))) {
            Some(left) => (bytes, kept) = (left, middle),
            None => lowest = middle + 1,
        }
    }
    Index(kept)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_log_is_bounded_in_bytes_and_entries() {
        assert!(may_hold(HELD_ENTRIES_MAX, || 10, 10));
        assert!(!may_hold(1, || 11, 10));
        assert!(!may_hold(HELD_ENTRIES_MAX + 1, || 0, u64::MAX));
    }

    #[test]
    fn kept_log_is_bounded_in_bytes_and_entries() {
        let kept = |base, end, bytes| {
            kept_after(Index(base), Index(end), bytes, |after, upto| 10 * (upto.0 - after.0)).0
        };
        for bytes in 0..1_000 {
            assert_eq!(kept(20, 100, bytes), (100 - bytes / 10).max(20));
        }
        assert_eq!(kept(0, 3 * KEPT_ENTRIES_MAX, u64::MAX), 2 * KEPT_ENTRIES_MAX);
        assert_eq!(kept(50, 40, 1_000), 40, "a snapshot is being installed");
    }
}
