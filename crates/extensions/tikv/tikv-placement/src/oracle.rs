//! The timestamp oracle of one term of the placement region's leader.
//!
//! Timestamps rise strictly if the caller keeps three rules. None of them rests on a clock:
//! 1. An oracle starts from the bound that a linearizable read found, and serves only that term.
//! 2. It is given a higher bound only once that is committed in its term.
//! 3. A request is granted only after a linearizable read in its term that began after the request.
//!
//! By 1 and 2 a later term's timestamps are above all of an earlier term's. By 3 a deposed leader
//! grants no request that came after its successor's first.

use std::time::Duration;

use quorate_tikv_proto::LOGICAL_BITS;

/// The most timestamps of one request. A request's timestamps share a millisecond.
pub const TIMESTAMP_COUNT_MAX: u32 = 1 << 17;

/// The distance by which the bound is ahead. A new leader jumps to it, which ages all locks by as
/// much, so it is well below the 3 s for which clients' locks live.
const WINDOW_MS: u64 = 1_000;
/// The bound is raised in advance for so long after a grant.
const ACTIVE_TIME: Duration = Duration::from_secs(5);
/// A wall clock beyond the year 2527 is read as that, so timestamps always fit 63 bits.
pub(crate) const LATEST_MS: u64 = 1 << 44;

/// The greatest timestamp to which an oracle [skips](TimestampOracle::skip_to).
pub const TIMESTAMP_FLOOR_MAX: u64 = LATEST_MS << LOGICAL_BITS;

/// Both clocks at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockReading {
    /// The monotonic clock.
    pub elapsed: Duration,
    /// The wall clock, which may jump.
    pub unix_ms: u64,
}

/// Allocates timestamps up to a committed bound.
#[derive(Clone, Debug)]
pub struct TimestampOracle {
    term: u64,
    /// No timestamp at or below it is given out any more. At most `bound`.
    last: u64,
    bound: u64,
    /// A moment, with the physical time that the oracle had then.
    anchor: ClockReading,
    active_until: Duration,
}

impl TimestampOracle {
    /// The oracle of `term`, in which a read found `bound`.
    pub fn new(term: u64, bound: u64, now: ClockReading) -> Self {
        let anchor = ClockReading { elapsed: now.elapsed, unix_ms: bound >> LOGICAL_BITS };
        Self { term, last: bound, bound, anchor, active_until: Duration::ZERO }
    }

    /// The term that it serves.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// The last of `count` consecutive timestamps, for `count` in `1..=TIMESTAMP_COUNT_MAX`.
    ///
    /// # Errors
    /// The bound that has to be committed first.
    pub fn grant(&mut self, count: u32, now: ClockReading) -> Result<u64, u64> {
        self.active_until = now.elapsed + ACTIVE_TIME;
        let first = (self.last + 1).max(self.physical_ms(now) << LOGICAL_BITS);
        let others = u64::from(count.saturating_sub(1));
        let millisecond = (first + others) >> LOGICAL_BITS;
        let last = first.max(millisecond << LOGICAL_BITS) + others;
        if last > self.bound {
            return Err((millisecond + WINDOW_MS) << LOGICAL_BITS);
        }
        self.last = last;
        Ok(last)
    }

    /// The bound to commit now so that no request has to wait. An idle oracle wants none.
    pub fn wanted_bound(&mut self, now: ClockReading) -> Option<u64> {
        let millisecond = self.physical_ms(now).max(self.last >> LOGICAL_BITS);
        let is_near = (millisecond + WINDOW_MS / 2) << LOGICAL_BITS > self.bound;
        (is_near && now.elapsed < self.active_until)
            .then_some((millisecond + WINDOW_MS) << LOGICAL_BITS)
    }

    /// Takes a bound that was committed in `term`.
    pub fn raise(&mut self, term: u64, bound: u64) {
        if term == self.term {
            self.bound = self.bound.max(bound);
        }
    }

    /// Allocates only timestamps above `floor`, a bound that was committed in `term`.
    pub fn skip_to(&mut self, term: u64, floor: u64, now: ClockReading) {
        if term == self.term && floor > self.last {
            (self.last, self.bound) = (floor, self.bound.max(floor));
            let unix_ms = self.physical_ms(now).max(floor >> LOGICAL_BITS);
            self.anchor = ClockReading { elapsed: now.elapsed, unix_ms };
        }
    }

    /// The Unix time of the last timestamp.
    pub fn last_ms(&self) -> u64 {
        self.last >> LOGICAL_BITS
    }

    /// A safe point for versions older than `life_time`: all later timestamps are above it. It
    /// stops at the bound, so it comes to rest in an idle cluster.
    pub fn safe_point(&mut self, life_time: Duration, now: ClockReading) -> u64 {
        let millisecond = self.physical_ms(now).saturating_sub(millis(life_time));
        let point = (millisecond << LOGICAL_BITS).min(self.bound);
        self.last = self.last.max(point);
        point
    }

    /// The wall clock, unless timestamps are ahead of it. Then time passes at seven eighths of its
    /// speed, so that locks still expire and the wall clock catches up.
    pub fn physical_ms(&mut self, now: ClockReading) -> u64 {
        let passed_ms = millis(now.elapsed.saturating_sub(self.anchor.elapsed));
        let drifting_ms = self.anchor.unix_ms + (passed_ms - passed_ms / 8);
        let unix_ms = now.unix_ms.min(LATEST_MS);
        if unix_ms >= drifting_ms {
            self.anchor = ClockReading { elapsed: now.elapsed, unix_ms };
        }
        unix_ms.max(drifting_ms)
    }
}

fn millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}
