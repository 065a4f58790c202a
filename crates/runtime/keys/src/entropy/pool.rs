//! The pool of conditioned blocks, and the thread that fills it.

use std::{collections::VecDeque, fmt, io, sync::Arc, thread, time::Duration};

use aws_lc_rs::{digest, hkdf, hmac};
use parking_lot::{Condvar, Mutex};
use zeroize::Zeroizing;

use crate::entropy::{
    EntropySource, Error, MinEntropy,
    health::{HealthTests, WINDOW_SAMPLES},
};

/// The blocks of 32 bytes that a pool holds.
pub(crate) const ENTROPY_BLOCKS_MAX: usize = 128;
/// The entropy that goes into a block: its 256 bits and 64 more, for full entropy.
const BLOCK_INPUT_BITS: u16 = 320;
/// The windows that are tested and thrown away at the start. The standard asks for two at least.
const STARTUP_WINDOWS: usize = 8;
/// With a full pool one window is still tested this often, so that a failure is noticed.
const IDLE_TEST_INTERVAL: Duration = Duration::from_secs(1);

/// Entropy of one source. Its thread ends with the source, or after the pool is dropped.
pub struct EntropyPool(Arc<Shared>);

/// A pool's state and counters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EntropyStatus {
    /// The reason why the source was dropped, if it was.
    pub dropped: Option<String>,
    /// Blocks of 32 bytes in the pool.
    pub blocks: usize,
    /// Draws that a block went into.
    pub mixed_draws: u64,
    /// Draws that found the pool empty.
    pub unmixed_draws: u64,
}

impl EntropyStatus {
    /// A warning for the operator, if any. A silent source fails no test: only its empty pool shows
    /// it.
    pub fn warning(&self) -> Option<&'static str> {
        if self.dropped.is_some() {
            return Some("its entropy source was dropped");
        }
        (self.blocks == 0).then_some("its entropy source is silent, or too slow")
    }
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    blocks: VecDeque<Zeroizing<Vec<u8>>>,
    status: EntropyStatus,
    is_closed: bool,
}

impl EntropyPool {
    /// Begins to read `source` on a thread of its own.
    ///
    /// # Errors
    /// There is no thread for it.
    pub fn start(source: EntropySource, claim: MinEntropy) -> io::Result<Self> {
        let shared = Arc::<Shared>::default();
        let pool = Self(Arc::clone(&shared));
        thread::Builder::new().name("entropy".into()).spawn(move || {
            let Err(error) = shared.gather(&source, claim) else { return };
            tracing::error!(%source, %error, "the entropy source is dropped");
            let mut state = shared.state.lock();
            if matches!(error, Error::Unhealthy(_)) {
                // It may have been failing for some time before a test noticed.
                state.blocks.clear();
            }
            state.status.dropped = Some(error.to_string());
            shared.changed.notify_all();
        })?;
        Ok(pool)
    }

    /// Adds a stream that one block determines to `bytes`, modulo 2. An empty pool leaves them.
    pub fn mix(&self, bytes: &mut [u8]) {
        let mut state = self.0.state.lock();
        let Some(block) = state.blocks.pop_front() else {
            state.status.unmixed_draws += 1;
            return;
        };
        state.status.mixed_draws += 1;
        drop(state);
        self.0.changed.notify_all();
        let key = hkdf::Salt::new(hkdf::HKDF_SHA256, b"quorate/entropy/1").extract(&block);
        for (number, part) in (0_u64..).zip(bytes.chunks_mut(32)) {
            let info = number.to_be_bytes();
            let mut mask = Zeroizing::new([0; 32]);
            if key.expand(&[&info], hmac::HMAC_SHA256).and_then(|it| it.fill(&mut *mask)).is_ok() {
                part.iter_mut().zip(mask.iter()).for_each(|(byte, mask)| *byte ^= mask);
            }
        }
    }

    /// As it is now.
    pub fn status(&self) -> EntropyStatus {
        self.wait_for(0, Duration::ZERO)
    }

    /// Waits until the pool has this many blocks or the source is dropped, for `patience` at most.
    pub fn wait_for(&self, blocks: usize, patience: Duration) -> EntropyStatus {
        let mut state = self.0.state.lock();
        let waits = |it: &mut State| it.blocks.len() < blocks && it.status.dropped.is_none();
        self.0.changed.wait_while_for(&mut state, waits, patience);
        EntropyStatus { blocks: state.blocks.len(), ..state.status.clone() }
    }
}

impl Drop for EntropyPool {
    fn drop(&mut self) {
        self.0.state.lock().is_closed = true;
        self.0.changed.notify_all();
    }
}

impl fmt::Debug for EntropyPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.status().fmt(f)
    }
}

impl Shared {
    /// No sample is used before all of its window has passed the tests.
    fn gather(&self, source: &EntropySource, claim: MinEntropy) -> Result<(), Error> {
        let mut input = source.open()?;
        let mut tests = HealthTests::new(claim);
        let mut window = Zeroizing::new([0; WINDOW_SAMPLES as usize]);
        let mut next = |window: &mut [u8]| match input.read_exact(window) {
            Ok(()) => Ok(tests.check(window)?),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(Error::Ended),
            Err(error) => Err(error.into()),
        };
        (0..STARTUP_WINDOWS).try_for_each(|_| next(&mut *window))?;
        let is_finite = source.is_finite();
        loop {
            next(&mut *window)?;
            let mut state = self.state.lock();
            let room = ENTROPY_BLOCKS_MAX - state.blocks.len();
            let parts = window.chunks_exact(claim.samples_for(BLOCK_INPUT_BITS).into()).take(room);
            let digests = parts.map(|part| digest::digest(&digest::SHA256, part));
            state.blocks.extend(digests.map(|digest| digest.as_ref().to_vec().into()));
            self.changed.notify_all();
            let is_full = |it: &mut State| it.blocks.len() >= ENTROPY_BLOCKS_MAX && !it.is_closed;
            if is_finite {
                self.changed.wait_while(&mut state, is_full);
            } else {
                self.changed.wait_while_for(&mut state, is_full, IDLE_TEST_INTERVAL);
            }
            if state.is_closed {
                return Ok(());
            }
        }
    }
}
