//! How long a reader leaves an open transaction alone, and where a round of the archive then ends.
//!
//! A backup reads every key, so it meets transactions that no client would have disturbed. It
//! therefore ignores TTLs, which a slow client lets pass and a faulty one extends for ever, and
//! goes by the time for which it has been kept waiting.

use quorate_tikv_proto::LOGICAL_BITS;

/// The time for which a backup disturbs no transaction, however old. After this time client-go
/// gives up async commit.
pub const BACKUP_WAIT_MS_MAX: u64 = 2000;
/// The longest time for which locks hold up a backup, or hold the archive back.
pub const LOCK_HOLD_MS_MAX: u64 = 60_000;
/// The time for which a round waits for a lock before it ends below it. Most locks go sooner.
const ROUND_WAIT_MS: u64 = 500;
/// A round ends this many timestamps below a lock. The next rounds take one each, and so can go on
/// archiving raw keys. A minute has 120 rounds at most.
const SPARE_TIMESTAMPS: u64 = 128;

/// A reader's attitude to the transactions whose locks it meets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Patience {
    /// It honours every TTL, and nothing else, as a client does.
    Client,
    /// A backup for which an operator waits.
    Attended,
    /// A backup that a member takes by itself.
    Background,
    /// The archive of a member that is stopping, which has no later round.
    Stopping,
    /// A round of the archive.
    Round {
        /// The timestamp at which the round began.
        begun: u64,
        /// The transactions that started up to this timestamp hold the archive no longer.
        overdue_up_to: u64,
    },
}

/// What a reader may do to a transaction now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Treatment {
    /// Push it if its client allows that, and roll it back after its TTL.
    AsClient,
    /// Only ask for its state.
    Observe,
    /// As `Observe`, and end the round below it if it is open.
    Yield,
    /// Push a two-phase commit, and wait for an async commit.
    Push,
    /// Push a two-phase commit, and decide an async commit by its secondaries.
    Settle,
    /// As `Settle`, and roll it back after its TTL.
    Overdue,
}

impl Patience {
    /// The treatment at `now` of a transaction that began at `start_ts`, by a read at `timestamp`.
    pub(crate) fn treatment(self, timestamp: u64, start_ts: u64, now: u64) -> Treatment {
        let has_waited = |since: u64, wait_ms| now.saturating_sub(since) >> LOGICAL_BITS >= wait_ms;
        match self {
            Self::Client => Treatment::AsClient,
            Self::Attended | Self::Stopping if !has_waited(timestamp, BACKUP_WAIT_MS_MAX) => {
                Treatment::Observe
            }
            Self::Attended if has_waited(start_ts, LOCK_HOLD_MS_MAX) => Treatment::Overdue,
            Self::Attended => Treatment::Push,
            Self::Stopping => Treatment::Settle,
            Self::Background if has_waited(timestamp, LOCK_HOLD_MS_MAX) => Treatment::Overdue,
            Self::Round { begun, overdue_up_to } if start_ts <= overdue_up_to => {
                if has_waited(begun, BACKUP_WAIT_MS_MAX) {
                    Treatment::Overdue
                } else {
                    Treatment::Observe
                }
            }
            Self::Round { begun, .. } if has_waited(begun, ROUND_WAIT_MS) => Treatment::Yield,
            Self::Background | Self::Round { .. } => Treatment::Observe,
        }
    }
}

/// Bounds the time by which open transactions keep the archive behind.
///
/// A transaction becomes overdue only once the archive is that far behind, so a long one that
/// locks its keys late gets the whole time too. It then stays overdue, and holds no second time.
#[derive(Clone, Copy, Debug, Default)]
pub struct ArchiveHold {
    /// `None` before the first round.
    overdue_up_to: Option<u64>,
    /// `None` until a store has named it.
    gc_life_time_ms: Option<u64>,
}

impl ArchiveHold {
    /// Takes the cluster's `tikv-gc-life-time`. The archive holds the safe point at its end, so it
    /// must not stay further behind than that.
    pub fn set_gc_life_time(&mut self, life_time_ms: Option<u64>) {
        self.gc_life_time_ms = life_time_ms;
    }

    /// The patience of a round that begins at `begun`, in an archive that ends at `from`.
    pub fn begin_round(&mut self, from: u64, begun: u64) -> Patience {
        let hold_ms = self.gc_life_time_ms.unwrap_or(u64::MAX).min(LOCK_HOLD_MS_MAX);
        // The round itself waits for the rest of that time.
        let limit =
            begun.saturating_sub(hold_ms.saturating_sub(BACKUP_WAIT_MS_MAX) << LOGICAL_BITS);
        // A new writer cannot know for how long a transaction has held the one before.
        let overdue_up_to = match self.overdue_up_to {
            Some(known) if from > limit => known,
            known => limit.max(known.unwrap_or(0)),
        };
        self.overdue_up_to = Some(overdue_up_to);
        Patience::Round { begun, overdue_up_to }
    }
}

/// The end of a round after `from`, if an open transaction may commit at `earliest_commit` or
/// later. `None`: no timestamp is left between the two.
pub fn round_end(from: u64, earliest_commit: u64) -> Option<u64> {
    let end = earliest_commit.saturating_sub(SPARE_TIMESTAMPS).max(from.saturating_add(1));
    (end < earliest_commit).then_some(end)
}

#[cfg(test)]
mod tests {
    use super::{Treatment::*, *};

    const fn at(ms: u64) -> u64 {
        ms << LOGICAL_BITS
    }

    #[test]
    fn backup_disturbs_a_transaction_only_after_its_wait() {
        let timestamp = at(100_000);
        for (patience, age_ms, waited_ms, treatment) in [
            (Patience::Client, 0, 0, AsClient),
            (Patience::Attended, 90_000, 1999, Observe),
            (Patience::Attended, 57_999, 2000, Push),
            (Patience::Attended, 58_000, 2000, Overdue),
            (Patience::Background, 90_000, 59_999, Observe),
            (Patience::Background, 0, 60_000, Overdue),
            (Patience::Stopping, 90_000, 1999, Observe),
            (Patience::Stopping, 90_000, 2000, Settle),
        ] {
            let found =
                patience.treatment(timestamp, timestamp - at(age_ms), timestamp + at(waited_ms));
            assert_eq!(found, treatment, "{patience:?}, {age_ms} ms old, after {waited_ms} ms");
        }
    }

    #[test]
    fn transaction_holds_the_archive_once_and_from_its_first_lock() {
        let mut hold = ArchiveHold::default();
        let mut round = |from_s: u64, begun_s: u64, start_s: u64| {
            let patience = hold.begin_round(at(from_s * 1000), at(begun_s * 1000));
            let after = |ms| patience.treatment(0, at(start_s * 1000), at(begun_s * 1000 + ms));
            [499, 500, 2000].map(after)
        };
        let holds = [Observe, Yield, Yield];
        let overdue = [Observe, Observe, Overdue];
        assert_eq!(round(98, 100, 42), overdue, "it may have held the last writer");
        assert_eq!(round(298, 300, 100), holds, "it is old, but its lock is new");
        assert_eq!(round(298, 355, 100), holds);
        assert_eq!(round(298, 356, 299), holds);
        assert_eq!(round(298, 356, 100), overdue);
        assert_eq!(round(356, 358, 100), overdue);
    }

    #[test]
    fn round_ends_below_the_lock_and_leaves_timestamps_for_the_next() {
        let ends = [0, 872, 998, 999, 2000].map(|from| round_end(from, 1000));
        assert_eq!(ends, [Some(872), Some(873), Some(999), None, None]);
    }
}
