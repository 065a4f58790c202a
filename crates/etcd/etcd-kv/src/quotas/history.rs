//! The bytes of one prefix's history, by the revision at which each version was replaced.
//!
//! A compaction frees exactly the versions that were replaced at or before its revision. The sizes
//! are kept in sorted runs of varints, about four bytes for each version, so a compaction reads no
//! row and the count of a large prefix needs no large sort.

use crate::wire::{push_varint, varint};

/// The first allocation for recent versions. It saves the smallest steps of a vector's growth.
const RECENT_BYTES_MIN: usize = 64;

#[derive(Debug, Default)]
pub(super) struct History {
    /// The versions that a count has found: one run for each of its slices.
    counted: Vec<Run>,
    /// The versions that were replaced since the count began.
    recent: Run,
    bytes: u64,
}

/// Pairs of a revision, as its distance from the one before, and a size.
#[derive(Debug, Default)]
struct Run {
    encoded: Vec<u8>,
    /// The revision from which the first distance is measured.
    base: i64,
    last: i64,
}

impl History {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds a version that was replaced at `revision`, which is no earlier than the last one.
    pub(super) fn push(&mut self, revision: i64, bytes: u64) {
        if self.recent.encoded.capacity() == 0 {
            self.recent.encoded.reserve(RECENT_BYTES_MIN);
        }
        self.recent.push(revision, bytes);
        self.bytes += bytes;
    }

    /// Adds revisions and sizes in any order.
    pub(super) fn extend(&mut self, mut versions: Vec<(i64, u64)>) {
        versions.sort_unstable();
        let mut run = Run::default();
        for (revision, bytes) in versions {
            run.push(revision, bytes);
            self.bytes += bytes;
        }
        run.encoded.shrink_to_fit();
        self.counted.extend((!run.encoded.is_empty()).then_some(run));
    }

    /// Drops the versions that a compaction at `revision` makes unreachable.
    pub(super) fn compact(&mut self, revision: i64) {
        let runs = self.counted.iter_mut().chain([&mut self.recent]);
        self.bytes -= runs.map(|run| run.drop_through(revision)).sum::<u64>();
        self.counted.retain(|run| !run.encoded.is_empty());
    }
}

impl Run {
    fn push(&mut self, revision: i64, bytes: u64) {
        debug_assert!(revision >= self.last);
        push_varint(revision.abs_diff(self.last), &mut self.encoded);
        push_varint(bytes, &mut self.encoded);
        self.last = revision;
    }

    /// Returns the bytes of the versions that it drops.
    fn drop_through(&mut self, revision: i64) -> u64 {
        let mut rest = &self.encoded[..];
        let mut kept = rest.len();
        let mut freed = 0;
        while let Some(next) = varint(&mut rest).map(|gap| self.base.saturating_add_unsigned(gap))
            && next <= revision
        {
            freed += varint(&mut rest).unwrap_or(0);
            self.base = next;
            kept = rest.len();
        }
        self.encoded.drain(..self.encoded.len() - kept);
        self.encoded.shrink_to(2 * kept);
        freed
    }
}
