//! `SplitMix64`: seeded random numbers for deterministic code and simulators. Not for secrets.
//!
//! The sequence must never change: flight recordings store the Raft core's generator, and
//! regression tests name seeds. Each user maps the numbers to ranges itself, for the same reason.
//!
//! Source: Steele, Lea and Flood, "Fast splittable pseudorandom number generators", 2014.

/// The state's increment per number: 2^64 divided by the golden ratio, made odd.
const GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;

/// A stream of numbers that its seed determines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SplitMix64(u64);

impl SplitMix64 {
    /// The stream of `seed`.
    #[inline]
    pub const fn new(seed: u64) -> Self {
        Self(seed)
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
    fn stream_resumes_from_its_state() {
        let mut stream = SplitMix64::new(7);
        stream.draw();
        assert_eq!(SplitMix64::new(stream.state()).draw(), stream.draw());
    }
}
