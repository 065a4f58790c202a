//! One tuning run, as a switchback experiment.
//!
//! Time is cut into blocks, each with one setting or with the baseline. The first seconds of a
//! block are not counted: the setting is still spreading, and the queue of the block before is
//! draining.
//!
//! A search by successive halving names one finalist. The rest of the budget, at least a quarter,
//! confirms it on fresh pairs of blocks, since the best of many noisy trials looks better than it
//! is. A pair has one block of the finalist and one of the baseline, in random order, so a drifting
//! load favours neither. The finalist wins only if the whole 95 % interval of those pairs is a gain
//! of more than 3 %.

use crate::{LatencyBuckets, ReportTable};
use quorate_random::SplitMix64;
use quorate_sorted::SharedSort;

use super::halving::{Candidate, CandidateFate, GAIN_LEAST, Halving};
use super::plan::{TuningObjective, TuningPlan, WASHOUT_SECONDS};
use super::setting::KnobSetting;
use crate::tune::statistics::{interval, mean, quantile};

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
    latency: f64,
    p99: f64,
}

/// The fresh pairs of the search's winner.
#[derive(Debug)]
struct Confirmation {
    finalist: KnobSetting,
    /// The log cost of the present pair's first block, once it has ended.
    first: Option<f64>,
    gains: Vec<f64>,
}

/// A run. The caller puts [`setting`](Self::setting) in force and reports each
/// [`second`](Self::second).
#[derive(Debug)]
pub struct TuningExperiment {
    plan: TuningPlan,
    random: SplitMix64,
    search: Halving,
    seconds: u64,
    block_age: u64,
    block: LatencyBuckets,
    /// The setting of the present block, and its planned duration.
    setting: KnobSetting,
    block_seconds: u64,
    baseline: Vec<BaselineBlock>,
    recent: Vec<f64>,
    slow_seconds: u32,
    idle_blocks: u32,
    blocks: u64,
    cut_short: u64,
    confirmation: Option<Confirmation>,
    /// The result if there is one, and the verdict.
    outcome: Option<(Option<KnobSetting>, String)>,
}

impl TuningExperiment {
    /// A run that begins with the baseline.
    pub fn new(plan: TuningPlan, seed: u64) -> Self {
        let mut random = SplitMix64::new(seed);
        Self {
            plan,
            search: Halving::new(plan, random.draw()),
            random,
            seconds: 0,
            block_age: 0,
            block: LatencyBuckets::default(),
            setting: KnobSetting::default(),
            block_seconds: plan.block_seconds,
            baseline: Vec::new(),
            recent: Vec::new(),
            slow_seconds: 0,
            idle_blocks: 0,
            blocks: 0,
            cut_short: 0,
            confirmation: None,
            outcome: None,
        }
    }

    /// The setting of the present block.
    pub fn setting(&self) -> KnobSetting {
        self.setting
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
        self.setting = KnobSetting::default();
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
        let latency = self.plan.objective.guarded_latency(writes);
        if self.is_trial() {
            let bar = ABORT_FACTOR * self.recent.iter().copied().fold(0.0, f64::max);
            // A second without writes, after a baseline that had some in each, is a stall.
            let is_slow = latency > bar || (latency.is_nan() && !self.recent.contains(&0.0));
            self.slow_seconds = if is_slow { self.slow_seconds + 1 } else { 0 };
            if self.slow_seconds >= 2 {
                self.cut_short += 1;
                self.search.revert(self.setting);
                self.take_block();
                if let Some(confirmation) = &mut self.confirmation {
                    confirmation.gains.clear();
                    return self.conclude();
                }
                return self.begin_block();
            }
        } else if counts {
            self.recent.insert(0, latency.max(0.0));
            self.recent.truncate(RECENT_SECONDS);
        }
        if self.block_age >= self.block_seconds + self.extension_seconds() {
            self.end_block();
        } else if self.seconds >= self.plan.budget_seconds {
            self.conclude();
        }
    }

    fn is_trial(&self) -> bool {
        self.setting != KnobSetting::default()
    }

    /// A block that has at least half of the writes that it needs is measured for up to twice as
    /// long. Otherwise a setting that stalls writes would only lose its slowest blocks.
    fn extension_seconds(&self) -> u64 {
        let least = self.plan.objective.writes_least();
        let is_short = (least / 2.0..least).contains(&self.block.count());
        if is_short { self.block_seconds - WASHOUT_SECONDS } else { 0 }
    }

    fn take_block(&mut self) -> LatencyBuckets {
        (self.block_age, self.slow_seconds, self.blocks) = (0, 0, self.blocks + 1);
        std::mem::take(&mut self.block)
    }

    fn end_block(&mut self) {
        let seconds = (self.block_age - WASHOUT_SECONDS) as f64;
        let block = self.take_block();
        let objective = self.plan.objective;
        let log_cost = objective.log_cost(&block, seconds);
        if !self.is_trial() {
            self.idle_blocks = if log_cost.is_some() { 0 } else { self.idle_blocks + 1 };
            let latency = block.quantile(objective.share());
            let p99 = block.quantile(0.99);
            self.baseline.extend(log_cost.map(|_| BaselineBlock { latency, p99 }));
        }
        if self.idle_blocks >= IDLE_BLOCKS {
            return self.end(format!(
                "too few writes: {} needs {} in the last {} s of a block; run it under load, or with a longer --block",
                objective.name(),
                objective.writes_least(),
                self.plan.block_seconds - WASHOUT_SECONDS
            ));
        }
        let is_trial = self.is_trial();
        match (&mut self.confirmation, log_cost) {
            (None, None) => {}
            (None, Some(log_cost)) => self.search.record(self.setting, log_cost),
            (Some(confirmation), _) => match (confirmation.first.take(), log_cost) {
                (Some(first), Some(second)) => {
                    confirmation.gains.push(if is_trial { first - second } else { second - first });
                }
                (_, log_cost) => confirmation.first = log_cost,
            },
        }
        self.begin_block();
    }

