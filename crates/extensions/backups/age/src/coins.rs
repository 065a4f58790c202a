//! The random generator that the KEMs are given.

use std::convert::Infallible;

use hpke::rand_core::{TryCryptoRng, TryRng, utils};
use rand_core::{CryptoRng, RngCore, impls};
use shake::{ExtendableOutput, Shake256, Shake256Reader, Update, XofReader};

use crate::{error::Result, kdf::random};

/// The libraries' generator must not fail, so it expands a seed that was drawn before. The seed
/// includes the external entropy source, if there is one.
pub(crate) struct Coins(Shake256Reader);

impl Coins {
    pub(crate) fn draw() -> Result<Self> {
        Ok(Self(Shake256::default().chain(random::<32>()?.as_slice()).finalize_xof()))
    }
}

// For `hpke`.
impl TryCryptoRng for Coins {}

impl TryRng for Coins {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        utils::next_word_via_fill(self)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        utils::next_word_via_fill(self)
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        self.0.read(bytes);
        Ok(())
    }
}

// For `classic-mceliece-rust`, which uses an older `rand_core`.
impl CryptoRng for Coins {}

impl RngCore for Coins {
    fn next_u32(&mut self) -> u32 {
        impls::next_u32_via_fill(self)
    }

    fn next_u64(&mut self) -> u64 {
        impls::next_u64_via_fill(self)
    }

    fn fill_bytes(&mut self, bytes: &mut [u8]) {
        self.0.read(bytes);
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), rand_core::Error> {
        self.0.read(bytes);
        Ok(())
    }
}
