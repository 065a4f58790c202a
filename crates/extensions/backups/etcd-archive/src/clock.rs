//! Times in a history. They come from the members' wall clocks, which differ and may be set either
//! way, so only log indexes order the objects.

use std::ops::RangeInclusive;

use quorate_sorted::SharedSort;

use crate::{Error, catalog::Step, names::SegmentName};

/// A time that is earlier than its predecessor by less than this comes from another member's clock.
pub(crate) const CLOCK_SKEW_MS_MAX: u64 = 10_000;
/// A longer step between two segments is an outage, or a clock that was set.
const STEADY_STEP_MS_MAX: u64 = 3_600_000;
/// The longest step that counts as archived time for a member with the default interval.
const DEFAULT_STEP_MS_MAX: u64 = 80_000;

/// The time after `before_ms` when a clock reads `read_ms`: it goes back only if the clock was set.
pub(crate) fn advance(before_ms: u64, read_ms: u64) -> u64 {
    let was_set = read_ms.saturating_add(CLOCK_SKEW_MS_MAX) < before_ms;
    if was_set { read_ms } else { before_ms.max(read_ms) }
}

impl Step {
    /// The times that the clock passed in it. There are none if it was set back.
    pub(crate) fn times(&self) -> RangeInclusive<u64> {
        self.from.time_ms.saturating_add(self.segment.is_some().into())..=self.to.time_ms
    }
}

/// The step in which the clock passed `time_ms`. A clock that jumped over that time yields to one
/// that ran through it.
pub(crate) fn step_at(steps: impl Iterator<Item = Step>, time_ms: u64) -> Result<Step, Error> {
    let passes = |step: &Step| step.times().contains(&time_ms);
    let (steady, long): (Vec<_>, _) =
        steps.filter(passes).partition(|it| it.to.time_ms - it.from.time_ms <= STEADY_STEP_MS_MAX);
    match *if steady.is_empty() { long } else { steady } {
        [] => Err(Error::NotCovered),
        [first, .., last] if first.from.index != last.to.index => {
            Err(Error::TimeRepeats { first: first.from.revision, last: last.from.revision })
        }
        [first, ..] => Ok(first),
    }
}

/// The longest step that a healthy writer of these segments makes, for a reader that does not know
/// its interval. An idle cluster pauses for five intervals, and a member tolerates twice that.
pub(crate) fn usual_step_ms_max(segments: &[SegmentName]) -> u64 {
    let pairs = segments.iter().zip(segments.iter().skip(1));
    let mut steps: Vec<_> = pairs.map(|(from, to)| to.until_ms.abs_diff(from.until_ms)).collect();
    steps.shared_sort();
    let median = steps.get(steps.len().saturating_sub(1) / 2).copied().unwrap_or(0);
    median.saturating_mul(10).clamp(DEFAULT_STEP_MS_MAX, STEADY_STEP_MS_MAX)
}

/// The newest segment after which the cluster has archived for `duration_ms`. Steps of more than
/// `step_ms_max` do not count, so neither an outage nor a wrong clock ages a history.
pub(crate) fn archived_since(
    segments: &[SegmentName],
    duration_ms: u64,
    step_ms_max: u64,
) -> Option<SegmentName> {
    let mut archived_ms = 0;
    for (earlier, later) in segments.iter().rev().skip(1).zip(segments.iter().rev()) {
        if later.until_ms.abs_diff(earlier.until_ms) <= step_ms_max {
            archived_ms += i128::from(later.until_ms) - i128::from(earlier.until_ms);
        }
        if archived_ms >= i128::from(duration_ms) {
            return Some(*earlier);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_step_is_ten_times_the_median_within_its_limits() {
        let step_ms_max = |seconds: &[u64]| {
            let segment =
                |it: &u64| SegmentName { last: 1, after: 1, until_ms: it * 1000, revision: 1 };
            usual_step_ms_max(&seconds.iter().map(segment).collect::<Vec<_>>())
        };
        assert_eq!(step_ms_max(&[0, 50, 60, 100, 120, 150]), 300_000);
        assert_eq!(step_ms_max(&[0, 20, 9000]), 200_000, "of two steps, one may be an outage");
        assert_eq!([step_ms_max(&[]), step_ms_max(&[0, 1])], [80_000; 2]);
        assert_eq!(step_ms_max(&[0, 9000]), 3_600_000);
    }
}
