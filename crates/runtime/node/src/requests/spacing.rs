//! Spaces a leader's batches while several clients write.
//!
//! A batch costs every member a sync, messages and wake-ups, whatever it holds: as much as thirty
//! small writes do. So a leader that has just appended lets the next batch gather a little longer.
//!
//! - The time between two appends follows the time that a commit takes, so the delay stays a part
//!   of a write's latency on any hardware. A disk that is slower than the limit spaces the appends
//!   by itself, and nothing is added. While its syncs overlap, [`Spacing::pace`] does that.
//! - A batch leaves at once when as many writes are under way as lately ever were, since clients
//!   that wait for their answers send no more. So a lone client is not held back.
//! - A wait that no write has joined lowers that number, and the waiting ends with the load.

use quorate_raft::{Index, Mono};

/// Two appends are at most this many commit times apart, if the second is held back.
const SPACING_COMMITS: u64 = 2;
/// While syncs overlap, at most this many batches begin in the time of one commit.
const BATCHES_PER_COMMIT: u64 = 4;
/// Long commits space the batches by at most this, since a stall or a distant member causes those.
const PACE_NS_MAX: u64 = 10_000_000;
/// From this many concurrent writes on, a commit's delay is taken for a lack of processors. With
/// fewer, smaller batches cannot cost much, and the delay is more likely the disk's.
const MANY_WRITES: u64 = 32;
/// The batches are then this many delays apart.
const SPACING_DELAYS: u64 = 2;
/// That is at most this many times the driver's spacing, which makes about two syncs.
const DELAYED_SPACINGS_MAX: u64 = 6;
/// The time of a quick commit rises by this part of itself with each slower one.
const QUICK_RISE_DIVISOR: u64 = 256;
/// A new commit time has this weight in the average, as a divisor.
const AVERAGED_COMMITS: u64 = 8;
/// A batch with this many writes has little left to save.
const LARGE_BATCH: u64 = 64;
/// The number of concurrent writes is lowered by one after this many batches without that many.
const DECAY_BATCHES: u8 = 16;

/// A leader's knowledge of its load.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Spacing {
    appended_at: Mono,
    /// The last index of the batch whose commit is being timed, and when it was appended.
    timed: Option<(Index, Mono)>,
    /// The moving average of the time from an append to its commit.
    commit_ns: u64,
    /// About the shortest of those times, lately; 0 before the first.
    quick_commit_ns: u64,
    /// The most writes that were under way at once, lately.
    concurrency: u64,
    /// The batches since that many were.
    smaller_batches: u8,
    /// The writes in the batch when it was first held back.
    held_writes: Option<u64>,
}

impl Spacing {
    /// Until when a batch of `waiting` writes is held back, behind `uncommitted` others.
    pub(crate) fn hold(
        &mut self,
        now: Mono,
        waiting: u64,
        uncommitted: u64,
        spacing_ns_max: u64,
    ) -> Option<Mono> {
        let spacing_ns = self.commit_ns.saturating_mul(SPACING_COMMITS).min(spacing_ns_max);
        let due = self.appended_at.after(spacing_ns);
        let expects_more = waiting + uncommitted < self.concurrency && waiting < LARGE_BATCH;
        (now < due && expects_more).then(|| {
            self.held_writes.get_or_insert(waiting);
            due
        })
    }

    /// Until when any batch is held back while syncs overlap. A lone client's writes are further
    /// apart anyway.
    ///
    /// Busy processors delay the usual commit beyond the quick ones, which a slow disk or a distant
    /// member does not. That delay makes the batches larger and fewer.
    pub(crate) fn pace(&self, now: Mono, spacing_ns_min: u64) -> Option<Mono> {
        let mut spacing_ns = self.commit_ns / BATCHES_PER_COMMIT;
        if self.concurrency >= MANY_WRITES {
            let delay_ns = self.commit_ns.saturating_sub(self.quick_commit_ns);
            let delayed_ns_max = spacing_ns_min.saturating_mul(DELAYED_SPACINGS_MAX);
            spacing_ns =
                spacing_ns.max(delay_ns.saturating_mul(SPACING_DELAYS).min(delayed_ns_max));
        }
        let due = self.appended_at.after(spacing_ns.min(PACE_NS_MAX).max(spacing_ns_min));
        (now < due).then_some(due)
    }

    /// Takes note of a batch of `count` writes that ends at `last`, behind `uncommitted` others.
    pub(crate) fn appended(&mut self, now: Mono, last: Index, count: u64, uncommitted: u64) {
        let under_way = count + uncommitted;
        let was_in_vain = self.held_writes.take() == Some(count);
        self.smaller_batches += 1;
        if under_way >= self.concurrency || was_in_vain {
            (self.concurrency, self.smaller_batches) = (under_way, 0);
        } else if self.smaller_batches == DECAY_BATCHES {
            (self.concurrency, self.smaller_batches) = (self.concurrency - 1, 0);
        }
        self.appended_at = now;
        self.timed.get_or_insert((last, now));
    }

