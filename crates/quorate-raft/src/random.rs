//! The core's random numbers, for election timeouts (paper 5.2) and the ids of read requests.
//!
//! A member only has to choose differently from its peers. The generator is seeded by the driver,
//! so that the same seed repeats a run.

use quorate_random::SplitMix64;

/// A deterministic generator.
#[derive(Clone, Debug)]
pub(crate) struct Random(pub(crate) SplitMix64);

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self(SplitMix64::new(seed))
    }

    /// The next number.
    pub(crate) fn next(&mut self) -> u64 {
        self.0.draw()
    }

    /// A wait in `[least_ns, 2 * least_ns)` (Raft paper 5.2: randomised, so that split votes are
    /// rare).
    pub(crate) fn timeout(&mut self, least_ns: u64) -> u64 {
        least_ns.saturating_add(self.next() % least_ns.max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_lie_in_one_to_two_and_reach_both_ends() {
        let mut random = Random::new(7);
        let waits: Vec<u64> = (0..10_000).map(|_| random.timeout(1000)).collect();
        assert!(waits.iter().all(|wait| (1000..2000).contains(wait)));
        assert!(waits.iter().any(|wait| *wait < 1010) && waits.iter().any(|wait| *wait > 1990));
    }
}
