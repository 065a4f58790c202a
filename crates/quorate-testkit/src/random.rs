//! The only source of chance.

use quorate_random::{SplitMix64, mix};

/// A stream of numbers that one seed decides. A clone gives the same numbers once more.
///
/// Source: Steele, Lea and Flood: "Fast splittable pseudorandom number generators" (`SplitMix64`), 2014.
#[derive(Clone, Debug)]
pub struct Random(SplitMix64);

impl Random {
    /// The stream of `seed` that is called `label`: drawing from one changes no other.
    pub(crate) fn fork(seed: u64, label: u64) -> Self {
        Self(SplitMix64::new(mix(seed) ^ mix(!label)))
    }

    /// The next number.
    pub fn draw(&mut self) -> u64 {
        self.0.draw()
    }

    /// A number from 0 on and less than `bound`; 0 if there is none.
    pub fn below(&mut self, bound: u64) -> u64 {
        let wide = u128::from(self.draw()) * u128::from(bound);
        u64::try_from(wide >> 64).unwrap_or(0)
    }

    /// A number from `least` to `most`, both included.
    pub fn within(&mut self, least: u64, most: u64) -> u64 {
        least + self.below(most.saturating_sub(least).saturating_add(1))
    }

    /// True in so many of a hundred cases.
    pub fn percent(&mut self, cases: u64) -> bool {
        self.below(100) < cases
    }

    /// A position in a list of this length; 0 if it is empty.
    pub(crate) fn position(&mut self, length: usize) -> usize {
        usize::try_from(self.below(length as u64)).unwrap_or(0)
    }
}
