//! Timestamps under changes of leader and jumps of clocks.

use std::time::Duration;

use quorate_tikv_proto::LOGICAL_BITS;

use crate::{ClockReading, TIMESTAMP_COUNT_MAX, TimestampOracle};

const EPOCH_MS: u64 = 1_700_000_000_000;

fn at(elapsed_ms: u64, unix_ms: u64) -> ClockReading {
    ClockReading { elapsed: Duration::from_millis(elapsed_ms), unix_ms }
}

/// Grants, after committing the bound if it must.
fn grant(oracle: &mut TimestampOracle, stored: &mut u64, count: u32, now: ClockReading) -> u64 {
    oracle.grant(count, now).unwrap_or_else(|bound| {
        *stored = bound.max(*stored);
        oracle.raise(oracle.term(), *stored);
        oracle.grant(count, now).unwrap()
    })
}

#[test]
fn timestamps_rise_across_leaders_and_clock_jumps() {
    for seed in 0..200 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut now = at(0, EPOCH_MS);
        let mut stored = 0;
        let mut floor = 0;
        let mut oracle = TimestampOracle::new(1, stored, now);
        for _ in 0..300 {
            let passed_ms = random.u64(..3) * random.u64(..400);
            now.elapsed += Duration::from_millis(passed_ms);
            now.unix_ms = now.unix_ms.saturating_add(passed_ms);
            match random.u8(..20) {
                0 => oracle = TimestampOracle::new(oracle.term() + 1, stored, now),
                1 => now.unix_ms = EPOCH_MS - 100_000 + random.u64(..200_000),
                2 if seed % 10 == 0 => now.unix_ms = [0, u64::MAX][random.usize(..2)],
                // The answer to a write of an earlier term comes late.
                3 => oracle.raise(oracle.term() - 1, u64::MAX),
                4 => floor = floor.max(oracle.safe_point(Duration::ZERO, now)),
                5 | 6 => {
                    stored = stored.max(oracle.wanted_bound(now).unwrap_or(0));
                    oracle.raise(oracle.term(), stored);
                }
                _ => {
                    let count = [1, 100, TIMESTAMP_COUNT_MAX][random.usize(..3)];
                    let last = grant(&mut oracle, &mut stored, count, now);
                    let first = last + 1 - u64::from(count);
                    assert!(floor < first && last <= stored && last < 1 << 63, "seed {seed}");
                    assert_eq!(first >> LOGICAL_BITS, last >> LOGICAL_BITS, "seed {seed}");
                    floor = last;
                }
            }
        }
    }
}

#[test]
fn bound_is_raised_ahead_only_while_in_demand() {
    let mut oracle = TimestampOracle::new(1, 0, at(0, EPOCH_MS));
    let mut stored = 0;
    assert_eq!(oracle.wanted_bound(at(0, EPOCH_MS)), None);
    grant(&mut oracle, &mut stored, 1, at(0, EPOCH_MS));
    let mut raised_at = Vec::new();
    for time_ms in (0..60_000).step_by(25) {
        let now = at(time_ms, EPOCH_MS + time_ms);
        if let Some(bound) = oracle.wanted_bound(now) {
            oracle.raise(1, bound);
            raised_at.push(time_ms);
        }
        if time_ms < 10_000 {
            assert_eq!(oracle.grant(1, now).unwrap() >> LOGICAL_BITS, now.unix_ms);
        }
    }
    assert!(raised_at.len() <= 30 && raised_at.last() < Some(&15_000), "{raised_at:?}");
}

#[test]
fn time_passes_after_the_clock_jumps_back_until_it_catches_up() {
    let mut oracle = TimestampOracle::new(1, 0, at(0, EPOCH_MS));
    let mut stored = 0;
    let mut physical = |now| grant(&mut oracle, &mut stored, 1, now) >> LOGICAL_BITS;
    assert_eq!(physical(at(0, EPOCH_MS + 10_000)), EPOCH_MS + 10_000);
    assert_eq!(physical(at(8_000, EPOCH_MS + 8_000)), EPOCH_MS + 17_000);
    assert_eq!(physical(at(90_000, EPOCH_MS + 90_000)), EPOCH_MS + 90_000);
}
