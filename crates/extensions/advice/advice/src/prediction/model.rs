//! Logistic regression on examples from this cluster's own past.

use quorate_random::SplitMix64;
use serde::{Deserialize, Serialize};

use super::features::Features;

/// The examples of each class that are kept: a uniform sample of all.
const EXAMPLES_MAX: usize = 512;
const EPOCHS: usize = 100;
/// Failures are rare, so the healthy class weighs this much more.
const HEALTHY_WEIGHT: f32 = 4.0;

#[derive(Debug, Default, Deserialize, Serialize)]
struct Reservoir {
    seen: u64,
    kept: Vec<Features>,
}

impl Reservoir {
    fn add(&mut self, example: Features, random: &mut SplitMix64) {
        self.seen = self.seen.saturating_add(1);
        if self.kept.len() < EXAMPLES_MAX {
            self.kept.push(example);
        } else if let Some(slot) = self.kept.get_mut((random.draw() % self.seen) as usize) {
            *slot = example;
        }
    }
}

#[derive(Debug, Default, Deserialize, Serialize)]
pub(super) struct Model {
    before_failure: Reservoir,
    healthy: Reservoir,
    /// The weights and the bias; `None` until there are examples of both classes.
    fitted: Option<(Features, f32)>,
}

impl Model {
    pub(super) fn learn(&mut self, example: Features, has_failed: bool, random: &mut SplitMix64) {
        if has_failed { &mut self.before_failure } else { &mut self.healthy }.add(example, random);
    }

    /// Gradient descent from zero, with a small penalty on large weights.
    pub(super) fn fit(&mut self) {
        if self.before_failure.kept.is_empty() || self.healthy.kept.is_empty() {
            return;
        }
        let mut weights = Features::default();
        let mut bias = 0.0;
        for _ in 0..EPOCHS {
            let mut gradient = weights.map(|weight| 0.002 * weight);
            let mut bias_gradient = 0.0;
            let classes = [(&self.before_failure, 1.0, 1.0), (&self.healthy, 0.0, HEALTHY_WEIGHT)];
            for (class, label, weight) in classes {
                for example in &class.kept {
                    let error = (score(&weights, bias, example) - label) * weight;
                    let error = error / class.kept.len() as f32;
                    gradient.iter_mut().zip(example).for_each(|(sum, it)| *sum += error * it);
                    bias_gradient += error;
                }
            }
            weights.iter_mut().zip(gradient).for_each(|(weight, slope)| *weight -= slope);
            bias -= bias_gradient;
        }
        self.fitted = Some((weights, bias));
    }

    /// From 0 to 1; an alarm from 0.5 on. It is no calibrated probability.
    pub(super) fn score(&self, features: &Features) -> Option<f32> {
        self.fitted.map(|(weights, bias)| score(&weights, bias, features))
    }

    /// Each feature's contribution to the score's log-odds.
    pub(super) fn contributions(&self, features: &Features) -> Features {
        let mut parts = self.fitted.unwrap_or_default().0;
        parts.iter_mut().zip(features).for_each(|(weight, feature)| *weight *= feature);
        parts
    }

    /// The numbers of examples that precede a failure, and of healthy examples.
    pub(super) fn examples(&self) -> (usize, usize) {
        (self.before_failure.kept.len(), self.healthy.kept.len())
    }
}

fn score(weights: &Features, bias: f32, features: &Features) -> f32 {
    let sum: f32 = weights.iter().zip(features).map(|(weight, it)| weight * it).sum();
    1.0 / (1.0 + (-sum - bias).exp())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn model_keeps_a_bounded_sample_of_its_examples() {
        let mut model = Model::default();
        let mut random = SplitMix64::new(1);
        for nth in 0..10 * EXAMPLES_MAX {
            model.learn([nth as f32; 8], false, &mut random);
        }
        assert_eq!(model.examples(), (0, EXAMPLES_MAX));
        assert!(model.healthy.kept.iter().any(|it| it[0] > 9.0 * EXAMPLES_MAX as f32));
    }
}
