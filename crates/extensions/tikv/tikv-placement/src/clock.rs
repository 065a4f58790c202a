//! Time that one wall clock cannot move. `docs/decisions/` has the reasons for the rules.
//!
//! A store's *steady* time follows its wall clock, but runs on the monotonic clock across a step.
//! It adopts the step once that has persisted for a while, unless a majority of the stores
//! disagrees. Deletion uses the *proven* time, which adopts a step much later still.

use std::{collections::BTreeMap, time::Duration};

use quorate_tikv_region::StoreId;
use serde::{Deserialize, Serialize};

use crate::{ClockReading, oracle::LATEST_MS};

/// A smaller step is followed at once. It is well below the 3 s for which clients' locks live.
const STEP_MS_MIN: u64 = 1_000;
/// Two stores' clocks agree if they are this close.
const AGREEMENT_MS: u64 = 3_000;
/// The time for which a clock step must persist before the steady time adopts it.
pub const STEP_PROBATION: Duration = Duration::from_mins(5);
/// The time for which the steady time must run without a step before anything is deleted by it.
pub const PROOF_TIME: Duration = Duration::from_hours(1);
/// A slower reply is too imprecise a measure of its sender's clock.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);
/// The time for which another store's reply is valid.
const PEER_CLOCK_TTL: Duration = Duration::from_secs(10);

/// A store's report of its clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockReport {
    wall_ms: u64,
    steady_ms: u64,
    is_proven: bool,
}

/// A Unix time as its distance from this store's monotonic clock. It is constant without steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Offset(i64);

impl Offset {
    fn of(unix_ms: u64, elapsed: Duration) -> Self {
        Self(unix_ms.min(LATEST_MS).cast_signed() - signed_millis(elapsed))
    }

    fn at(self, elapsed: Duration) -> u64 {
        self.0.saturating_add(signed_millis(elapsed)).try_into().unwrap_or(0)
    }

    fn is_within(self, limit_ms: u64, other: Self) -> bool {
        self.0.abs_diff(other.0) <= limit_ms
    }

    fn agrees(self, other: Self) -> bool {
        self.is_within(AGREEMENT_MS, other)
    }
}

fn signed_millis(duration: Duration) -> i64 {
    duration.as_millis().try_into().unwrap_or(i64::MAX)
}

#[derive(Clone, Copy, Debug)]
struct PeerClock {
    wall: Offset,
    steady: Offset,
    is_proven: bool,
    heard_at: Duration,
}

/// One store's steady and proven time.
#[derive(Clone, Debug)]
pub struct SteadyClock {
    steady: Offset,
    /// When the steady time began or last took a step, and whether it ever took one.
    since: Duration,
    has_stepped: bool,
    /// `None` after a start, when a wrong clock looks just like a long downtime.
    proven: Option<Offset>,
    /// A step of the wall clock that is not adopted yet, and the time at which it was first seen.
    step: Option<(Offset, Duration)>,
    /// Whether a majority of at least two stores agrees with the steady time.
    is_confirmed: bool,
    peer_clocks: BTreeMap<StoreId, PeerClock>,
}

impl SteadyClock {
    /// The clock of a store that starts now.
    pub fn new(now: ClockReading) -> Self {
        Self {
            steady: Offset::of(now.unix_ms, now.elapsed),
            since: now.elapsed,
            has_stepped: false,
            proven: None,
            step: None,
            is_confirmed: false,
            peer_clocks: BTreeMap::new(),
        }
    }

    /// Takes the time as proven, because the cluster is new and no earlier clock has dated
    /// anything.
    pub fn bootstrap(&mut self) {
        self.proven.get_or_insert(self.steady);
    }

    /// The steady Unix time, from which timestamps are made.
    pub fn steady_ms(&self, now: ClockReading) -> u64 {
        let wall = Offset::of(now.unix_ms, now.elapsed);
        if wall.is_within(STEP_MS_MIN, self.steady) { wall } else { self.steady }.at(now.elapsed)
    }

    /// The time from which a TTL counts. In doubt the later one, so that nothing expires early.
    pub fn latest_ms(&self, now: ClockReading) -> u64 {
        self.steady_ms(now).max(if self.is_confirmed { 0 } else { now.unix_ms })
    }

    /// The time by which a read hides expired keys. In doubt the earlier one.
    pub fn earliest_ms(&self, now: ClockReading) -> u64 {
        self.steady_ms(now).min(now.unix_ms)
    }

    /// The time up to which expired things may be deleted; 0 while there is none.
    pub fn proven_ms(&self, now: ClockReading) -> u64 {
        self.proven.map_or(0, |proven| proven.at(now.elapsed).min(self.earliest_ms(now)))
    }

    /// The answer to another store's question.
    pub fn report(&self, now: ClockReading) -> ClockReport {
        let wall_ms = now.unix_ms;
        let steady_ms = self.steady_ms(now);
        ClockReport { wall_ms, steady_ms, is_proven: self.is_proven() }
    }

