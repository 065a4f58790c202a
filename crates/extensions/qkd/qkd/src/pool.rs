//! Keys for one peer that were fetched ahead.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use parking_lot::{Condvar, Mutex};

use crate::{
    SaeId,
    client::{KeyDelivery, QuantumKey},
    supply::KeySupply,
};

/// The keys that are held for one peer.
pub(crate) const POOLED_KEYS_MAX: usize = 4;
/// The pause after a KME has failed or a peer has declined a key. Each attempt may cost a key.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct KeyPool {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    keys: VecDeque<QuantumKey>,
    /// The last request failed, so waiting for a key is of no use.
    is_dry: bool,
    declined_at: Option<Instant>,
    is_closed: bool,
}

impl KeyPool {
    /// The oldest key. Waits for `patience` at most, and only if one is likely to come.
    pub(crate) fn take(&self, patience: Duration) -> Option<QuantumKey> {
        let mut state = self.state.lock();
        if state.declined_at.is_some_and(|at| at.elapsed() < RETRY_PAUSE) {
            return None;
        }
        self.changed.wait_while_for(&mut state, |it| it.keys.is_empty() && !it.is_dry, patience);
        // A degraded link asks with every message, which must not wake the refilling thread.
        let key = state.keys.pop_front()?;
        self.changed.notify_all();
        Some(key)
    }

    /// The peer did not take a key. If its KME has lost that one, the others are lost too.
    pub(crate) fn note_declined(&self, is_lost: bool) {
        let mut state = self.state.lock();
        state.declined_at = Some(Instant::now());
        if is_lost {
            state.keys.clear();
            self.changed.notify_all();
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.state.lock().keys.len()
    }

    pub(crate) fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_all();
    }

    /// Keeps the pool full until it is closed. One key is asked for at a time, since a KME that is
    /// short of keys refuses a larger request as a whole.
    pub(crate) fn refill(&self, kme: &dyn KeyDelivery, peer: &SaeId, failed: impl Fn()) {
        let mut supply = KeySupply::new(kme, peer);
        loop {
            let fetched = supply.next_key();
            let mut state = self.state.lock();
            let was_dry = std::mem::replace(&mut state.is_dry, fetched.is_err());
            self.changed.notify_all();
            match fetched {
                Ok(key) => state.keys.push_back(key),
                Err(error) => {
                    failed();
                    if !was_dry {
                        tracing::warn!(%peer, %error, "no quantum keys are delivered");
                    }
                    self.changed.wait_while_for(&mut state, |it| !it.is_closed, RETRY_PAUSE);
                }
            }
            self.changed
                .wait_while(&mut state, |it| it.keys.len() >= POOLED_KEYS_MAX && !it.is_closed);
            if state.is_closed {
                return;
            }
        }
    }
}
