//! Chooses the next setting: `LinUCB` with the load as its context, over arms that open step by
//! step.
//!
//! An arm's reward is its gain over the baseline in one pair of blocks. Each arm has a linear model
//! of that gain in the logarithm of the load, whose prior is its parent's gain. The arm with the
//! highest upper bound is tried.
//!
//! Exploration is careful: an arm is one rung from the baseline or from an arm that did no harm
//! or can't have done any, and a value that did harm is never tried again.
//!
//! Source: Li and others, "A Contextual-Bandit Approach to Personalized News Article
//! Recommendation", WWW 2010.

use super::setting::{KnobSetting, LADDERS};
use crate::tune::knobs::{INFLIGHT_APPENDS, LOG_SYNC_INTERVAL};

/// The prior's standard deviations: of an arm's gain, and of its slope in the load.
const PRIOR: (f64, f64) = (0.25, 0.1);
/// A loss beyond this is harm: about 10 %.
const HARM: f64 = 0.1;
/// A smaller gain does not count.
pub(super) const GAIN_LEAST: f64 = 0.03;
/// No more arms are opened.
const ARMS: usize = 96;

/// A setting and its observations.
#[derive(Clone, Debug)]
pub(super) struct BanditArm {
    pub(super) setting: KnobSetting,
    /// The knob in which it differs from its parent.
    knob: &'static str,
    parent_gain: f64,
    /// The mean and the standard deviation of its gain before any pair.
    prior: (f64, f64),
    /// The context and the gain of each pair.
    pub(super) pairs: Vec<(f64, f64)>,
    pub(super) is_retired: bool,
}

impl BanditArm {
    /// The posterior mean and standard deviation of the gain in a context.
    pub(super) fn estimate(&self, context: f64, noise: f64) -> (f64, f64) {
        let weight = noise.powi(-2);
        let (mut ones, mut mixed, mut squares) = (self.prior.1.powi(-2), 0.0, PRIOR.1.powi(-2));
        let (mut sum, mut moment) = (self.prior.0 * ones, 0.0);
        for (load, gain) in &self.pairs {
            ones += weight;
            mixed += weight * load;
            squares += weight * load * load;
            sum += weight * gain;
            moment += weight * load * gain;
        }
        let determinant = ones * squares - mixed * mixed;
        let (first, second) = (squares - mixed * context, ones * context - mixed);
        let variance = (first + second * context) / determinant;
        ((first * sum + second * moment) / determinant, variance.sqrt())
    }
}

/// The measurements of the baseline's blocks.
#[derive(Clone, Copy, Debug)]
pub(super) struct BaselineFacts {
    /// The standard deviation of a pair's gain.
    pub(super) noise: f64,
    /// The watched latency.
    pub(super) latency_ms: f64,
}

/// The arms of one run.
#[derive(Clone, Debug, Default)]
pub(super) struct Bandit {
    pub(super) arms: Vec<BanditArm>,
    harmful: Vec<(&'static str, Option<f64>)>,
}

impl Bandit {
    /// Opens the arms next to `parent`, in the knobs that `wanted` accepts.
    pub(super) fn open(
        &mut self,
        parent: KnobSetting,
        gain: f64,
        facts: BaselineFacts,
        wanted: impl Fn(&str) -> bool,
    ) {
        for knob in LADDERS.iter().map(|ladder| ladder.knob).filter(|knob| wanted(knob)) {
            for setting in parent.further(knob) {
                // A sync interval can add its own length to a write, so it must be small compared
                // to the baseline's latency, or be paid for by the parent's gain.
                let delay_ms = |it: KnobSetting| it.value(LOG_SYNC_INTERVAL).unwrap_or(0.0);
                let room_ms = facts.latency_ms * (1.0 + 2.0 * HARM - (-gain).exp());
                let is_safe =
                    knob != LOG_SYNC_INTERVAL || delay_ms(setting) - delay_ms(parent) <= room_ms;
                let is_new = self.arms.iter().all(|arm| arm.setting != setting);
                if is_safe && is_new && self.arms.len() < ARMS {
                    let arm = BanditArm {
                        setting,
                        knob,
                        parent_gain: gain,
                        prior: self.prior(setting, knob, gain, facts.noise),
                        pairs: Vec::new(),
                        is_retired: false,
                    };
                    self.arms.push(arm);
                }
            }
        }
    }

    /// A step that was tried from another parent is expected to do about the same again.
    fn prior(&self, setting: KnobSetting, knob: &str, parent_gain: f64, noise: f64) -> (f64, f64) {
        let is_same =
            |arm: &&BanditArm| arm.knob == knob && arm.setting.value(knob) == setting.value(knob);
        let Some(tried) = self.arms.iter().filter(is_same).find(|arm| !arm.pairs.is_empty()) else {
            return (parent_gain, PRIOR.0);
        };
        let (gain, deviation) = tried.estimate(0.0, noise);
        (parent_gain + gain - tried.parent_gain, (deviation + GAIN_LEAST).min(PRIOR.0))
    }

