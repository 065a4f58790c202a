//! Decides whether the log's syncs overlap, from their durations and from the writes that waited.
//!
//! - They overlap only on a slow disk, and only while writes would otherwise wait for a sync. A
//!   fast disk or a lone client saves the padding and the hand-over to another thread.
//! - A disk that serves one sync at a time, or limits their rate, would only queue them. Syncs that
//!   take much longer together than alone therefore pause the overlap, for longer each time.
//!
//! See `docs/decisions/0104-syncs-overlap-on-a-slow-disk.md`.

/// The most batches that are written and not yet durable.
pub(crate) const SYNCS_MAX: usize = 8;
/// A disk is slow if a small batch takes this long alone.
const SLOW_NS: u64 = 750_000;
/// The duration of a larger batch may be due to its size.
pub(super) const SMALL_BATCH_BYTES_MAX: u64 = 64 << 10;
/// The batches that begin in the time of one sync, under load. A write waits for half a spacing at
/// most, on average, and each batch costs every member a sync and messages.
const BATCHES_PER_SYNC: u64 = 3;
/// The longest spacing, however slow the disk is.
const SPACING_NS_MAX: u64 = 10_000_000;
/// The overlap ends after this many writes of which none met another's sync.
const CALM_WRITES: u32 = 32;
/// The estimate rises by this part of itself at most, and falls by this part of the difference. So
/// it follows the quick syncs, and a busy CPU does not pass for a slow disk.
const RISE_DIVISOR: u64 = 32;
const FALL_DIVISOR: u64 = 4;
/// An overlapped sync is queued if it takes this many times as long as a lone one. Waiting for the
/// sync before would then have been quicker.
const QUEUED_FACTOR: u64 = 2;
/// The overlap pauses when this many more syncs were queued than were not.
const QUEUED_EXCESS_MAX: u32 = 16;
/// The shortest and the longest pause, in writes.
const PAUSE_WRITES_MIN: u32 = 64;
const PAUSE_WRITES_MAX: u32 = 16_384;
/// Each overlapped sync that was not queued shortens the next pause by this many writes.
const PAUSE_WRITES_FORGIVEN: u32 = 4;

/// The circumstances in which a write began.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriteStart {
    /// No sync was running.
    pub(crate) is_alone: bool,
    /// It has at most [`SMALL_BATCH_BYTES_MAX`].
    pub(crate) is_small: bool,
}

/// A member's knowledge of its disk and its load.
#[derive(Debug, Default)]
pub(crate) struct Overlap {
    /// The estimated duration of a lone write with its sync; 0 before the first.
    lone_ns: u64,
    /// The writes until the overlap ends.
    writes_left: u32,
    /// The excess of queued syncs over the others.
    queued: u32,
    /// The writes until the pause ends.
    paused_writes: u32,
    /// The length of the last pause, less what was forgiven since.
    last_pause_writes: u32,
}

impl Overlap {
    /// Whether the next write's sync runs beside others.
    pub(crate) fn is_on(&self) -> bool {
        self.writes_left > 0
    }

    /// Whether writes that meet a sync would turn the overlap on.
    pub(crate) fn would_help(&self) -> bool {
        self.lone_ns >= SLOW_NS && self.paused_writes == 0
    }

    /// The time between two batches under load, while syncs overlap.
    pub(crate) fn spacing_ns(&self) -> Option<u64> {
        self.is_on().then(|| (self.lone_ns / BATCHES_PER_SYNC).min(SPACING_NS_MAX))
    }

    /// Takes note of records or proposals that came during a sync.
    pub(crate) fn note_contention(&mut self) {
        if self.would_help() {
            self.writes_left = CALM_WRITES;
        }
    }

    /// Takes note of a write whose sync has ended `took_ns` after its start.
    pub(crate) fn note_sync(&mut self, start: WriteStart, took_ns: u64) {
        self.writes_left = self.writes_left.saturating_sub(1);
        self.paused_writes = self.paused_writes.saturating_sub(1);
        if start.is_alone {
            self.estimate(start, took_ns);
        } else if took_ns <= self.lone_ns.saturating_mul(QUEUED_FACTOR) {
            self.queued = self.queued.saturating_sub(1);
            self.last_pause_writes = self.last_pause_writes.saturating_sub(PAUSE_WRITES_FORGIVEN);
        } else if self.is_on() {
            self.note_queued();
        }
    }

