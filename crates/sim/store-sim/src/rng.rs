//! Seeded choices.

use quorate_random::SplitMix64;

/// The source of a run's choices.
#[derive(Clone, Debug)]
pub struct StoreRng(SplitMix64);

impl StoreRng {
    /// The choices of `seed`.
    pub fn new(seed: u64) -> Self {
        Self(SplitMix64::new(quorate_random::mix(seed)))
    }

    /// Any number.
    pub fn draw(&mut self) -> u64 {
        self.0.draw()
    }

    /// A number from `low` to `high`, both included.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.draw() % (high.saturating_sub(low) + 1)
    }

    /// A number below `count`, or 0.
    pub fn index(&mut self, count: usize) -> usize {
        usize::try_from(self.draw() % (count as u64).max(1)).unwrap_or_default()
    }

    /// True once in `count` calls on average, and never for 0.
    pub fn one_in(&mut self, count: u64) -> bool {
        count > 0 && self.draw().is_multiple_of(count)
    }

    /// One of `items`, unless there are none.
    pub fn pick<T>(&mut self, items: impl IntoIterator<Item = T>) -> Option<T> {
        let mut items: Vec<T> = items.into_iter().collect();
        let at = self.index(items.len());
        (at < items.len()).then(|| items.swap_remove(at))
    }

    /// One of a fixed list.
    pub fn one_of<T: Copy + Default, const N: usize>(&mut self, items: [T; N]) -> T {
        items.get(self.index(N)).copied().unwrap_or_default()
    }

    /// One of `items`, each as likely as its weight. `None` if all weights are 0.
    pub fn weighted<T: Copy>(&mut self, items: &[(T, u64)]) -> Option<T> {
        let total: u64 = items.iter().map(|(_, weight)| weight).sum();
        let mut left = self.draw().checked_rem(total)?;
        items.iter().find_map(|(item, weight)| {
            let is_chosen = left < *weight;
            left = left.saturating_sub(*weight);
            is_chosen.then_some(*item)
        })
    }
}