    /// The open arm with the highest bound, which is `deviations` from its mean, among those with
    /// at least `pairs` pairs.
    fn highest(&self, context: f64, noise: f64, deviations: f64, pairs: usize) -> Option<usize> {
        let is_open = |arm: &BanditArm| {
            !arm.is_retired && !arm.setting.values().any(|value| self.harmful.contains(&value))
        };
        let open = self.arms.iter().enumerate().filter(|(_, arm)| is_open(arm));
        let bounds = open.filter(|(_, arm)| arm.pairs.len() >= pairs).map(|(nth, arm)| {
            let (mean, deviation) = arm.estimate(context, noise);
            (nth, mean + deviations * deviation)
        });
        bounds.rev().max_by(|one, other| one.1.total_cmp(&other.1)).map(|(nth, _)| nth)
    }

    /// The arm to try at this load.
    pub(super) fn next(&self, context: f64, noise: f64) -> Option<usize> {
        self.highest(context, noise, 1.5, 0)
    }

    /// The tried arm that is most surely good at the usual load, if it promises a gain.
    pub(super) fn best(&self, noise: f64) -> Option<usize> {
        let best = self.highest(0.0, noise, -1.0, 1)?;
        (self.arms.get(best)?.estimate(0.0, noise).0 > GAIN_LEAST).then_some(best)
    }

    /// Never tries this arm again, nor its newest value unless another arm has gained with it.
    pub(super) fn retire(&mut self, nth: usize) {
        let Some(arm) = self.arms.get_mut(nth) else { return };
        arm.is_retired = true;
        let (knob, value) = (arm.knob, arm.setting.value(arm.knob));
        let has_gained = |arm: &BanditArm| {
            let sum: f64 = arm.pairs.iter().map(|pair| pair.1).sum();
            !arm.is_retired && arm.setting.value(knob) == value && sum > HARM
        };
        if !self.arms.iter().any(has_gained) {
            self.harmful.push((knob, value));
        }
    }

    /// Records a pair, and retires the arm or opens its neighbours.
    pub(super) fn reward(&mut self, nth: usize, context: f64, gain: f64, facts: BaselineFacts) {
        let Some(arm) = self.arms.get_mut(nth) else { return };
        arm.pairs.push((context, gain));
        let (mean, deviation) = arm.estimate(0.0, facts.noise);
        let (parent, knob, step) = (arm.setting, arm.knob, mean - arm.parent_gain);
        let bar = -HARM.max(facts.noise);
        let is_twice =
            matches!(arm.pairs[..], [.., (_, before), _] if before.max(gain).max(mean) < bar);
        // Among the many pairs of a good arm, one is far off by chance.
        let is_far = gain < -HARM.max(2.5 * facts.noise) && mean < 0.0;
        // So short an interval can't have done harm, and a longer one may reach the disk's limit.
        let delay_ms = arm.setting.value(knob).filter(|_| knob == LOG_SYNC_INTERVAL);
        if delay_ms.is_some_and(|delay_ms| delay_ms <= HARM * facts.latency_ms) {
            let hoped = mean.max(arm.parent_gain);
            self.open(parent, hoped, facts, |other| other == knob);
        }
        if is_twice || is_far {
            return self.retire(nth);
        }
        // These two have no effect until they reach the disk's or the link's limit, so only a loss
        // beyond the noise ends their ladders.
        let has_plateau = knob == LOG_SYNC_INTERVAL || knob == INFLIGHT_APPENDS;
        if step > if has_plateau { -HARM / 2.0 - deviation } else { GAIN_LEAST } {
            self.open(parent, mean, facts, |other| other == knob);
        }
        if mean - 2.0 * deviation > GAIN_LEAST && self.best(facts.noise) == Some(nth) {
            self.open(parent, mean, facts, |_| true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A bandit whose first arm, the first rung of `knob`, has had these gains.
    fn after(knob: &str, noise: f64, gains: &[f64]) -> Bandit {
        let (mut bandit, facts) = (Bandit::default(), BaselineFacts { noise, latency_ms: 50.0 });
        bandit.open(KnobSetting::default(), 0.0, facts, |other| other == knob);
        for gain in gains {
            bandit.reward(0, 0.0, *gain, facts);
        }
        bandit
    }

    #[test]
    fn one_bad_pair_retires_a_new_arm_and_not_a_proven_one() {
        assert!(after(INFLIGHT_APPENDS, 0.08, &[-0.25]).arms[0].is_retired);
        let gains = [&[0.06; 20][..], &[-0.25]].concat();
        assert!(!after(INFLIGHT_APPENDS, 0.08, &gains).arms[0].is_retired);
    }

    #[test]
    fn loss_within_the_noise_does_not_end_a_ladder() {
        let rungs = |bandit: Bandit| bandit.arms.len();
        assert_eq!(
            [0.3, 0.02].map(|noise| rungs(after(INFLIGHT_APPENDS, noise, &[-0.2, -0.2]))),
            [2, 1]
        );
        assert_eq!(rungs(after(LOG_SYNC_INTERVAL, 0.02, &[-0.5])), 2, "0.5 ms of 50 are harmless");
    }
}
