//! The generator xoshiro256++.

use crate::mix;

/// A stream of numbers that its seed determines. Ranges are mapped by a widening multiplication.
///
/// Source: Blackman and Vigna, "Scrambled linear pseudorandom number generators", 2021.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Xoshiro256 {
    state: [u64; 4],
}

impl Xoshiro256 {
    /// The stream of a seed.
    #[inline]
    pub fn new(seed: u64) -> Self {
        let first = mix(seed);
        let second = mix(first);
        let third = mix(second);
        Self { state: [first, second, third, mix(third)] }
    }

    /// The stream `label` of a seed. Drawing from one stream does not affect the others.
    #[must_use]
    #[inline]
    pub fn fork(seed: u64, label: u64) -> Self {
        Self::new(mix(seed) ^ mix(label.wrapping_mul(0x2545_f491_4f6c_dd1d)))
    }

    /// The next number.
    #[inline]
    pub fn draw(&mut self) -> u64 {
        let [a, b, c, d] = &mut self.state;
        let drawn = a.wrapping_add(*d).rotate_left(23).wrapping_add(*a);
        let shifted = *b << 17;
        *c ^= *a;
        *d ^= *b;
        *b ^= *c;
        *a ^= *d;
        *c ^= shifted;
        *d = d.rotate_left(45);
        drawn
    }

    /// A number in `[0, bound)`; 0 for an empty range.
    #[inline]
    pub fn below(&mut self, bound: u64) -> u64 {
        let wide = u128::from(self.draw()) * u128::from(bound);
        u64::try_from(wide >> 64).unwrap_or(0)
    }

    /// A number in `[least, most]`.
    #[inline]
    pub fn within(&mut self, least: u64, most: u64) -> u64 {
        least + self.below(most.saturating_sub(least).saturating_add(1))
    }

    /// True in `per_million` of a million cases.
    #[inline]
    pub fn chance(&mut self, per_million: u32) -> bool {
        per_million > 0 && self.below(1_000_000) < u64::from(per_million)
    }

    /// A position in a list of this length; 0 if it is empty.
    #[inline]
    pub fn position(&mut self, length: usize) -> usize {
        usize::try_from(self.below(length as u64)).unwrap_or(0)
    }

    /// One element of a slice, unless it is empty.
    #[inline]
    pub fn pick<'a, T>(&mut self, of: &'a [T]) -> Option<&'a T> {
        of.get(self.position(of.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_sequence() {
        let mut rng = Xoshiro256 { state: [1, 2, 3, 4] };
        assert_eq!(rng.draw(), 41_943_041);
        assert_eq!(rng.draw(), 58_720_359);
        assert_eq!(rng.draw(), 3_588_806_011_781_223);
    }

    #[test]
    fn every_value_of_a_range_is_drawn_and_no_other() {
        let mut rng = Xoshiro256::new(7);
        let mut seen = [0_u32; 6];
        for _ in 0..6_000 {
            seen[rng.position(6)] += 1;
        }
        assert!(seen.iter().all(|count| (850..1150).contains(count)), "{seen:?}");
    }

    #[test]
    fn streams_of_one_seed_differ() {
        assert_ne!(Xoshiro256::fork(1, 0).draw(), Xoshiro256::fork(1, 1).draw());
        assert_ne!(Xoshiro256::fork(1, 0).draw(), Xoshiro256::fork(2, 0).draw());
        assert_eq!(Xoshiro256::fork(1, 5), Xoshiro256::fork(1, 5));
    }
}
