//! Lets a scan skip long runs of deleted keys.
//!
//! A queue or a lock leaves a deleted key for each item or session, until the next compaction. The
//! first scan over such a run records it in the [counts of spans](crate::read::key_counts), and
//! later scans seek over the spans that are empty at their revision. A scan that meets few deleted
//! keys in a row never looks at the counts.

use crate::read::key_counts::KeyCounts;

/// A scan consults the counts once for this many deleted keys in a row.
const KEYS_PER_LOOKUP: usize = 16;

/// The deleted keys that a scan has passed since its last live key.
#[derive(Clone, Debug, Default)]
pub(super) struct DeletedRun {
    /// The position from which the run is not recorded; empty before the first lookup.
    from: Vec<u8>,
    /// The keys behind `from`, up to the last lookup.
    unrecorded_keys: usize,
    keys_since_lookup: usize,
}

impl DeletedRun {
    /// Ends the run at a live key.
    #[inline]
    pub(super) fn end(&mut self) {
        self.from.clear();
        self.keys_since_lookup = 0;
    }

    /// Counts a deleted key, behind which the next key begins at `position`. Returns whether the
    /// scan may seek, and then writes the end of the empty spans into `target`.
    pub(super) fn extend(
        &mut self,
        counts: &KeyCounts,
        position: &[u8],
        revision: i64,
        target: &mut Vec<u8>,
    ) -> bool {
        // A deleted key has two entries or more.
        let span_keys = counts.span_steps().div_ceil(2);
        self.keys_since_lookup += 1;
        if self.keys_since_lookup < KEYS_PER_LOOKUP.min(span_keys) {
            return false;
        }
        self.unrecorded_keys += std::mem::take(&mut self.keys_since_lookup);
        if self.from.is_empty() {
            self.restart_at(position);
        }
        let is_long = self.unrecorded_keys >= span_keys;
        if let Some(end) = counts.found_empty(&self.from, position, revision, is_long) {
            self.restart_at(&end);
        }
        let seeks = counts.end_of_empty(position, revision, target);
        if seeks {
            self.restart_at(target);
        }
        seeks
    }

    fn restart_at(&mut self, position: &[u8]) {
        position.clone_into(&mut self.from);
        self.unrecorded_keys = 0;
    }
}
