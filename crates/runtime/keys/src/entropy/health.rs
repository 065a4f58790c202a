//! The repetition count and adaptive proportion tests of SP 800-90B 4.4, on samples of one byte.

use std::str::FromStr;

/// The samples in a window of the adaptive proportion test.
pub(crate) const WINDOW_SAMPLES: u16 = 512;
/// A source with just the claimed entropy fails a test with a probability of 2^-40: the lowest that
/// the standard recommends, since a failure is final here.
const FALSE_ALARM_EXPONENT: u8 = 40;

/// The min-entropy that a source is claimed to have: 1 to 8 bits in each byte.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct MinEntropy(f64);

impl Default for MinEntropy {
    fn default() -> Self {
        Self(4.0)
    }
}

impl FromStr for MinEntropy {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bits = text.parse().ok().filter(|bits| (1.0..=8.0).contains(bits));
        bits.map(Self).ok_or_else(|| "expected 1 to 8 bits of min-entropy per byte".to_owned())
    }
}

impl MinEntropy {
    /// The number of samples that hold `bits` of entropy.
    pub(crate) fn samples_for(self, bits: u16) -> u16 {
        (1..=bits).find(|count| f64::from(*count) * self.0 >= f64::from(bits)).unwrap_or(bits)
    }

    /// `1 + CRITBINOM(W, 2^-H, 1 - 2^-exponent)`, with the tail summed from its small end.
    pub(crate) fn proportion_cutoff(self, exponent: u8) -> u16 {
        let p = (-self.0).exp2();
        let alpha = (-f64::from(exponent)).exp2();
        let mut ln_term = f64::from(WINDOW_SAMPLES) * p.ln();
        let mut tail = 0.0;
        for count in (1..=WINDOW_SAMPLES).rev() {
            tail += ln_term.exp();
            if tail > alpha {
                return count + 1;
            }
            let ratio = f64::from(count) / f64::from(WINDOW_SAMPLES - count + 1);
            ln_term += (ratio * (1.0 - p) / p).ln();
        }
        1
    }
}

/// The test that a source has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HealthFailure {
    /// One value occurred this many times in a row.
    #[error("it is stuck: one value came {0} times in a row (repetition count test)")]
    Stuck(u16),
    /// One value occurred this many times in a window.
    #[error("it is biased: one value came {0} times in 512 (adaptive proportion test)")]
    Biased(u16),
}

#[derive(Debug)]
pub(crate) struct HealthTests {
    repetition_cutoff: u16,
    proportion_cutoff: u16,
    last: Option<u8>,
    repetitions: u16,
}

impl HealthTests {
    pub(crate) fn new(claim: MinEntropy) -> Self {
        Self {
            repetition_cutoff: 1 + claim.samples_for(FALSE_ALARM_EXPONENT.into()),
            proportion_cutoff: claim.proportion_cutoff(FALSE_ALARM_EXPONENT),
            last: None,
            repetitions: 0,
        }
    }

    /// Tests the next window. Repetitions are counted across windows.
    pub(crate) fn check(&mut self, window: &[u8]) -> Result<(), HealthFailure> {
        let mut like_first = 0;
        for sample in window {
            let repeats = self.last.replace(*sample) == Some(*sample);
            self.repetitions = if repeats { self.repetitions + 1 } else { 1 };
            if self.repetitions >= self.repetition_cutoff {
                return Err(HealthFailure::Stuck(self.repetitions));
            }
            like_first += u16::from(window.first() == Some(sample));
            if like_first >= self.proportion_cutoff {
                return Err(HealthFailure::Biased(like_first));
            }
        }
        Ok(())
    }
}
