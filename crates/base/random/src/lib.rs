//! Seeded random numbers for deterministic code and simulators. Not for secrets.
//!
//! New code uses [`SplitMix64`]. [`Xoshiro256`] drives the Raft simulator, and [`Xorshift64`] the
//! test clusters of the core, the node and the flight recorder.
//!
//! The sequences and their mapping to ranges must never change: flight recordings store the Raft
//! core's generator, and regression tests name seeds.

mod xorshift;
mod xoshiro;

pub use self::{xorshift::Xorshift64, xoshiro::Xoshiro256};

/// The increment of the state: 2^64 divided by the golden ratio, made odd.
const GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;

/// A stream of numbers that its seed determines. Ranges are mapped by the remainder.
///
/// Source: Steele, Lea and Flood, "Fast splittable pseudorandom number generators", 2014.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SplitMix64(u64);

impl SplitMix64 {
    /// The stream of `seed`.
    #[inline]
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// The stream of the [hash](mix) of `seed`.
    #[inline]
    pub const fn mixed(seed: u64) -> Self {
        Self(mix(seed))
    }

    /// The seed whose stream is the rest of this one.
    #[inline]
    pub const fn state(&self) -> u64 {
        self.0
    }

    /// The next number.
    #[inline]
    pub const fn draw(&mut self) -> u64 {
        let number = mix(self.0);
        self.0 = self.0.wrapping_add(GAMMA);
        number
    }

    /// A number below `bound`, or 0 if `bound` is 0.
    #[inline]
    pub fn below(&mut self, bound: u64) -> u64 {
        self.draw().checked_rem(bound).unwrap_or(0)
    }

    /// A number from `low` to `high`, both included.
    #[inline]
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high.saturating_sub(low).saturating_add(1))
    }

    /// An index into `length` items, or 0 if there are none.
    #[inline]
    pub fn index(&mut self, length: usize) -> usize {
        usize::try_from(self.below(length as u64)).unwrap_or(0)
    }

    /// True once in `count` calls on average. For 0 it is false, and draws no number.
    #[inline]
    pub fn one_in(&mut self, count: u64) -> bool {
        count > 0 && self.below(count) == 0
    }

    /// One element of a slice, unless it is empty.
    pub fn choose<'a, T>(&mut self, items: &'a [T]) -> Option<&'a T> {
        items.get(self.index(items.len()))
    }

    /// One item of an iterator, unless it is empty.
    pub fn pick<T>(&mut self, items: impl IntoIterator<Item = T>) -> Option<T> {
        let mut items: Vec<T> = items.into_iter().collect();
        let at = self.index(items.len());
        (at < items.len()).then(|| items.swap_remove(at))
    }

    /// One element of an array.
    pub fn one_of<T: Copy + Default, const N: usize>(&mut self, items: [T; N]) -> T {
        self.choose(&items).copied().unwrap_or_default()
    }

    /// One of `items`, each as likely as its weight. `None` if all weights are 0.
    pub fn weighted<T: Copy>(&mut self, items: &[(T, u64)]) -> Option<T> {
        let mut left = self.below(items.iter().map(|(_, weight)| weight).sum());
        items.iter().find_map(|(item, weight)| {
            let is_chosen = left < *weight;
            left = left.saturating_sub(*weight);
            is_chosen.then_some(*item)
        })
    }
}

/// The first number of the stream of `value`: a bijection that serves as a hash of integers.
#[inline]
pub const fn mix(value: u64) -> u64 {
    let mut mixed = value.wrapping_add(GAMMA);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_zero_gives_the_known_sequence() {
        let mut stream = SplitMix64::new(0);
        assert_eq!(stream.draw(), 0xe220_a839_7b1d_cdaf);
        assert_eq!(stream.draw(), 0x6e78_9e6a_a1b9_65f4);
    }

    #[test]
    fn ranges_are_mapped_by_the_remainder() {
        let first = mix(0);
        let stream = || SplitMix64::new(0);
        assert_eq!(stream().below(1_000), first % 1_000);
        assert_eq!(stream().between(5, 11), 5 + first % 7);
        assert_eq!(stream().one_of([0, 1, 2, 3]), first % 4);
        assert_eq!(stream().pick(0..4), Some(first % 4));
        assert_eq!(stream().weighted(&[('a', 0), ('b', 3), ('c', 0)]), Some('b'));
    }

    #[test]
    fn empty_choices_draw_one_number_and_zero_odds_none() {
        let mut stream = SplitMix64::new(1);
        let mut plain = SplitMix64::new(1);
        assert!(!stream.one_in(0));
        assert_eq!((stream.below(0), stream.pick(0..0)), (0, None));
        assert_eq!(stream.weighted(&[('a', 0)]), None);
        for _ in 0..3 {
            plain.draw();
        }
        assert_eq!(stream, plain);
    }

    #[test]
    fn stream_resumes_from_its_state() {
        let mut stream = SplitMix64::new(7);
        stream.draw();
        assert_eq!(SplitMix64::new(stream.state()).draw(), stream.draw());
    }
}