    fn begin_block(&mut self) {
        let left = self.plan.budget_seconds.saturating_sub(self.seconds);
        if self.confirmation.is_none() && left > 0 {
            let searching = self.plan.search_seconds().saturating_sub(self.seconds);
            if let Some(setting) = self.search.next(searching) {
                self.setting = setting;
                self.block_seconds = self.plan.seconds_of(setting);
                return;
            }
            let confirm = |finalist| Confirmation { finalist, first: None, gains: Vec::new() };
            self.confirmation = self.search.winner().map(confirm);
        }
        let Some(Confirmation { finalist, first, .. }) = self.confirmation else {
            return self.conclude();
        };
        self.block_seconds = self.plan.seconds_of(finalist);
        let (blocks, is_trial) = match first {
            None => (2, self.random.one_in(2)),
            Some(_) => (1, !self.is_trial()),
        };
        self.setting = if is_trial { finalist } else { KnobSetting::default() };
        if left < blocks * self.block_seconds {
            self.conclude();
        }
    }

    fn conclude(&mut self) {
        self.setting = KnobSetting::default();
        let objective = self.plan.objective;
        let measured = self.confirmation.as_ref();
        let measured = measured.and_then(|it| Some((it.finalist, interval(&it.gains)?)));
        let Some((finalist, (gain, half))) = measured else {
            self.outcome = Some((Some(KnobSetting::default()), NO_GAIN.to_owned()));
            return;
        };
        let change = range(objective, gain, half);
        let found = format!("{finalist} changes {} by {change}", objective.name());
        self.outcome = Some(if gain - half > GAIN_LEAST {
            (Some(finalist), format!("significant gain: {found}"))
        } else {
            (Some(KnobSetting::default()), format!("{NO_GAIN}. At best, {found}"))
        });
    }

    /// The verdict, or the run's current activity.
    pub fn state(&self) -> String {
        match (&self.outcome, &self.confirmation) {
            (Some((_, verdict)), _) => verdict.clone(),
            (None, Some(confirmation)) => format!("confirming {}", confirmation.finalist),
            (None, None) if self.is_trial() => format!("trying {}", self.setting),
            (None, None) => "measuring the baseline".to_owned(),
        }
    }

    pub(super) fn record(&self) -> Vec<(String, String)> {
        let seconds = self.seconds;
        let budget = self.plan.budget_seconds;
        let latencies: Vec<f64> = self.baseline.iter().map(|block| block.latency).collect();
        let latency = format!("{:.2} ms", quantile(&latencies, 0.5) * 1e3);
        let watched = format!("baseline's p{}", self.plan.objective.share() * 100.0);
        let mut record = vec![
            ("time".to_owned(), format!("{seconds} of {budget} s")),
            (
                "blocks".to_owned(),
                format!("{}, of which {} were cut short", self.blocks, self.cut_short),
            ),
        ];
        record.extend((!self.baseline.is_empty()).then_some((watched, latency)));
        record.push(("rounds".to_owned(), self.search.round.to_string()));
        if self.search.left_out > 0 {
            let all = KnobSetting::singles().len();
            let screened = all - self.search.left_out;
            let text = format!("{screened} of {all}; the others need a longer --budget");
            record.push(("values to screen".to_owned(), text));
        }
        record
    }

    /// Each setting that was tried or ruled out, the most measured first.
    pub(super) fn table(&self) -> ReportTable {
        let objective = self.plan.objective;
        let row = |candidate: &Candidate| {
            let mut gains = self.search.gains(candidate);
            let confirmation = self.confirmation.as_ref();
            let confirmation = confirmation.filter(|it| it.finalist == candidate.setting);
            gains.extend(confirmation.iter().flat_map(|it| &it.gains));
            let few = (mean(&gains), 2.0 * self.search.noise() / (gains.len() as f64).sqrt());
            let (gain, half) = interval(&gains).unwrap_or(few);
            let change =
                if gains.is_empty() { "-".to_owned() } else { range(objective, gain, half) };
            let note = match candidate.fate {
                CandidateFate::Open if confirmation.is_some() => "finalist".to_owned(),
                CandidateFate::Open if gains.is_empty() => return None,
                CandidateFate::Open => String::new(),
                CandidateFate::Dropped(round) => format!("dropped after round {round}"),
                CandidateFate::Reverted => {
                    "reverted: latency worsened in its last block".to_owned()
                }
                CandidateFate::BeyondHarm => "not tried: nearer values did harm".to_owned(),
            };
            let cells = vec![candidate.setting.to_string(), gains.len().to_string(), change, note];
            Some((gains.len(), cells))
        };
        let mut rows: Vec<_> = self.search.candidates.iter().filter_map(row).collect();
        rows.shared_sort_by_key(|(trials, _)| std::cmp::Reverse(*trials));
        let change = format!("change of {} (95 % interval)", objective.name());
        ReportTable::new(
            "Settings",
            &["setting", "pairs", &change, "note"],
            rows.into_iter().map(|(_, cells)| cells).collect(),
        )
    }
}

fn range(objective: TuningObjective, gain: f64, half: f64) -> String {
    let half = if objective == TuningObjective::Throughput { -half } else { half };
    let [middle, least, most] = [gain, gain + half, gain - half].map(|it| objective.change(it));
    format!("{middle} ({least} to {most})")
}
