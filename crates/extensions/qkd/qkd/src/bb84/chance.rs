//! Seeded draws.

use quorate_random::SplitMix64;

#[derive(Debug)]
pub(crate) struct Chance(SplitMix64);

impl Chance {
    pub(crate) fn new(seed: u64) -> Self {
        Self(SplitMix64::new(seed))
    }

    pub(crate) fn word(&mut self) -> u64 {
        self.0.draw()
    }

    pub(crate) fn coin(&mut self) -> bool {
        self.word() & 1 == 1
    }

    pub(crate) fn occurs(&mut self, probability: f64) -> bool {
        self.unit() <= probability
    }

    /// The trials up to and including the first success.
    pub(crate) fn trials(&mut self, probability: f64) -> u64 {
        1 + (self.unit().ln() / (-probability).ln_1p()) as u64
    }

    pub(crate) fn shuffle(&mut self, items: &mut [u32]) {
        for last in 1..items.len() {
            items.swap(last, ((u128::from(self.word()) * (last as u128 + 1)) >> 64) as usize);
        }
    }

    /// Above 0, and at most 1.
    fn unit(&mut self) -> f64 {
        ((self.word() >> 11) + 1) as f64 / (1_u64 << 53) as f64
    }
}