    /// Takes note of the commit index.
    pub(crate) fn committed(&mut self, now: Mono, index: Index) {
        if let Some((_, appended_at)) = self.timed.take_if(|(last, _)| *last <= index) {
            let took_ns = now.since(appended_at);
            let rest_ns = self.commit_ns - self.commit_ns / AVERAGED_COMMITS;
            self.commit_ns = rest_ns + took_ns / AVERAGED_COMMITS;
            let quick_ns = self.quick_commit_ns;
            let risen_ns = quick_ns.saturating_add(quick_ns.div_ceil(QUICK_RISE_DIVISOR));
            self.quick_commit_ns = if quick_ns == 0 { took_ns } else { took_ns.min(risen_ns) };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COMMIT_NS: u64 = 800;
    const NOW: Mono = Mono(1_000_000);

    /// Has just appended a batch of `count` writes, after many that took `COMMIT_NS`.
    fn after_batches_of(count: u64) -> Spacing {
        let mut spacing = Spacing { commit_ns: COMMIT_NS, ..Spacing::default() };
        spacing.appended(NOW, Index(count), count, 0);
        spacing
    }

    #[test]
    fn lone_client_is_not_held_back() {
        assert_eq!(after_batches_of(1).hold(NOW, 1, 0, u64::MAX), None);
    }

    #[test]
    fn batch_waits_for_two_commit_times_at_most_and_within_the_limit() {
        let mut spacing = after_batches_of(3);
        let due = NOW.after(2 * COMMIT_NS);
        assert_eq!(spacing.hold(NOW, 1, 1, u64::MAX), Some(due));
        assert_eq!(spacing.hold(due, 1, 1, u64::MAX), None);
        assert_eq!(spacing.hold(NOW, 1, 1, 5), Some(NOW.after(5)));
        assert_eq!(spacing.hold(NOW, 1, 1, 0), None);
    }

    #[test]
    fn batch_leaves_when_it_is_large_or_no_more_can_come() {
        assert_eq!(after_batches_of(3).hold(NOW, 2, 1, u64::MAX), None);
        assert!(after_batches_of(500).hold(NOW, LARGE_BATCH - 1, 0, u64::MAX).is_some());
        assert_eq!(after_batches_of(500).hold(NOW, LARGE_BATCH, 0, u64::MAX), None);
    }

    #[test]
    fn overlapped_batches_keep_the_drivers_spacing_or_a_part_of_a_commit() {
        let spacing = after_batches_of(3);
        let due = NOW.after(COMMIT_NS / BATCHES_PER_COMMIT);
        assert_eq!(spacing.pace(NOW, 5), Some(due));
        assert_eq!(spacing.pace(due, 5), None);
        assert_eq!(spacing.pace(due, COMMIT_NS), Some(NOW.after(COMMIT_NS)));
        let stalled = Spacing { commit_ns: u64::MAX, ..spacing };
        assert_eq!(stalled.pace(NOW, 5), Some(NOW.after(10_000_000)));
    }

    #[test]
    fn delayed_commits_space_the_overlapped_batches_of_many_writes() {
        let pace = |count, quick_commit_ns, spacing_ns_min| {
            let spacing = Spacing { quick_commit_ns, ..after_batches_of(count) };
            spacing.pace(NOW, spacing_ns_min).unwrap().since(NOW)
        };
        assert_eq!(pace(MANY_WRITES, COMMIT_NS - 300, 150), 600);
        assert_eq!(pace(MANY_WRITES, COMMIT_NS - 300, 50), 300, "two syncs at most");
        assert_eq!(pace(MANY_WRITES, COMMIT_NS, 150), COMMIT_NS / BATCHES_PER_COMMIT);
        assert_eq!(pace(MANY_WRITES - 1, COMMIT_NS - 300, 150), COMMIT_NS / BATCHES_PER_COMMIT);
    }

    #[test]
    fn quick_commit_falls_at_once_and_follows_a_lasting_rise() {
        let mut spacing = Spacing::default();
        let mut quick_after = |commits, took_ns| {
            for _ in 0..commits {
                spacing.appended(NOW, Index(1), 1, 0);
                spacing.committed(NOW.after(took_ns), Index(1));
            }
            spacing.quick_commit_ns
        };
        let steps = [(1, 9_000), (1, 2_560), (1, 5_000), (200, 5_000)];
        let quick = steps.map(|(commits, took_ns)| quick_after(commits, took_ns));
        assert_eq!(quick, [9_000, 2_560, 2_570, 5_000]);
    }

    #[test]
    fn client_that_is_left_alone_waits_once() {
        let mut spacing = after_batches_of(50);
        let due = spacing.hold(NOW, 1, 0, u64::MAX).unwrap();
        spacing.appended(due, Index(51), 1, 0);
        assert_eq!(spacing.hold(due, 1, 0, u64::MAX), None);
    }

    #[test]
    fn concurrency_falls_with_the_load() {
        let mut spacing = after_batches_of(3);
        for _ in 0..DECAY_BATCHES {
            assert_eq!(spacing.concurrency, 3);
            spacing.appended(NOW, Index(9), 2, 0);
        }
        assert_eq!(spacing.concurrency, 2);
    }

    #[test]
    fn commit_time_follows_the_timed_batches() {
        let mut spacing = Spacing::default();
        let mut now = NOW;
        for last in (2..200).step_by(2).map(Index) {
            spacing.appended(now, last, 2, 0);
            spacing.committed(now.after(1), last.previous());
            now = now.after(COMMIT_NS);
            spacing.committed(now, last);
        }
        assert!(spacing.commit_ns.abs_diff(COMMIT_NS) < AVERAGED_COMMITS, "{spacing:?}");
    }
}
