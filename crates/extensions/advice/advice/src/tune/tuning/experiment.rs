//! One tuning run, as a switchback experiment.
//!
//! Time is cut into blocks. A pair has one block of a setting and one of the baseline, in random
//! order, so a drifting load favours neither. The first seconds of a block are not counted: the
//! setting is still spreading, and the queue of the block before is draining.
//!
//! The last quarter of the budget confirms the best setting on fresh pairs, since the best of many
//! noisy trials looks better than it is. It wins only if the 95 % interval of those pairs excludes
//! zero.

use crate::{LatencyBuckets, ReportTable};
use quorate_random::SplitMix64;

use super::bandit::{Bandit, BanditArm, BaselineFacts, GAIN_LEAST};
use super::plan::{TuningObjective, TuningPlan};
use super::setting::KnobSetting;
use crate::tune::knobs::CHECKPOINT_INTERVAL;
use crate::tune::statistics::{interval, mean, quantile};

/// The seconds at the start of a block that are discarded.
const WASHOUT_SECONDS: u64 = 3;
/// A trial is cut short after two seconds in a row that are this many times as slow as the worst
/// recent second of the baseline.
const ABORT_FACTOR: f64 = 1.5;
/// The seconds of the baseline that count as recent.
const RECENT_SECONDS: usize = 20;
/// A run ends after this many blocks of the baseline in a row with too few writes.
const IDLE_BLOCKS: u32 = 3;
const NO_GAIN: &str = "no significant gain; the configured settings stay";

/// A block of the baseline that had enough writes.
#[derive(Clone, Copy, Debug)]
struct BaselineBlock {
    log_cost: f64,
    log_load: f64,
    latency: f64,
    p99: f64,
}

/// The pair that is being measured.
#[derive(Clone, Copy, Debug)]
struct BlockPair {
    arm: usize,
    context: f64,
    block_seconds: u64,
    is_trial_now: bool,
    /// The log cost of its first block.
    first: Option<f64>,
}

/// A run. The caller puts [`setting`](Self::setting) in force and reports each
/// [`second`](Self::second).
#[derive(Debug)]
pub struct TuningExperiment {
    plan: TuningPlan,
    random: SplitMix64,
    bandit: Bandit,
    seconds: u64,
    block_age: u64,
    block: LatencyBuckets,
    /// `None`: the block measures the baseline alone.
    pair: Option<BlockPair>,
    baseline: Vec<BaselineBlock>,
    recent: Vec<f64>,
    slow_seconds: u32,
    idle_blocks: u32,
    blocks: u64,
    cut_short: u64,
    /// The arm that is being confirmed, and its fresh gains.
    finalist: Option<(usize, Vec<f64>)>,
    /// The result if there is one, and the verdict.
    outcome: Option<(Option<KnobSetting>, String)>,
}

impl TuningExperiment {
    /// A run that begins with the baseline.
    pub fn new(plan: TuningPlan, seed: u64) -> Self {
        Self {
            plan,
            random: SplitMix64::new(seed),
            bandit: Bandit::default(),
            seconds: 0,
            block_age: 0,
            block: LatencyBuckets::default(),
            pair: None,
            baseline: Vec::new(),
            recent: Vec::new(),
            slow_seconds: 0,
            idle_blocks: 0,
            blocks: 0,
            cut_short: 0,
            finalist: None,
            outcome: None,
        }
    }

    /// The setting of the present block.
    pub fn setting(&self) -> KnobSetting {
        let arm = self.pair.filter(|pair| pair.is_trial_now).map(|pair| pair.arm);
        arm.and_then(|arm| self.bandit.arms.get(arm)).map(|arm| arm.setting).unwrap_or_default()
    }

    /// The number of completed blocks.
    pub fn blocks(&self) -> u64 {
        self.blocks
    }

    /// Whether the run has ended.
    pub fn is_over(&self) -> bool {
        self.outcome.is_some()
    }

    /// The setting with a significant gain, or the configured one if there is none. `None` unless
    /// the run has come to its verdict.
    pub fn result(&self) -> Option<KnobSetting> {
        self.outcome.as_ref()?.0
    }

    /// The baseline's p99 in its slower blocks, in seconds.
    pub(super) fn baseline_p99(&self) -> f64 {
        quantile(&self.baseline.iter().map(|block| block.p99).collect::<Vec<_>>(), 0.9)
    }

    /// Ends the run without a result, unless it has ended.
    pub(super) fn end(&mut self, verdict: String) {
        self.outcome.get_or_insert((None, verdict));
        self.pair = None;
    }

