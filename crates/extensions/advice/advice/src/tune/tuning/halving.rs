//! Chooses the next setting, by successive halving.
//!
//! The first round screens every value of every knob, since many gain nothing until they reach the
//! disk's or the link's limit. Each later round keeps the better half, and measures it for about as
//! long as the round before took. The values that clearly gained in the screening also enter the
//! second round together.
//!
//! A trial's gain is measured against the blocks of the baseline around it, so a drifting load
//! favours no candidate. The screening moves away from the defaults step by step, and leaves out a
//! value if the two before it did harm.
//!
//! Source: Karnin, Koren and Somekh, "Almost Optimal Exploration in Multi-Armed Bandits", ICML
//! 2013.

use std::collections::VecDeque;

use quorate_random::SplitMix64;
use quorate_sorted::SharedSort;

use super::plan::TuningPlan;
use super::setting::KnobSetting;
use crate::tune::statistics::{mean, trimmed_mean};

/// A loss beyond this is harm: about 10 %.
const HARM: f64 = 0.1;
/// A smaller gain does not count.
pub(super) const GAIN_LEAST: f64 = 0.03;
/// A block of the baseline follows this many trials.
const TRIALS_PER_BASELINE: usize = 4;
/// The blocks of the baseline on each side of a trial that it is compared with.
const BASELINES_AROUND: usize = 2;

/// What has become of a candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CandidateFate {
    Open,
    /// It was not among the better ones of this round.
    Dropped(u32),
    /// A trial of it was cut short.
    Reverted,
    /// The two values before it did harm.
    BeyondHarm,
}

/// A setting and its observations.
#[derive(Clone, Debug)]
pub(super) struct Candidate {
    pub(super) setting: KnobSetting,
    pub(super) fate: CandidateFate,
    /// For each trial, the number of the baseline's blocks before it, and its log cost.
    trials: Vec<(usize, f64)>,
}

impl Candidate {
    fn new(setting: KnobSetting) -> Self {
        Self { setting, fate: CandidateFate::Open, trials: Vec::new() }
    }
}

/// The search of one run. A block is named by its setting, and the baseline by the default one.
#[derive(Debug)]
pub(super) struct Halving {
    plan: TuningPlan,
    random: SplitMix64,
    pub(super) candidates: Vec<Candidate>,
    /// The values that the budget has no room for.
    pub(super) left_out: usize,
    /// From 1.
    pub(super) round: u32,
    /// The blocks that remain of this round.
    queue: VecDeque<KnobSetting>,
    /// The log cost of each block of the baseline.
    baseline: Vec<f64>,
}

impl Halving {
    /// Plans the screening. A budget that is too short for all values gets those furthest from the
    /// defaults, which show best whether a knob matters.
    pub(super) fn new(plan: TuningPlan, seed: u64) -> Self {
        let mut search = Self {
            plan,
            random: SplitMix64::new(seed),
            candidates: Vec::new(),
            left_out: 0,
            round: 1,
            queue: VecDeque::new(),
            baseline: Vec::new(),
        };
        let seconds = plan.search_seconds() - 2 * plan.block_seconds;
        let mut all = KnobSetting::singles();
        all.shared_sort_by_key(|setting| setting.steps_to_the_end());
        let mut screened = Vec::new();
        for setting in all.iter().copied().filter(|setting| plan.can_confirm(*setting)) {
            screened.push(setting);
            if search.pass_seconds(&screened) > seconds {
                screened.pop();
            }
        }
        screened.shared_sort_by_key(|setting| setting.steps());
        search.left_out = all.len() - screened.len();
        search.candidates = screened.iter().copied().map(Candidate::new).collect();
        search.plan_round(screened, seconds);
        search
    }

    /// The next block's setting, when the search has `seconds` left. `None` once it is over.
    pub(super) fn next(&mut self, seconds: u64) -> Option<KnobSetting> {
        if self.baseline.len() < BASELINES_AROUND {
            return Some(KnobSetting::default());
        }
        loop {
            let Some(setting) = self.queue.pop_front() else {
                self.halve(seconds);
                if self.queue.is_empty() {
                    return None;
                }
                continue;
            };
            if self.is_beyond_harm(setting) {
                self.set_fate(setting, CandidateFate::BeyondHarm);
            }
            let is_open = self.find(setting).is_none_or(|it| it.fate == CandidateFate::Open);
            if is_open && self.plan.seconds_of(setting) <= seconds {
                return Some(setting);
            }
        }
    }

    /// Records a block that had enough writes.
    pub(super) fn record(&mut self, setting: KnobSetting, log_cost: f64) {
        match self.candidates.iter_mut().find(|it| it.setting == setting) {
            Some(candidate) => candidate.trials.push((self.baseline.len(), log_cost)),
            None => self.baseline.push(log_cost),
        }
    }

    /// Never tries this setting again. The baseline comes next, so that the queue that the setting
    /// has left is not held against another one.
    pub(super) fn revert(&mut self, setting: KnobSetting) {
        self.set_fate(setting, CandidateFate::Reverted);
        if self.queue.front() != Some(&KnobSetting::default()) {
            self.queue.push_front(KnobSetting::default());
        }
    }

    /// The best open candidate, if it promises a gain.
    pub(super) fn winner(&self) -> Option<KnobSetting> {
        self.ranking().first().filter(|(_, gain)| *gain > GAIN_LEAST).map(|(setting, _)| *setting)
    }

