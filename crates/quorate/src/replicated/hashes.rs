//! Hashes of a group's state at the indexes where the log asked for one.

use std::{
    collections::BTreeMap,
    hash::Hasher,
    io::{self, Write},
};

use anyhow::anyhow;
use parking_lot::Mutex;
use siphasher::sip::SipHasher13;

use crate::{FrozenState, fatal::catch, snapshot::write_frozen};

/// The number of hashes kept for the member that requested them.
const STATE_HASHES_MAX: usize = 16;

/// The progress of the hash at one index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StateHash {
    /// The index is not applied yet, or was passed without a hash.
    Missing,
    Running,
    Done(u64),
}

/// The newest hashes of one group.
#[derive(Debug, Default)]
pub(crate) struct Hashes(Mutex<BTreeMap<u64, StateHash>>);

impl Hashes {
    pub(crate) fn get(&self, index: u64) -> StateHash {
        self.0.lock().get(&index).copied().unwrap_or(StateHash::Missing)
    }

    /// Whether a hash of `index` may begin. One runs at a time, since each holds a frozen state.
    pub(crate) fn begin(&self, index: u64) -> bool {
        let mut all = self.0.lock();
        if all.values().any(|hash| *hash == StateHash::Running) {
            return false;
        }
        all.insert(index, StateHash::Running);
        if all.len() > STATE_HASHES_MAX {
            all.pop_first();
        }
        true
    }

    /// Ends the hash of `index`, by hashing `state` if there is one.
    pub(crate) fn end(&self, index: u64, state: Option<FrozenState>) {
        let mut hasher = Hashing(SipHasher13::new());
        let write = |state: FrozenState| match state.typed() {
            Some(typed) => catch(|| typed.write_for_hash(&mut hasher).map_err(|it| anyhow!(it))),
            None => write_frozen(state, &mut hasher),
        };
        let hash = match state.map(write) {
            Some(Ok(())) => StateHash::Done(hasher.0.finish()),
            Some(Err(error)) => {
                tracing::warn!(index, error = format!("{error:#}"), "the state cannot be hashed");
                StateHash::Missing
            }
            None => StateHash::Missing,
        };
        self.0.lock().insert(index, hash);
    }
}

struct Hashing(SipHasher13);

impl Write for Hashing {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_state_is_hashed_at_a_time_and_old_hashes_are_forgotten() {
        let hashes = Hashes::default();
        for index in 0..=STATE_HASHES_MAX as u64 {
            assert!(hashes.begin(index) && !hashes.begin(index + 1));
            hashes.end(index, Some(FrozenState::new(|to| Ok(to.write_all(b"state")?))));
        }
        assert_eq!(hashes.get(0), StateHash::Missing);
        assert!(matches!(hashes.get(1), StateHash::Done(_)) && hashes.get(1) == hashes.get(2));
    }
}
