//! The findings about wall clocks: two that disagree, or one that jumps.

use crate::{HealthFinding, Severity, codes::process::CLOCK_SKEW, span_text};

/// Clocks may differ by this much, as in etcd (`rafthttp/probing_status.go`).
const SKEW_TOLERATED_MS: i64 = 1000;
/// A smaller step against the monotonic clock is no jump.
const JUMP_FROM_MS: u64 = 2000;
/// The time for which a jump is reported, unless the clock is set back.
const JUMP_REPORTED_MS: u64 = 600_000;

/// By how much another clock is ahead of the observer's. The time of the exchange makes it a range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClockOffset {
    least_ms: i64,
    most_ms: i64,
}

impl ClockOffset {
    /// The other clock read `theirs_ms` between the observer's `sent_ms` and `received_ms`.
    pub fn measured(sent_ms: u64, theirs_ms: u64, received_ms: u64) -> Self {
        let signed = |ms| i64::try_from(ms).unwrap_or(i64::MAX);
        let first = sent_ms.min(received_ms);
        let last = sent_ms.max(received_ms);
        let theirs = signed(theirs_ms);
        Self { least_ms: theirs - signed(last), most_ms: theirs - signed(first) }
    }
}

/// The two named clocks that are furthest apart, if they surely differ by more than a second.
pub fn clock_skew(clocks: &[(String, ClockOffset)]) -> Option<HealthFinding> {
    let (ahead, high) = clocks.iter().max_by_key(|(_, offset)| offset.least_ms)?;
    let (behind, low) = clocks.iter().min_by_key(|(_, offset)| offset.most_ms)?;
    let skew_ms = high.least_ms.saturating_sub(low.most_ms);
    let span = span_text((skew_ms.unsigned_abs() + 500) / 1000);
    let what = format!("The clock of {ahead} is {span} ahead of that of {behind}.");
    (skew_ms > SKEW_TOLERATED_MS).then(|| CLOCK_SKEW.finding(Severity::Warning, what))
}

/// Notices steps of the wall clock against the monotonic one.
#[derive(Debug, Default)]
pub struct ClockJumps {
    /// The wall clock less the monotonic one before the jump, and when that last held.
    steady: Option<(i64, u64)>,
}

impl ClockJumps {
    /// Takes a reading of both clocks, and returns the jump that is in effect.
    pub fn observe(&mut self, monotonic_ms: u64, wall_ms: u64) -> Option<HealthFinding> {
        let lead = wall_ms.wrapping_sub(monotonic_ms).cast_signed();
        let (before, at) = self.steady.unwrap_or((lead, monotonic_ms));
        let step_ms = lead.abs_diff(before);
        if step_ms < JUMP_FROM_MS || monotonic_ms.saturating_sub(at) > JUMP_REPORTED_MS {
            self.steady = Some((lead, monotonic_ms));
            return None;
        }
        let way = if lead > before { "ahead" } else { "back" };
        let span = span_text(step_ms / 1000);
        let what = format!("The clock has jumped {way} by {span} in the last ten minutes.");
        Some(CLOCK_SKEW.finding(Severity::Warning, what))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_answer_is_no_skew() {
        let skew = |sent, theirs, received| {
            let theirs = ClockOffset::measured(sent, theirs, received);
            clock_skew(&[("a".into(), ClockOffset::default()), ("b".into(), theirs)])
                .map(|it| it.what)
        };
        assert_eq!(skew(10_000, 10_001, 19_000), None);
        assert_eq!(
            skew(10_000, 15_000, 10_010).unwrap(),
            "The clock of b is 5 s ahead of that of a."
        );
        assert_eq!(
            skew(10_000, 7000, 10_010).unwrap(),
            "The clock of a is 3 s ahead of that of b."
        );
        assert!(skew(0, u64::MAX, 0).is_some());
    }

    #[test]
    fn jump_is_reported_until_it_is_undone_or_old() {
        let mut jumps = ClockJumps::default();
        let mut found =
            |second: u64, wall: u64| jumps.observe(second * 1000, wall * 1000).is_some();
        assert!(!found(0, 5000) && !found(1, 5001));
        assert!(found(2, 9002) && found(3, 9003));
        assert!(!found(4, 5004));
        assert!(found(5, 1005) && found(600, 1600));
        assert!(!found(610, 1610) && !found(611, 1611));
    }
}
