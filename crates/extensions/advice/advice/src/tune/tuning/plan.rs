//! The operator's parameters for a tuning run.

use super::setting::KnobSetting;
use crate::LatencyBuckets;
use crate::tune::knobs::CHECKPOINT_INTERVAL;

/// The seconds at the start of a block that are discarded.
pub(super) const WASHOUT_SECONDS: u64 = 3;
/// A confirmation has at least three pairs of blocks.
const CONFIRMING_BLOCKS_LEAST: u64 = 6;
/// The shortest and the longest block, in seconds.
const BLOCK_SECONDS: (u64, u64) = (5, 600);
/// A budget has at least this many blocks: two to begin, one pair to try, and three to confirm.
const BLOCKS_LEAST: u64 = 10;
/// The longest budget, in seconds.
const BUDGET_SECONDS_LONGEST: u64 = 86_400;

/// The quantity that a run optimises. All are measured on clients' writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TuningObjective {
    /// The median latency.
    P50,
    /// Its 99th percentile.
    P99,
    /// Its 99.9th percentile.
    P999,
    /// The number of writes. It can improve only while clients wait for the cluster.
    Throughput,
}

impl TuningObjective {
    /// The objectives' names.
    pub const NAMES: [&str; 4] = ["p50", "p99", "p99.9", "throughput"];
    const ALL: [Self; 4] = [Self::P50, Self::P99, Self::P999, Self::Throughput];

    pub(super) fn name(self) -> &'static str {
        Self::NAMES.get(self as usize).copied().unwrap_or_default()
    }

    /// The quantile of latency that is watched.
    pub(super) fn share(self) -> f64 {
        match self {
            Self::P50 | Self::Throughput => 0.5,
            Self::P99 => 0.99,
            Self::P999 => 0.999,
        }
    }

    /// The latency that the guard of a trial watches; NaN without writes. The throughput of waiting
    /// clients follows the mean, which can fall while the median rises.
    pub(super) fn guarded_latency(self, writes: &LatencyBuckets) -> f64 {
        if self != Self::Throughput {
            return writes.quantile(self.share().min(0.99));
        }
        let lowers = std::iter::once(0.0).chain(writes.0.iter().map(|(upper, _)| *upper));
        let sums = lowers.zip(&writes.0).map(|(lower, (upper, count))| {
            count * if upper.is_finite() { lower.midpoint(*upper) } else { lower }
        });
        sums.sum::<f64>() / writes.count()
    }

    /// The fewest writes that a block needs.
    pub(super) fn writes_least(self) -> f64 {
        (1.0 / (1.0 - self.share())).round().max(20.0)
    }

    /// The logarithm of a block's cost; `None` if it has too few writes.
    pub(super) fn log_cost(self, writes: &LatencyBuckets, seconds: f64) -> Option<f64> {
        let is_rate = self == Self::Throughput;
        let cost = if is_rate { seconds / writes.count() } else { writes.quantile(self.share()) };
        (writes.count() >= self.writes_least() && cost > 0.0).then(|| cost.ln())
    }

    /// A gain, which is a difference of log costs, as the change of the objective.
    pub(super) fn change(self, gain: f64) -> String {
        let factor = if self == Self::Throughput { gain.exp() } else { (-gain).exp() };
        format!("{:+.0} %", 100.0 * (factor - 1.0))
    }
}

/// The terms of a run.
#[derive(Clone, Copy, Debug)]
pub struct TuningPlan {
    pub(super) objective: TuningObjective,
    pub(super) budget_seconds: u64,
    pub(super) block_seconds: u64,
}

impl TuningPlan {
    /// Checks the terms.
    ///
    /// # Errors
    /// The objective is unknown, or a time is out of its range.
    pub fn new(objective: &str, budget_seconds: u64, block_seconds: u64) -> Result<Self, String> {
        let known = TuningObjective::ALL.into_iter().find(|it| it.name() == objective);
        let names = TuningObjective::NAMES.join(", ");
        let objective =
            known.ok_or(format!("{objective:?} is not an objective: expected one of {names}"))?;
        let (least, most) = BLOCK_SECONDS;
        if !(least..=most).contains(&block_seconds) {
            return Err(format!("a block takes {least} to {most} s, not {block_seconds} s"));
        }
        let least = BLOCKS_LEAST * block_seconds;
        if !(least..=BUDGET_SECONDS_LONGEST).contains(&budget_seconds) {
            return Err(format!(
                "with blocks of {block_seconds} s the budget is {least} s to 24 h, not {budget_seconds} s"
            ));
        }
        Ok(Self { objective, budget_seconds, block_seconds })
    }

    /// The duration of a block of this setting. Its measured part spans whole checkpoint intervals.
    /// Otherwise a longer interval would seem to gain by leaving its checkpoint to the next block.
    pub(super) fn seconds_of(self, setting: KnobSetting) -> u64 {
        let interval = setting.value(CHECKPOINT_INTERVAL).unwrap_or(1.0);
        WASHOUT_SECONDS + (self.block_seconds - WASHOUT_SECONDS).next_multiple_of(interval as u64)
    }

    /// The part of the budget before the confirmation.
    pub(super) fn search_seconds(self) -> u64 {
        let confirming = CONFIRMING_BLOCKS_LEAST * self.block_seconds;
        self.budget_seconds - confirming.max(self.budget_seconds / 4)
    }

    /// Whether the confirmation has room for enough blocks of this setting.
    pub(super) fn can_confirm(self, setting: KnobSetting) -> bool {
        let confirming = CONFIRMING_BLOCKS_LEAST * self.seconds_of(setting);
        self.search_seconds() + confirming <= self.budget_seconds
    }
}