    /// The gain of each of a candidate's trials.
    pub(super) fn gains(&self, candidate: &Candidate) -> Vec<f64> {
        let gain = |(before, log_cost): &(usize, f64)| {
            let end = self.baseline.len().min(before + BASELINES_AROUND);
            let around = self.baseline.get(before.saturating_sub(BASELINES_AROUND)..end);
            trimmed_mean(around.unwrap_or_default()) - log_cost
        };
        candidate.trials.iter().map(gain).collect()
    }

    /// The standard deviation of a trial's gain. Two blocks of the baseline differ about as much as
    /// a trial without an effect does from the baseline.
    pub(super) fn noise(&self) -> f64 {
        let pairs = self.baseline.iter().zip(self.baseline.iter().skip(1));
        let steps: Vec<f64> = pairs.map(|(one, next)| (one - next).abs()).collect();
        // Three imagined steps of 10 % steady the first estimates.
        let step = (steps.iter().sum::<f64>() + 0.3) / (steps.len() + 3) as f64;
        (1.25 * step).max(0.01)
    }

    /// The open candidates that were tried, with their mean gains, best first.
    fn ranking(&self) -> Vec<(KnobSetting, f64)> {
        let open = self.candidates.iter().filter(|it| it.fate == CandidateFate::Open);
        let tried = open.filter(|it| !it.trials.is_empty());
        let mut ranking: Vec<_> = tried.map(|it| (it.setting, mean(&self.gains(it)))).collect();
        ranking.shared_sort_by(|one, other| other.1.total_cmp(&one.1));
        ranking
    }

    /// Ends a round. It keeps the better half, as far as that has gained and its rounds fit in
    /// `seconds`, and plans the next round unless one candidate is left.
    fn halve(&mut self, seconds: u64) {
        let ranking = self.ranking();
        let better = ranking.iter().take(ranking.len().div_ceil(2)).filter(|(_, gain)| *gain > 0.0);
        let mut wanted: Vec<KnobSetting> = better.map(|(setting, _)| *setting).collect();
        if let Some(combined) = self.combination(&ranking).filter(|_| self.round == 1) {
            wanted.insert(1, combined);
        }
        let mut kept = Vec::new();
        for setting in wanted {
            kept.push(setting);
            if self.rounds_seconds(&kept) > seconds {
                kept.pop();
            }
        }
        for (setting, _) in ranking.iter().filter(|(setting, _)| !kept.contains(setting)) {
            self.set_fate(*setting, CandidateFate::Dropped(self.round));
        }
        if kept.len() > 1 {
            let combined = kept.iter().copied().find(|setting| self.find(*setting).is_none());
            self.candidates.extend(combined.map(Candidate::new));
            self.round += 1;
            self.plan_round(kept, seconds);
        }
    }

    /// The best value of each knob that has gained beyond the noise, if there are several.
    fn combination(&self, ranking: &[(KnobSetting, f64)]) -> Option<KnobSetting> {
        let bar = GAIN_LEAST.max(2.0 * self.noise());
        let clear = ranking.iter().filter(|(_, gain)| *gain > bar).map(|(setting, _)| *setting);
        clear.reduce(KnobSetting::or).filter(|setting| self.find(*setting).is_none())
    }

    /// Queues as many passes over `settings` as fit in this round's share of `seconds`, and at
    /// least one. Only the first pass of the screening keeps their order.
    fn plan_round(&mut self, mut settings: Vec<KnobSetting>, seconds: u64) {
        let rounds = settings.len().next_power_of_two().ilog2().max(1);
        let passes = seconds / u64::from(rounds) / self.pass_seconds(&settings).max(1);
        for pass in 0..passes.max(1) {
            if pass > 0 || self.round > 1 {
                for nth in 1..settings.len() {
                    settings.swap(nth, self.random.index(nth + 1));
                }
            }
            for trials in settings.chunks(TRIALS_PER_BASELINE) {
                self.queue.extend(trials.iter().copied().chain([KnobSetting::default()]));
            }
        }
    }

    /// The duration of one trial of each setting, with the baseline's blocks between them.
    fn pass_seconds(&self, settings: &[KnobSetting]) -> u64 {
        let trials: u64 = settings.iter().map(|setting| self.plan.seconds_of(*setting)).sum();
        trials + settings.len().div_ceil(TRIALS_PER_BASELINE) as u64 * self.plan.block_seconds
    }

    /// The least duration of all rounds, if the first of `settings` stay the better ones.
    fn rounds_seconds(&self, settings: &[KnobSetting]) -> u64 {
        if settings.len() < 2 {
            return 0;
        }
        let (better, _) = settings.split_at(settings.len().div_ceil(2));
        self.pass_seconds(settings) + self.rounds_seconds(better)
    }

    /// One bad trial may be chance, and must not hide the values beyond it.
    fn is_beyond_harm(&self, setting: KnobSetting) -> bool {
        let did_harm = |nearer: Option<KnobSetting>| {
            nearer.and_then(|nearer| self.find(nearer)).is_some_and(|it| {
                matches!(it.fate, CandidateFate::Reverted | CandidateFate::BeyondHarm)
                    || mean(&self.gains(it)) < -HARM.max(2.0 * self.noise())
            })
        };
        let is_untried = self.find(setting).is_some_and(|it| {
            it.fate == CandidateFate::Open && it.trials.is_empty() && self.round == 1
        });
        let nearer = setting.nearer();
        is_untried && did_harm(nearer) && did_harm(nearer.and_then(KnobSetting::nearer))
    }

    fn find(&self, setting: KnobSetting) -> Option<&Candidate> {
        self.candidates.iter().find(|it| it.setting == setting)
    }

    fn set_fate(&mut self, setting: KnobSetting, fate: CandidateFate) {
        if let Some(candidate) = self.candidates.iter_mut().find(|it| it.setting == setting) {
            candidate.fate = fate;
        }
    }
}
