//! Progress reports for long operations that read a state and no file; and the hashes, which are
//! such operations.

use quorate_etcd_kv::{
    Budget, Error, HashKv, ReadError, Reader, Store,
    transfer::{Bucket, Dump},
};
use sha2::{Digest, Sha256};

/// The budget between two reports, in steps of a [`Budget`]: about 256 KiB, or 512 changes.
const METERED_SLICE_STEPS: usize = 512;

/// A progress callback, called when a [`Stage`] begins and after each slice of its work.
pub type Meter<'a> = &'a mut dyn FnMut(Reached);

/// One pass of a long operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The state is copied, to apply a log to the copy. In bytes.
    Copy,
    /// A log is applied. In entries.
    Replay,
    /// The state is read to lay out its backup. In bytes.
    Measure,
    /// The state is read for the id of a restored cluster. In bytes.
    Fingerprint,
    /// The history is hashed. In bytes.
    Hash,
    /// The state is rewritten without its free space. In bytes.
    Defragment,
}

/// The progress of a stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reached {
    /// The stage.
    pub stage: Stage,
    /// The work done so far, in the stage's unit.
    pub done: u64,
    /// The approximate final value of `done`. Bytes are those of the keys and values that the state
    /// has in use.
    pub total: u64,
}

impl Stage {
    /// Reports the stage's start, and returns a function that reports how much of `total` is done.
    pub(crate) fn begin(self, total: u64, meter: Meter<'_>) -> impl FnMut(u64) {
        let mut tell = move |done| meter(Reached { stage: self, done, total });
        tell(0);
        tell
    }
}

/// [`Reader::hash_kv`] of the store's newest state.
///
/// # Errors
/// Those of [`Reader::hash_kv`].
pub fn hash_kv(store: &Store, revision: i64, meter: Meter<'_>) -> Result<HashKv, ReadError> {
    let mut work = store.reader().long_hash_kv(revision)?;
    let mut tell = Stage::Hash.begin(store.size()?.in_use, meter);
    loop {
        let hash = work.advance(&mut Budget::new(METERED_SLICE_STEPS))?;
        tell(work.passed_bytes());
        if let Some(hash) = hash {
            return Ok(hash);
        }
    }
}

/// A number that two states share if a backup carries the same data of both. `tell` receives the
/// bytes of the state read so far.
pub(crate) fn fingerprint(reader: &Reader, mut tell: impl FnMut(u64)) -> Result<u64, Error> {
    let mut hash = Sha256::new();
    hash.update(reader.revision().to_be_bytes());
    hash.update(reader.compact_revision().to_be_bytes());
    let mut add = |bucket: Bucket, key: &[u8], value: &[u8]| {
        for part in [bucket.name().as_bytes(), key, value] {
            hash.update((part.len() as u64).to_be_bytes());
            hash.update(part);
        }
    };
    for (key, value) in reader.protections()? {
        add(Bucket::Auth, &key, &value);
    }
    for setting in reader.returning_settings()? {
        add(Bucket::Auth, setting.name.as_bytes(), &setting.value);
    }
    let mut dump = Dump::new(reader.clone());
    let mut is_whole = false;
    while !is_whole {
        is_whole = dump.advance(&mut Budget::new(METERED_SLICE_STEPS), &mut add)?;
        tell(dump.passed_bytes());
    }
    Ok(hash.finalize().first_chunk().map_or(0, |head| u64::from_be_bytes(*head)))
}
