//! One seed decides everything that is drawn: `splitmix64` (Steele, Lea, Flood, "Fast Splittable Pseudorandom Number Generators",
//! 2014).

use std::time::Duration;

use quorate_random::SplitMix64;

/// A source of numbers.
#[derive(Clone, Debug)]
pub struct Dice(SplitMix64);

impl Dice {
    /// The one that `seed` gives.
    pub fn new(seed: u64) -> Self {
        Self(SplitMix64::new(seed))
    }

    /// Another one, which draws on its own.
    pub fn split(&mut self) -> Self {
        Self::new(self.0.draw())
    }

    /// A number below `limit`, which is not 0.
    pub fn below(&mut self, limit: u64) -> u64 {
        self.0.draw() % limit.max(1)
    }

    /// A place in something that has `length` of them.
    pub fn place(&mut self, length: usize) -> usize {
        usize::try_from(self.below(length as u64)).unwrap_or(0)
    }

    /// True once in `times`.
    pub fn once_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }

    /// A time from `least` up to but without `most`, both in milliseconds.
    pub fn milliseconds(&mut self, least: u64, most: u64) -> Duration {
        Duration::from_millis(least + self.below(most.saturating_sub(least)))
    }

    /// Puts a list into another order.
    pub fn shuffle<T>(&mut self, list: &mut [T]) {
        for last in (1..list.len()).rev() {
            list.swap(last, self.place(last + 1));
        }
    }
}