    /// Takes the latencies of one second's writes.
    pub fn second(&mut self, writes: &LatencyBuckets) {
        if self.is_over() {
            return;
        }
        (self.seconds, self.block_age) = (self.seconds + 1, self.block_age + 1);
        let counts = self.block_age > WASHOUT_SECONDS;
        if counts {
            self.block.merge(writes);
        }
        let latency = writes.quantile(self.plan.objective.share().min(0.99));
        if let Some(pair) = self.pair.filter(|pair| pair.is_trial_now) {
            let bar = ABORT_FACTOR * self.recent.iter().copied().fold(0.0, f64::max);
            // A second without writes, after a baseline that had some in each, is a stall.
            let is_slow = latency > bar || (latency.is_nan() && !self.recent.contains(&0.0));
            self.slow_seconds = if is_slow { self.slow_seconds + 1 } else { 0 };
            if self.slow_seconds >= 2 {
                self.cut_short += 1;
                self.bandit.retire(pair.arm);
                self.take_block();
                return self.begin_pair();
            }
        } else if counts {
            self.recent.insert(0, latency.max(0.0));
            self.recent.truncate(RECENT_SECONDS);
        }
        if self.block_age >= self.pair.map_or(self.plan.block_seconds, |pair| pair.block_seconds) {
            self.end_block();
        }
    }

    fn take_block(&mut self) -> LatencyBuckets {
        (self.block_age, self.slow_seconds, self.blocks) = (0, 0, self.blocks + 1);
        std::mem::take(&mut self.block)
    }

    fn end_block(&mut self) {
        let seconds = (self.block_age - WASHOUT_SECONDS) as f64;
        let (block, objective) = (self.take_block(), self.plan.objective);
        let is_trial = self.pair.is_some_and(|pair| pair.is_trial_now);
        let Some(log_cost) = objective.log_cost(&block, seconds) else {
            self.idle_blocks += u32::from(!is_trial);
            self.pair = None;
            if self.idle_blocks >= IDLE_BLOCKS {
                self.end(format!(
                    "too few writes: {} needs {} in the last {} s of a block; run it under load, or with a longer --block",
                    objective.name(),
                    objective.writes_least(),
                    self.plan.block_seconds - WASHOUT_SECONDS
                ));
            } else if self.seconds >= self.plan.budget_seconds {
                self.conclude();
            }
            return;
        };
        if !is_trial {
            self.idle_blocks = 0;
            let (latency, p99) = (block.quantile(objective.share()), block.quantile(0.99));
            self.baseline.push(BaselineBlock {
                log_cost,
                log_load: (block.count() / seconds).ln(),
                latency,
                p99,
            });
        }
        match self.pair {
            None if self.baseline.len() < 2 => {}
            None => self.begin_pair(),
            Some(pair @ BlockPair { first: None, .. }) => {
                self.pair =
                    Some(BlockPair { first: Some(log_cost), is_trial_now: !is_trial, ..pair });
            }
            Some(BlockPair { arm, context, first: Some(first), .. }) => {
                let gain = if is_trial { first - log_cost } else { log_cost - first };
                self.finalist.iter_mut().for_each(|(_, gains)| gains.push(gain));
                self.bandit.reward(arm, context, gain, self.facts());
                self.begin_pair();
            }
        }
    }

    /// Two blocks of the baseline differ about as much as those of a pair without an effect.
    fn facts(&self) -> BaselineFacts {
        let pairs = self.baseline.iter().zip(self.baseline.iter().skip(1));
        let steps: Vec<f64> =
            pairs.map(|(one, next)| (one.log_cost - next.log_cost).abs()).collect();
        // Three imagined steps of 10 % steady the first estimates.
        let step = (steps.iter().sum::<f64>() + 0.3) / (steps.len() + 3) as f64;
        let latencies: Vec<f64> = self.baseline.iter().map(|block| block.latency).collect();
        BaselineFacts {
            noise: (1.25 * step).max(0.01),
            latency_ms: quantile(&latencies, 0.5) * 1e3,
        }
    }

