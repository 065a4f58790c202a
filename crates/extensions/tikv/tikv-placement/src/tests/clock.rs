//! Steady and proven time under steps of wall clocks.

use std::time::Duration;

use quorate_tikv_region::StoreId;

use crate::{ClockReading, PROOF_TIME, STEP_PROBATION, SafePointPace, SteadyClock};

const EPOCH_MS: u64 = 1_700_000_000_000;
const DAY_MS: i64 = 86_400_000;
const MINUTE: Duration = Duration::from_mins(1);

/// Stores that all hear each other, each with the error of its wall clock.
struct Stores {
    clocks: Vec<SteadyClock>,
    errors_ms: Vec<i64>,
    elapsed: Duration,
}

impl Stores {
    fn bootstrapped(count: usize) -> Self {
        let clocks = Vec::new();
        let errors_ms = vec![0; count];
        let mut stores = Self { clocks, errors_ms, elapsed: Duration::ZERO };
        stores.clocks = (0..count).map(|at| SteadyClock::new(stores.reading(at))).collect();
        stores.clocks[0].bootstrap();
        stores.pass(MINUTE);
        stores
    }

    fn true_ms(&self) -> u64 {
        EPOCH_MS + self.elapsed.as_secs() * 1_000
    }

    fn reading(&self, at: usize) -> ClockReading {
        let unix_ms = self.true_ms().strict_add_signed(self.errors_ms[at]);
        ClockReading { elapsed: self.elapsed, unix_ms }
    }

    fn restart(&mut self, at: usize, error_ms: i64) {
        self.errors_ms[at] = error_ms;
        self.clocks[at] = SteadyClock::new(self.reading(at));
    }

    fn pass(&mut self, time: Duration) {
        let count = self.clocks.len();
        for _ in 0..time.as_secs() {
            self.elapsed += Duration::from_secs(1);
            for at in 0..count {
                for (other, id) in (0..count).zip(1..).filter(|(other, _)| *other != at) {
                    let report = self.clocks[other].report(self.reading(other));
                    self.clocks[at].hear(StoreId(id), report, self.elapsed, self.elapsed);
                }
                let now = self.reading(at);
                self.clocks[at].review(now, count);
            }
        }
    }

    /// The error of each store's time of one kind.
    fn errors(&self, time: fn(&SteadyClock, ClockReading) -> u64) -> Vec<i64> {
        let error = |(at, clock)| {
            time(clock, self.reading(at)).cast_signed() - self.true_ms().cast_signed()
        };
        self.clocks.iter().enumerate().map(error).collect()
    }
}

#[test]
fn passing_step_moves_nothing() {
    for (count, step) in [(1, DAY_MS), (1, -DAY_MS), (2, DAY_MS), (3, DAY_MS), (3, -DAY_MS)] {
        let mut stores = Stores::bootstrapped(count);
        stores.errors_ms.fill(step);
        stores.pass(STEP_PROBATION.saturating_sub(MINUTE));
        assert_eq!(stores.errors(SteadyClock::steady_ms), vec![0; count]);
        assert_eq!(stores.errors(SteadyClock::proven_ms), vec![step.min(0); count]);
        assert_eq!(stores.errors(SteadyClock::earliest_ms), vec![step.min(0); count]);
        assert_eq!(stores.errors(SteadyClock::latest_ms), vec![step.max(0); count]);
        assert_eq!(stores.clocks[0].own_skew_ms(stores.reading(0)), Some(step));
        stores.errors_ms.fill(0);
        stores.pass(STEP_PROBATION);
        assert_eq!(stores.errors(SteadyClock::proven_ms), vec![0; count]);
    }
}

#[test]
fn lasting_step_of_a_majority_is_followed_and_proven_later() {
    for (count, stepped) in [(1, 1), (2, 2), (3, 2), (3, 3), (5, 3)] {
        let mut stores = Stores::bootstrapped(count);
        stores.errors_ms[..stepped].fill(DAY_MS);
        stores.pass(STEP_PROBATION + MINUTE);
        assert_eq!(stores.errors(SteadyClock::steady_ms), vec![DAY_MS; count]);
        assert_eq!(stores.errors(SteadyClock::proven_ms), vec![0; count]);
        stores.pass(PROOF_TIME);
        assert_eq!(stores.errors(SteadyClock::proven_ms)[..stepped], vec![DAY_MS; stepped]);
    }
}

#[test]
fn one_wrong_clock_is_outvoted_for_good() {
    for (count, restarts) in [(2, false), (2, true), (3, false), (3, true)] {
        let mut stores = Stores::bootstrapped(count);
        stores.errors_ms[0] = DAY_MS;
        if restarts {
            stores.restart(0, DAY_MS);
        }
        for time in [Duration::from_secs(2), 2 * PROOF_TIME] {
            stores.pass(time);
            assert_eq!(stores.errors(SteadyClock::latest_ms), vec![0; count]);
            assert_eq!(stores.errors(SteadyClock::proven_ms), vec![0; count]);
        }
        assert_eq!(stores.clocks[1].other_skews_ms().collect::<Vec<_>>(), [(StoreId(1), DAY_MS)]);
    }
}

#[test]
fn nothing_is_proven_soon_after_all_stores_have_started() {
    for count in [1, 3] {
        let mut stores = Stores::bootstrapped(count);
        (0..count).for_each(|at| stores.restart(at, DAY_MS));
        stores.pass(PROOF_TIME.saturating_sub(MINUTE));
        assert_eq!(stores.clocks[0].proven_ms(stores.reading(0)), 0);
        stores.errors_ms.fill(0);
        assert_eq!(stores.errors(SteadyClock::earliest_ms), vec![0; count]);
        stores.pass(2 * MINUTE);
        assert_eq!(stores.errors(SteadyClock::proven_ms), vec![0; count]);
    }
}

#[test]
fn slow_answer_is_ignored() {
    let mut stores = Stores::bootstrapped(1);
    let report = stores.clocks[0].report(stores.reading(0));
    let asked_at = stores.elapsed;
    stores.clocks[0].hear(StoreId(2), report, asked_at, asked_at + MINUTE);
    assert_eq!(stores.clocks[0].other_skews_ms().count(), 0);
}

#[test]
fn safe_point_takes_a_jump_only_after_a_life_time() {
    let mut pace = SafePointPace::default();
    for second in 0..200 {
        let now = Duration::from_secs(second);
        let true_ms = EPOCH_MS + 1_000 * second;
        pace.note(true_ms + if second < 50 { 0 } else { 1 << 30 }, MINUTE, now);
        assert_eq!(pace.limit_ms(now) - true_ms, if second < 120 { 0 } else { 1 << 30 });
    }
}
