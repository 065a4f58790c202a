//! A simulation of BB84 quantum key distribution, from photons to a shared key.
//!
//! | Step | Where |
//! |---|---|
//! | photons, loss, dark counts, misalignment, an eavesdropper; sifting | `channel` |
//! | estimating the error rate from a sample | [`Bb84Link::reconcile`] |
//! | correcting errors | `cascade` |
//! | verification and privacy amplification | `toeplitz` |
//! | how much of a key is secret | `rate` |
//!
//! **It distributes nothing.** Alice and Bob live in one process, and their keys follow from a seed
//! of 64 bits. The source emits single photons, the classical channel is taken as authenticated,
//! and the eavesdropper only intercepts and resends.
//!
//! Source: Fung, Ma and Chau, "Practical issues in quantum-key-distribution postprocessing", 2010.

#![allow(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "counts are far below 2^53, and rates are rounded to them on purpose"
)]

mod cascade;
mod chance;
mod channel;
mod rate;
#[cfg(test)]
mod tests;
mod toeplitz;

use chance::Chance;
pub use channel::OpticalChannel;
pub use rate::{binary_entropy, error_rate_of_zero_key};

/// The sifted bits of one run.
pub const SIFTED_BITS_MAX: usize = 1 << 22;
const SIFTED_BITS_MIN: usize = 1 << 10;
/// The share of sifted bits that is disclosed to estimate the error rate.
const SAMPLED_SHARE: f64 = 1.0 / 16.0;
/// Above this error rate no key can be had, even with perfect error correction.
const ABORT_ERROR_RATE: f64 = 0.11;
const VERIFICATION_BITS: usize = 64;

/// A setting that is out of range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Bb84SettingError(&'static str);

/// The reason why a run yields no key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Bb84Abort {
    /// The sample has too many errors.
    #[error("the error rate is above 11 %")]
    ErrorRate,
    /// Errors were left after Cascade.
    #[error("the corrected keys differ")]
    Verification,
    /// The eavesdropper may know all that is left.
    #[error("no secret bits are left")]
    NothingSecret,
}

/// Alice and Bob, and the channel between them.
#[derive(Debug)]
pub struct Bb84Link {
    channel: OpticalChannel,
    sifted_bits: usize,
    chance: Chance,
}

/// One run, up to privacy amplification.
#[derive(Debug)]
pub struct Bb84Run {
    /// The number of photons sent.
    pub pulses: u64,
    /// The error rate in the disclosed sample.
    pub sampled_error_rate: f64,
    /// The corrected keys, or why there are none.
    pub outcome: Result<ReconciledKeys, Bb84Abort>,
}

/// Alice's and Bob's bits, after verification.
#[derive(Debug)]
pub struct ReconciledKeys {
    /// The share of bits that Cascade has corrected.
    pub error_rate: f64,
    /// The parities that it disclosed, as a multiple of the Shannon limit.
    pub efficiency: f64,
    /// The number of bits left after privacy amplification, which may be 0.
    pub secret_bits: usize,
    sides: [Vec<bool>; 2],
}

impl Bb84Link {
    /// A link whose runs each collect `sifted_bits`.
    pub fn new(
        channel: OpticalChannel,
        sifted_bits: usize,
        seed: u64,
    ) -> Result<Self, Bb84SettingError> {
        channel.check()?;
        if !(SIFTED_BITS_MIN..=SIFTED_BITS_MAX).contains(&sifted_bits) {
            return Err(Bb84SettingError("a run has 1024 to 4194304 sifted bits"));
        }
        Ok(Self { channel, sifted_bits, chance: Chance::new(seed) })
    }

    /// Sends photons, sifts, estimates, corrects and verifies.
    pub fn reconcile(&mut self) -> Bb84Run {
        let (pulses, sifted) = self.channel.transmit(self.sifted_bits, &mut self.chance);
        let (sample, kept): (Vec<_>, Vec<_>) =
            sifted.into_iter().partition(|_| self.chance.occurs(SAMPLED_SHARE));
        let errors = sample.iter().filter(|(alice, bob)| alice != bob).count();
        let sampled_error_rate = errors as f64 / sample.len().max(1) as f64;
        let outcome = if sampled_error_rate > ABORT_ERROR_RATE {
            Err(Bb84Abort::ErrorRate)
        } else {
            let (alice, bob) = kept.into_iter().unzip();
            self.correct(alice, bob, sampled_error_rate)
        };
        Bb84Run { pulses, sampled_error_rate, outcome }
    }

    /// Hashes each side's bits to its secret key: Alice's, then Bob's.
    pub fn amplify(&mut self, keys: &ReconciledKeys) -> Result<[Vec<u8>; 2], Bb84Abort> {
        if keys.secret_bits < 8 {
            return Err(Bb84Abort::NothingSecret);
        }
        Ok(toeplitz::hash_both(&keys.sides, keys.secret_bits / 8, &mut self.chance))
    }

    fn correct(
        &mut self,
        alice: Vec<bool>,
        mut bob: Vec<bool>,
        estimate: f64,
    ) -> Result<ReconciledKeys, Bb84Abort> {
        let cost = cascade::correct(&alice, &mut bob, estimate, &mut self.chance);
        let bits = alice.len();
        let sides = [alice, bob];
        let [alice, bob] = toeplitz::hash_both(&sides, VERIFICATION_BITS / 8, &mut self.chance);
        if alice != bob {
            return Err(Bb84Abort::Verification);
        }
        let error_rate = cost.corrected as f64 / bits as f64;
        Ok(ReconciledKeys {
            error_rate,
            efficiency: cost.parities as f64 / (bits as f64 * binary_entropy(error_rate)),
            secret_bits: rate::secret_bits(bits, error_rate, cost.parities + VERIFICATION_BITS),
            sides,
        })
    }
}