    fn begin_pair(&mut self) {
        let facts = self.facts();
        self.bandit.open(KnobSetting::default(), 0.0, facts, |_| true);
        let loads: Vec<f64> = self.baseline.iter().map(|block| block.log_load).collect();
        let context = loads.last().map_or(0.0, |load| (load - mean(&loads)).clamp(-2.0, 2.0));
        let left = self.plan.budget_seconds.saturating_sub(self.seconds);
        let best = self.bandit.best(facts.noise);
        let confirming = (self.plan.budget_seconds / 4).max(6 * self.block_seconds(best));
        let next = self.bandit.next(context, facts.noise);
        let next = next.filter(|_| left >= confirming + 2 * self.block_seconds(next));
        if next.is_none() && self.finalist.is_none() {
            self.finalist = best.map(|arm| (arm, Vec::new()));
        }
        let arm = match &self.finalist {
            None => next,
            Some((arm, _)) => self.final_arm().map(|_| *arm),
        };
        let block_seconds = self.block_seconds(arm);
        let is_trial_now = self.random.draw().is_multiple_of(2);
        let arm = arm.filter(|_| left >= 2 * block_seconds);
        self.pair =
            arm.map(|arm| BlockPair { arm, context, block_seconds, is_trial_now, first: None });
        if self.pair.is_none() {
            self.conclude();
        }
    }

    /// The measured part of a block spans whole checkpoint intervals. Otherwise a longer interval
    /// would seem to gain by leaving its checkpoint to the next block.
    fn block_seconds(&self, arm: Option<usize>) -> u64 {
        let arm = arm.and_then(|arm| self.bandit.arms.get(arm));
        let interval = arm.and_then(|arm| arm.setting.value(CHECKPOINT_INTERVAL)).unwrap_or(1.0);
        WASHOUT_SECONDS
            + (self.plan.block_seconds - WASHOUT_SECONDS).next_multiple_of(interval as u64)
    }

    fn final_arm(&self) -> Option<&BanditArm> {
        self.bandit.arms.get(self.finalist.as_ref()?.0).filter(|arm| !arm.is_retired)
    }

    fn conclude(&mut self) {
        let objective = self.plan.objective;
        let measured = self.finalist.as_ref().and_then(|(_, gains)| interval(gains));
        let (Some(arm), Some((gain, half))) = (self.final_arm(), measured) else {
            self.outcome = Some((Some(KnobSetting::default()), NO_GAIN.to_owned()));
            return;
        };
        let found = format!(
            "{} changes {} by {}",
            arm.setting,
            objective.name(),
            range(objective, gain, half)
        );
        self.outcome = Some(if gain > half && gain > GAIN_LEAST {
            (Some(arm.setting), format!("significant gain: {found}"))
        } else {
            (Some(KnobSetting::default()), format!("{NO_GAIN}. At best, {found}"))
        });
    }

    /// The verdict, or the run's current activity.
    pub fn state(&self) -> String {
        if let Some((_, verdict)) = &self.outcome {
            return verdict.clone();
        }
        let verb = if self.finalist.is_some() { "confirming" } else { "trying" };
        match self.pair.and_then(|pair| self.bandit.arms.get(pair.arm)) {
            None => "measuring the baseline".to_owned(),
            Some(arm) => format!("{verb} {}", arm.setting),
        }
    }

    pub(super) fn record(&self) -> Vec<(String, String)> {
        let (seconds, budget) = (self.seconds, self.plan.budget_seconds);
        let latency = format!("{:.2} ms", self.facts().latency_ms);
        let watched = format!("baseline's p{}", self.plan.objective.share() * 100.0);
        let mut record = vec![
            ("time".to_owned(), format!("{seconds} of {budget} s")),
            (
                "blocks".to_owned(),
                format!("{}, of which {} were cut short", self.blocks, self.cut_short),
            ),
        ];
        record.extend((!self.baseline.is_empty()).then_some((watched, latency)));
        record
    }

    /// Each setting that was tried.
    pub(super) fn table(&self) -> ReportTable {
        let (objective, noise) = (self.plan.objective, self.facts().noise);
        let row = |arm: &BanditArm| {
            let gains: Vec<f64> = arm.pairs.iter().map(|pair| pair.1).collect();
            let few = (mean(&gains), 2.0 * noise / (gains.len() as f64).sqrt());
            let (gain, half) = interval(&gains).unwrap_or(few);
            let change =
                if gains.is_empty() { "-".to_owned() } else { range(objective, gain, half) };
            let fate = if arm.is_retired { "reverted: latency worsened" } else { "" };
            vec![arm.setting.to_string(), gains.len().to_string(), change, fate.to_owned()]
        };
        let tried = self.bandit.arms.iter().filter(|arm| arm.is_retired || !arm.pairs.is_empty());
        let change = format!("change of {} (95 % interval)", objective.name());
        ReportTable::new(
            "Settings",
            &["setting", "pairs", &change, "note"],
            tried.map(row).collect(),
        )
    }
}

fn range(objective: TuningObjective, gain: f64, half: f64) -> String {
    let half = if objective == TuningObjective::Throughput { -half } else { half };
    let [middle, least, most] = [gain, gain + half, gain - half].map(|it| objective.change(it));
    format!("{middle} ({least} to {most})")
}
