//! The generator xorshift64*.

use crate::GAMMA;

/// A stream of 53-bit numbers that its seed determines. Ranges are mapped by the remainder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Xorshift64(u64);

impl Xorshift64 {
    /// The stream of `seed`.
    pub const fn new(seed: u64) -> Self {
        Self::from_state(seed.wrapping_mul(GAMMA))
    }

    /// The stream that starts at `state`, made odd because 0 is a fixed point.
    pub const fn from_state(state: u64) -> Self {
        Self(state | 1)
    }

    /// The next number.
    #[inline]
    pub const fn draw(&mut self) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 11
    }

    /// A number below `bound`, or 0 if `bound` is 0.
    #[inline]
    pub fn below(&mut self, bound: u64) -> u64 {
        self.draw().checked_rem(bound).unwrap_or(0)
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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_zero_gives_the_known_sequence() {
        assert_eq!(Xorshift64::new(0).draw(), 5_180_492_295_206_395_165 >> 11);
    }
}
