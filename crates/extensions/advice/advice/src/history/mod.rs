//! A member's time series: means at three resolutions, each in a ring of its own.

mod file;
mod sample;

use std::collections::VecDeque;

pub use quorate_duties::LatencyBuckets;
pub use sample::{Series, SeriesSample};

/// The most steps that one query returns: the longest ring.
const STEPS_MAX: u64 = 10_080;

/// The length of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resolution {
    /// Kept for two hours.
    Seconds5,
    /// Kept for a week.
    Minute,
    /// Kept for ten weeks.
    Minutes10,
}

impl Resolution {
    /// From the finest to the coarsest.
    pub const ALL: [Self; 3] = [Self::Seconds5, Self::Minute, Self::Minutes10];

    /// The length of a step.
    pub const fn millis(self) -> u64 {
        match self {
            Self::Seconds5 => 5_000,
            Self::Minute => 60_000,
            Self::Minutes10 => 600_000,
        }
    }

    /// The number of steps that are kept.
    pub const fn steps(self) -> u64 {
        match self {
            Self::Seconds5 => 1_440,
            Self::Minute | Self::Minutes10 => STEPS_MAX,
        }
    }
}

/// The means of one resolution.
#[derive(Clone, Debug, Default)]
struct Ring {
    /// Finished steps by their number since 1970, ascending.
    rows: VecDeque<(u64, SeriesSample)>,
    /// The step that is being filled, with the sum and the count of each series.
    open: Option<(u64, [(f64, u32); Series::COUNT])>,
}

impl Ring {
    /// Returns the step that this sample finishes, if any.
    fn add(&mut self, step: u64, kept: u64, sample: &SeriesSample) -> Option<(u64, SeriesSample)> {
        let finished = self.open.take_if(|(open, _)| *open != step).map(|(number, sums)| {
            (number, SeriesSample(sums.map(|(sum, count)| (sum / f64::from(count)) as f32)))
        });
        if let Some(row) = finished {
            // Rows from the future were written under a clock that has been set back since.
            while self.rows.back().is_some_and(|(last, _)| *last >= row.0) {
                self.rows.pop_back();
            }
            while self.rows.front().is_some_and(|(first, _)| first + kept <= row.0) {
                self.rows.pop_front();
            }
            self.rows.push_back(row);
        }
        let (_, sums) = self.open.get_or_insert((step, [(0.0, 0); Series::COUNT]));
        for ((sum, count), value) in sums.iter_mut().zip(sample.0) {
            if value.is_finite() {
                *sum += f64::from(value);
                *count += 1;
            }
        }
        finished
    }
}

/// Ten weeks of one member's samples, in under 3 MB.
#[derive(Clone, Debug, Default)]
pub struct SeriesHistory {
    fine: Ring,
    medium: Ring,
    coarse: Ring,
}

impl SeriesHistory {
    fn ring(&self, resolution: Resolution) -> &Ring {
        match resolution {
            Resolution::Seconds5 => &self.fine,
            Resolution::Minute => &self.medium,
            Resolution::Minutes10 => &self.coarse,
        }
    }

    fn ring_mut(&mut self, resolution: Resolution) -> &mut Ring {
        match resolution {
            Resolution::Seconds5 => &mut self.fine,
            Resolution::Minute => &mut self.medium,
            Resolution::Minutes10 => &mut self.coarse,
        }
    }

    /// Adds a sample. Returns the writes for the history file: offsets with their bytes.
    pub fn record(&mut self, now_ms: u64, sample: &SeriesSample) -> Vec<(u64, Vec<u8>)> {
        let add = |resolution: Resolution| {
            let step = now_ms / resolution.millis();
            let (step, mean) = self.ring_mut(resolution).add(step, resolution.steps(), sample)?;
            Some(file::encode_row(resolution, step, &mean))
        };
        Resolution::ALL.into_iter().filter_map(add).collect()
    }

    /// The finished steps that begin from `from_ms` on, with their beginnings.
    pub fn rows(
        &self,
        resolution: Resolution,
        from_ms: u64,
    ) -> impl Iterator<Item = (u64, &SeriesSample)> {
        let rows = &self.ring(resolution).rows;
        let millis = resolution.millis();
        let first = rows.partition_point(|(step, _)| step * millis < from_ms);
        rows.range(first..).map(move |(step, sample)| (step * millis, sample))
    }

    /// One mean for each step from that of `from_ms` to before that of `to_ms`; NaN for a gap. A
    /// span that is longer than any ring loses its beginning.
    pub fn series(
        &self,
        series: Series,
        resolution: Resolution,
        from_ms: u64,
        to_ms: u64,
    ) -> Vec<f64> {
        let millis = resolution.millis();
        let end = to_ms / millis;
        let first = (from_ms / millis).max(end.saturating_sub(STEPS_MAX));
        let mut values = vec![f64::NAN; end.saturating_sub(first) as usize];
        for (at_ms, sample) in self.rows(resolution, first * millis) {
            let Some(value) = values.get_mut((at_ms / millis - first) as usize) else { break };
            *value = sample.get(series);
        }
        values
    }

    /// When the oldest finished step began.
    pub fn oldest_ms(&self, resolution: Resolution) -> Option<u64> {
        self.rows(resolution, 0).next().map(|(at_ms, _)| at_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_hold_means_and_gaps_stay_gaps() {
        let mut history = SeriesHistory::default();
        for (second, writes) in [(0, 2.0), (1, f64::NAN), (2, 4.0), (10, 8.0), (15, 1.0)] {
            history.record(second * 1000, &SeriesSample::default().with(Series::Writes, writes));
        }
        let values = history.series(Series::Writes, Resolution::Seconds5, 0, 20_000);
        assert_eq!(format!("{values:?}"), "[3.0, NaN, 8.0, NaN]");
    }

    #[test]
    fn history_keeps_ten_weeks_and_no_more() {
        let mut history = SeriesHistory::default();
        let week = 7 * 86_400_000;
        for now_ms in (0..=11 * week).step_by(600_000) {
            history.record(now_ms, &SeriesSample::default());
        }
        assert_eq!(history.oldest_ms(Resolution::Minutes10), Some(week));
        let all = history.series(Series::Reads, Resolution::Minute, 0, u64::MAX);
        assert_eq!(all.len() as u64, STEPS_MAX);
    }
}
