//! The seeded random number generator, a run's only source of randomness.

use quorate_random::{SplitMix64, mix};

/// A stream of pseudorandom numbers determined by a seed. A clone repeats the same numbers.
///
/// Source: Steele, Lea and Flood: "Fast splittable pseudorandom number generators" (`SplitMix64`),
/// 2014.
#[derive(Clone, Debug)]
pub struct Random(SplitMix64);

impl Random {
    /// The stream of `seed` with this `label`. Drawing from one stream does not affect another.
    pub(crate) fn fork(seed: u64, label: u64) -> Self {
        Self(SplitMix64::new(mix(seed) ^ mix(!label)))
    }

    /// The next number.
    pub fn draw(&mut self) -> u64 {
        self.0.draw()
    }

    /// A number in `0..bound`; 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        let wide = u128::from(self.draw()) * u128::from(bound);
        u64::try_from(wide >> 64).unwrap_or(0)
    }

    /// A number in `least..=most`.
    pub fn within(&mut self, least: u64, most: u64) -> u64 {
        least + self.below(most.saturating_sub(least).saturating_add(1))
    }

    /// True with a probability of `cases` percent.
    pub fn percent(&mut self, cases: u64) -> bool {
        self.below(100) < cases
    }

    /// A position in a list of this length; 0 if it is empty.
    pub(crate) fn position(&mut self, length: usize) -> usize {
        usize::try_from(self.below(length as u64)).unwrap_or(0)
    }
}
