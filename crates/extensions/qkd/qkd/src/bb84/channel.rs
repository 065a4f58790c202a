//! The photons' way from Alice to Bob's two detectors, and sifting.

use crate::bb84::{Bb84SettingError, chance::Chance};

/// The model of a photon's passage through the channel.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct OpticalChannel {
    /// Loss of fibre and detectors together, in decibels: 0 to 80.
    pub loss_db: f64,
    /// The probability that a detector fires without a photon, for each pulse.
    pub dark_count: f64,
    /// The probability that a photon reaches the wrong detector.
    pub misalignment: f64,
    /// The share of photons that Eve measures in a random basis and sends again.
    pub intercepted: f64,
}

/// A bit, encoded in one of two bases.
#[derive(Clone, Copy)]
struct Photon {
    basis: bool,
    bit: bool,
}

impl Photon {
    /// In the other basis the result is random, and the first bit is lost.
    fn measure(self, basis: bool, chance: &mut Chance) -> Self {
        if basis == self.basis { self } else { Self { basis, bit: chance.coin() } }
    }
}

impl OpticalChannel {
    pub(crate) fn check(&self) -> Result<(), Bb84SettingError> {
        let ranges = [
            (self.loss_db, 80.0, "the loss is 0 to 80 dB"),
            (self.dark_count, 0.5, "the probability of a dark count is 0 to 0.5"),
            (self.misalignment, 0.5, "the misalignment is 0 to 0.5"),
            (self.intercepted, 1.0, "the intercepted share is 0 to 1"),
        ];
        let wrong = ranges.into_iter().find(|(value, most, _)| !(0.0..=*most).contains(value));
        wrong.map_or(Ok(()), |(.., why)| Err(Bb84SettingError(why)))
    }

    /// The pulses that it took, and Alice's and Bob's bit of each detection in equal bases. Pulses
    /// without a detection are only counted, so a high loss costs no time.
    pub(crate) fn transmit(&self, bits: usize, chance: &mut Chance) -> (u64, Vec<(bool, bool)>) {
        let arrives = 10_f64.powf(-self.loss_db / 10.0);
        let clicks = 1.0 - (1.0 - arrives) * (1.0 - self.dark_count).powi(2);
        let mut pulses = 0;
        let mut sifted = Vec::with_capacity(bits);
        while sifted.len() < bits {
            pulses += chance.trials(clicks);
            let sent = Photon { basis: chance.coin(), bit: chance.coin() };
            let mut photon = sent;
            let basis = chance.coin();
            if chance.occurs(self.intercepted) {
                photon = photon.measure(chance.coin(), chance);
            }
            // A click without the photon, or one of both detectors, gives a random bit.
            let is_noise = !chance.occurs(arrives / clicks) || chance.occurs(self.dark_count);
            let bit = if is_noise {
                chance.coin()
            } else {
                photon.measure(basis, chance).bit ^ chance.occurs(self.misalignment)
            };
            if basis == sent.basis {
                sifted.push((sent.bit, bit));
            }
        }
        (pulses, sifted)
    }
}
