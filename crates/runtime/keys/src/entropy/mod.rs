//! An external entropy source, such as a quantum random number generator, mixed into the system's.
//!
//! ```text
//! device, file or socket -> health tests -> SHA-256 -> pool -> HKDF -+
//!                                                                    xor -> secret bytes
//! the system's generator --------------------------------------------+
//! ```
//!
//! The result is never weaker than the system's generator, and a draw never waits for the source:
//! with an empty pool it is the system's bytes. A source that fails a test is dropped for good.
//!
//! The tests find a source that is stuck or grossly biased. They cannot show that one is random,
//! let alone quantum.
//!
//! Source: NIST SP 800-90B, sections 3.1.5.1 (conditioning), 4.3 and 4.4 (health tests).

mod health;
mod pool;
mod source;
#[cfg(test)]
mod tests;

use std::{io, sync::OnceLock};

pub use crate::entropy::{
    health::{HealthFailure, MinEntropy},
    pool::{EntropyPool, EntropyStatus},
    source::EntropySource,
};

static INSTALLED: OnceLock<EntropyPool> = OnceLock::new();

/// The reason why a source is not used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// It cannot be opened or read.
    #[error("it cannot be read: {0}")]
    Io(#[from] io::Error),
    /// It has no more bytes.
    #[error("it has ended")]
    Ended,
    /// It failed a health test.
    #[error(transparent)]
    Unhealthy(#[from] HealthFailure),
}

/// Makes `pool` the one that [`fill`] and [`mix`] use. The first call of a process decides.
pub fn install(pool: EntropyPool) -> &'static EntropyPool {
    INSTALLED.get_or_init(|| pool)
}

/// The pool of this process, if it has one.
pub fn installed() -> Option<&'static EntropyPool> {
    INSTALLED.get()
}

/// Mixes the installed pool, if any, into bytes that the system's generator has made.
pub fn mix(bytes: &mut [u8]) {
    if let Some(pool) = installed() {
        pool.mix(bytes);
    }
}

/// Fills `bytes` from the system's generator and the installed pool.
///
/// # Errors
/// The system's generator fails. The pool never replaces it.
pub fn fill(bytes: &mut [u8]) -> io::Result<()> {
    aws_lc_rs::rand::fill(bytes)
        .map_err(|_| io::Error::other("the system's random number generator failed"))?;
    mix(bytes);
    Ok(())
}