    /// Records a store's reply to a probe that was sent at `asked_at`.
    pub fn hear(&mut self, from: StoreId, report: ClockReport, asked_at: Duration, now: Duration) {
        if let Some(round_trip) = now.checked_sub(asked_at).filter(|it| *it <= ROUND_TRIP_MAX) {
            let offset = |unix_ms| Offset::of(unix_ms, asked_at + round_trip / 2);
            let wall = offset(report.wall_ms);
            let steady = offset(report.steady_ms);
            let peer_clock = PeerClock { wall, steady, is_proven: report.is_proven, heard_at: now };
            self.peer_clocks.insert(from, peer_clock);
        }
    }

    /// Checks the wall clock, in a cluster of `stores` stores. Call it several times a second.
    pub fn review(&mut self, now: ClockReading, stores: usize) {
        let wall = Offset::of(now.unix_ms, now.elapsed);
        let now = now.elapsed;
        self.peer_clocks.retain(|_, it| now < it.heard_at + PEER_CLOCK_TTL);
        if wall.is_within(STEP_MS_MIN, self.steady) {
            (self.steady, self.step) = (wall, None);
        } else if self.step.is_none_or(|(step, _)| !step.is_within(STEP_MS_MIN, wall)) {
            self.step = Some((wall, now));
        }
        let is_majority = |count: usize| count >= 2 && 2 * count > stores;
        // A store whose own wall clock has stepped abstains, so that all can follow a correction.
        let voters = || self.peer_clocks.values().filter(|it| it.wall.agrees(it.steady));
        let votes = |time: Offset| voters().filter(|it| it.steady.agrees(time)).count();
        let same_walls = self.peer_clocks.values().filter(|it| it.wall.agrees(wall)).count();
        let is_wall_shared = is_majority(1 + same_walls);
        self.is_confirmed = is_majority(1 + votes(self.steady));
        let has_stood = self.step.is_some_and(|(_, since)| now >= since + STEP_PROBATION);
        let is_new = self.proven.is_none() && !self.has_stepped;
        let better = if has_stood && (is_wall_shared || !self.is_confirmed) {
            Some(wall)
        } else if self.is_confirmed {
            None
        } else {
            let shared = voters().find(|it| is_majority(votes(it.steady)));
            let proven = voters().find(|it| it.is_proven && is_new && !is_wall_shared);
            shared.or(proven).map(|it| it.steady).filter(|it| !it.agrees(self.steady))
        };
        if let Some(better) = better {
            (self.steady, self.since, self.has_stepped, self.step) = (better, now, true, None);
        }
        let vouches = |it: &PeerClock| it.is_proven && it.steady.agrees(self.steady);
        if self.is_proven()
            || now >= self.since + PROOF_TIME
            || (self.proven.is_none() && self.peer_clocks.values().any(vouches))
        {
            self.proven = Some(self.steady);
        }
    }

    /// The amount by which this store's wall clock is ahead of its steady time, if they disagree.
    pub fn own_skew_ms(&self, now: ClockReading) -> Option<i64> {
        self.skew_ms(Offset::of(now.unix_ms, now.elapsed))
    }

    /// The same for the other stores' wall clocks.
    pub fn other_skews_ms(&self) -> impl Iterator<Item = (StoreId, i64)> {
        self.peer_clocks.iter().filter_map(|(store, it)| Some((*store, self.skew_ms(it.wall)?)))
    }

    fn skew_ms(&self, wall: Offset) -> Option<i64> {
        (!wall.agrees(self.steady)).then(|| wall.0.saturating_sub(self.steady.0))
    }

    fn is_proven(&self) -> bool {
        self.proven.is_some_and(|proven| proven.agrees(self.steady))
    }
}

/// Keeps the safe point from moving faster than the monotonic clock: a jump forward counts only
/// after one to two life times, when the versions that it passes over are old by that clock too.
#[derive(Clone, Copy, Debug, Default)]
pub struct SafePointPace {
    /// The lowest points of the last and of the present period, and when the present one began.
    lowest: Option<([Offset; 2], Duration)>,
}

impl SafePointPace {
    /// Whether it has been given a point.
    pub fn has_begun(&self) -> bool {
        self.lowest.is_some()
    }

    /// Notes a Unix time that would do as the safe point now.
    pub fn note(&mut self, point_ms: u64, life_time: Duration, now: Duration) {
        let point = Offset::of(point_ms, now);
        self.lowest = Some(match self.lowest {
            None => ([point; 2], now),
            Some(([_, present], began)) if now.saturating_sub(began) >= life_time => {
                ([present, point], now)
            }
            Some(([last, present], began)) => ([last, present.min(point)], began),
        });
    }

    /// The Unix time that the safe point may reach now.
    pub fn limit_ms(&self, now: Duration) -> u64 {
        self.lowest.map_or(0, |([last, present], _)| last.min(present).at(now))
    }
}