    fn estimate(&mut self, start: WriteStart, took_ns: u64) {
        if took_ns < self.lone_ns {
            self.lone_ns -= (self.lone_ns - took_ns) / FALL_DIVISOR;
        } else if start.is_small && self.lone_ns == 0 {
            self.lone_ns = took_ns;
        } else if start.is_small {
            self.lone_ns = took_ns.min(self.lone_ns + self.lone_ns.div_ceil(RISE_DIVISOR));
        }
    }

    fn note_queued(&mut self) {
        self.queued += 1;
        if self.queued == QUEUED_EXCESS_MAX {
            let pause = (2 * self.last_pause_writes).clamp(PAUSE_WRITES_MIN, PAUSE_WRITES_MAX);
            let lone_ns = self.lone_ns;
            *self =
                Self { lone_ns, paused_writes: pause, last_pause_writes: pause, ..Self::default() };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;
    const ALONE: WriteStart = WriteStart { is_alone: true, is_small: true };
    const BESIDE: WriteStart = WriteStart { is_alone: false, ..ALONE };

    /// The state after a write that met the last of these lone syncs.
    fn contended(start: WriteStart, durations_ns: impl IntoIterator<Item = u64>) -> Overlap {
        let mut overlap = Overlap::default();
        durations_ns.into_iter().for_each(|took_ns| overlap.note_sync(start, took_ns));
        overlap.note_contention();
        overlap
    }

    /// The number of contended writes until the overlap is on, or is off.
    fn writes_until(overlap: &mut Overlap, is_on: bool, took_ns: u64) -> u32 {
        let reached = (1..100_000).find(|_| {
            overlap.note_sync(if is_on { ALONE } else { BESIDE }, took_ns);
            overlap.note_contention();
            overlap.is_on() == is_on
        });
        reached.unwrap_or(u32::MAX)
    }

    #[test]
    fn only_a_disk_that_is_slow_for_most_small_batches_overlaps() {
        assert_eq!(contended(ALONE, [2 * MS]).spacing_ns(), Some(2 * MS / BATCHES_PER_SYNC));
        assert_eq!(contended(ALONE, [900 * MS]).spacing_ns(), Some(SPACING_NS_MAX));
        assert!(!contended(ALONE, [MS / 10, 9 * MS, 9 * MS].repeat(100)).is_on());
        assert!(!contended(ALONE, [9 * MS].into_iter().chain([MS / 10; 10])).is_on());
        assert!(contended(ALONE, [MS / 10].into_iter().chain([MS; 70])).is_on());
        let mut overlap = contended(WriteStart { is_small: false, ..ALONE }, [9 * MS]);
        overlap.note_sync(ALONE, MS / 10);
        (0..99).for_each(|_| overlap.note_sync(WriteStart { is_small: false, ..ALONE }, 9 * MS));
        assert!(!overlap.would_help());
    }

    #[test]
    fn overlap_ends_with_the_contention() {
        let mut overlap = contended(ALONE, [2 * MS]);
        for _ in 0..CALM_WRITES {
            assert!(overlap.is_on());
            overlap.note_sync(ALONE, 2 * MS);
        }
        assert_eq!(overlap.spacing_ns(), None);
    }

    #[test]
    fn disk_that_queues_syncs_pauses_the_overlap_for_ever_longer() {
        let mut overlap = contended(ALONE, [2 * MS]);
        let pause = |overlap: &mut Overlap| {
            assert_eq!(writes_until(overlap, false, 4 * MS + 1), QUEUED_EXCESS_MAX);
            writes_until(overlap, true, 2 * MS)
        };
        let pauses = [(); 10].map(|()| pause(&mut overlap));
        assert_eq!(pauses, [64, 128, 256, 512, 1024, 2048, 4096, 8192, 16_384, 16_384]);
        assert_eq!(writes_until(&mut overlap, false, 4 * MS), u32::MAX);
        assert_eq!(pause(&mut overlap), PAUSE_WRITES_MIN);
    }

    #[test]
    fn short_stalls_do_not_pause_the_overlap() {
        let mut overlap = contended(ALONE, [2 * MS]);
        for took_ns in [[50 * MS; SYNCS_MAX], [2 * MS; SYNCS_MAX]].concat().repeat(9) {
            overlap.note_sync(BESIDE, took_ns);
            overlap.note_contention();
            assert!(overlap.is_on());
        }
    }
}
