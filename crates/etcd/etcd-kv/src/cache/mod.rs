//! The newest version of recently used keys, shared by a store's writer and its readers, so that
//! neither has to search the engine for them.
//!
//! Invariants:
//! - The writer records each change before any reader can see its revision. So an entry is the
//!   newest change of its key, and holds for every reader from that change's revision on.
//! - A key without an entry has not changed after its shard's *forgotten* revision. So a reader at
//!   that revision or a later one has the key's newest change in its view, and may add it.
//!
//! The changes of a run that is not committed, or never will be, have revisions above those of all
//! readers. Whatever replaces the history, as a snapshot does, begins a new cache; earlier readers
//! keep the old one.
//!
//! Keys and values have a bound each, so that values never displace the keys that every write looks
//! up. Readers add a value at the second read of a version, and the writer only the small value of
//! a swap. So data that is not used again takes little memory. No result depends on the contents.

mod shard;
#[cfg(test)]
mod tests;

use std::{
    fmt,
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;

use self::shard::Shard;
use crate::schema::{KeyMeta, Rev};

/// The cache takes the live data's size divided by this for keys. That holds them all unless their
/// values are shorter than about 300 bytes.
const CACHED_KEYS_SHARE: u64 = 2;
/// It takes the live data's size divided by this for values.
const CACHED_VALUES_SHARE: u64 = 16;
/// Longer keys are not cached.
const KEY_BYTES_MAX: usize = 512;
/// Longer values are not cached: the engine shares them without a copy.
const VALUE_BYTES_MAX: usize = 16 << 10;
/// The writer caches no longer value. A node's lease in Kubernetes has half as much.
const WRITTEN_VALUE_BYTES_MAX: usize = 1 << 10;
/// Threads rarely meet at one of so many locks, and a shard grows in short steps.
const SHARDS: usize = 64;

/// What the cache knows about a key at some revision.
#[derive(Debug, PartialEq)]
pub(crate) enum Cached {
    /// Its newest change.
    Newest {
        meta: KeyMeta,
        value: Option<Bytes>,
        /// The value is missing, and should be [offered](KeyCache::offer_value).
        wants_value: bool,
    },
    /// The put that its newest change has replaced.
    Previous(Rev),
    Unknown,
}

/// The bounds of a cache or a shard, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CacheBounds {
    pub(crate) keys: usize,
    pub(crate) values: usize,
}

impl CacheBounds {
    /// The cache's share of `live_bytes` of data.
    pub(crate) fn share_of(live_bytes: u64) -> Self {
        let share = |divisor| usize::try_from(live_bytes / divisor).unwrap_or(usize::MAX);
        Self { keys: share(CACHED_KEYS_SHARE), values: share(CACHED_VALUES_SHARE) }
    }
}

pub(crate) struct KeyCache {
    shards: Box<[Mutex<Shard>]>,
    key_bytes_max: AtomicUsize,
    value_bytes_max: AtomicUsize,
}

impl KeyCache {
    /// An empty cache for a store at `revision`.
    pub(crate) fn new(revision: i64, bounds: CacheBounds) -> Self {
        let shards = (0..SHARDS).map(|_| Mutex::new(Shard::new(revision))).collect();
        Self { shards, key_bytes_max: bounds.keys.into(), value_bytes_max: bounds.values.into() }
    }

    /// Sets the bounds. A cache that is above them shrinks as keys and values come in.
    pub(crate) fn resize(&self, bounds: CacheBounds) {
        for (bound, bytes) in
            [(&self.key_bytes_max, bounds.keys), (&self.value_bytes_max, bounds.values)]
        {
            // A store would take the cache line from every reader.
            if bound.load(Relaxed) != bytes {
                bound.store(bytes, Relaxed);
            }
        }
    }

    /// The newest change of `key`, for the writer.
    pub(crate) fn newest(&self, key: &[u8]) -> Option<KeyMeta> {
        let (mut shard, hash) = self.shard(key)?;
        Some(shard.touch(key, hash)?.meta)
    }

    /// Looks up the version of `key` at `revision`, which the caller's view must have reached.
    pub(crate) fn at(&self, key: &[u8], revision: i64, reads_value: bool) -> Cached {
        let Some((mut shard, hash)) = self.shard(key) else { return Cached::Unknown };
        let Some(entry) = shard.touch(key, hash) else { return Cached::Unknown };
        if entry.meta.rev.main > revision {
            let previous = entry.previous.filter(|previous| previous.main <= revision);
            return previous.map_or(Cached::Unknown, Cached::Previous);
        }
        let value = entry.value.as_ref().filter(|_| reads_value).cloned();
        let wants_value = reads_value && value.is_none() && entry.was_read;
        entry.was_read |= reads_value;
        Cached::Newest { meta: entry.meta, value, wants_value }
    }

    /// Records the newest change of `key`, for the writer. `previous` is the put that it replaces,
    /// if that is known.
    pub(crate) fn set(&self, key: &[u8], meta: KeyMeta, previous: Option<Rev>) {
        self.replace(key, meta, previous, None);
    }

    /// The same, and offers the new `value`. Returns the value of `previous`, if it was cached.
    pub(crate) fn replace(
        &self,
        key: &[u8],
        meta: KeyMeta,
        previous: Option<Rev>,
        value: Option<&[u8]>,
    ) -> Option<Bytes> {
        let (mut shard, hash) = self.shard(key)?;
        let bounds = self.shard_bounds();
        let replaced = shard.set(key, hash, meta, previous, bounds.keys);
        if let Some(value) = value.filter(|it| it.len() <= WRITTEN_VALUE_BYTES_MAX) {
            shard.offer_value(key, hash, meta.rev, value, bounds.values);
        }
        replaced
    }

    /// Offers the last change of `key` that a reader found at `revision`.
    pub(crate) fn offer(&self, key: &[u8], meta: KeyMeta, revision: i64) {
        if let Some((mut shard, hash)) = self.shard(key) {
            shard.offer(key, hash, meta, revision, self.shard_bounds().keys);
        }
    }

    /// Offers the value of the put at `rev`. It is copied, since it may be a slice of a block.
    pub(crate) fn offer_value(&self, key: &[u8], rev: Rev, value: &[u8]) {
        if let Some((mut shard, hash)) = self.shard(key).filter(|_| value.len() <= VALUE_BYTES_MAX)
        {
            shard.offer_value(key, hash, rev, value, self.shard_bounds().values);
        }
    }

    /// Drops the entry of `key`, which has changed at `revision`.
    pub(crate) fn forget(&self, key: &[u8], revision: i64) {
        if let Some((mut shard, hash)) = self.shard(key) {
            shard.forget(key, hash, revision);
        }
    }

    /// Drops all entries, because any key may have changed at `revision`.
    pub(crate) fn forget_all(&self, revision: i64) {
        for shard in &self.shards {
            // Freed outside of the lock.
            let _old = std::mem::replace(&mut *lock(shard), Shard::new(revision));
        }
    }

    /// Drops keys and values that were not used since the last sweep, down to `kept`.
    pub(crate) fn sweep(&self, kept: CacheBounds) {
        let kept = CacheBounds { keys: kept.keys / SHARDS, values: kept.values / SHARDS };
        for shard in &self.shards {
            lock(shard).sweep(kept);
        }
    }

    /// The memory of the keys and values.
    pub(crate) fn held_bytes(&self) -> usize {
        self.shards.iter().map(lock).map(|shard| shard.bytes + shard.value_bytes).sum()
    }

    fn shard_bounds(&self) -> CacheBounds {
        let share = |bound: &AtomicUsize| bound.load(Relaxed) / SHARDS;
        CacheBounds { keys: share(&self.key_bytes_max), values: share(&self.value_bytes_max) }
    }

    /// The shard of a cacheable key, and the key's hash in it.
    fn shard(&self, key: &[u8]) -> Option<(MutexGuard<'_, Shard>, u32)> {
        let [a, b, c, d, .., nth] = (key.len() <= KEY_BYTES_MAX).then(|| hash(key))?.to_le_bytes();
        Some((lock(self.shards.get(usize::from(nth) % SHARDS)?), u32::from_le_bytes([a, b, c, d])))
    }
}

impl fmt::Debug for KeyCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyCache").field("shard", &self.shard_bounds()).finish_non_exhaustive()
    }
}

fn lock(shard: &Mutex<Shard>) -> MutexGuard<'_, Shard> {
    shard.lock().expect("nothing panics while a shard changes")
}

/// The hash is not randomized: keys that collide only evict each other.
fn hash(key: &[u8]) -> u64 {
    #[expect(clippy::cast_possible_truncation, reason = "both halves are used")]
    fn mix(state: u64, words: u128) -> u64 {
        let low = state ^ words as u64 ^ 0x2d35_8dcc_aa6c_78a5;
        let product = u128::from(low) * u128::from((words >> 64) as u64 ^ 0x9e37_79b9_7f4a_7c15);
        (product >> 64) as u64 ^ product as u64
    }
    // The last 16 bytes may overlap those before them.
    let (front, last) = match key.last_chunk::<16>() {
        Some(last) => (key.split_at(key.len() - 1).0, u128::from_le_bytes(*last)),
        None => (&[][..], key.iter().fold(0, |words, &byte| words << 8 | u128::from(byte))),
    };
    let chunks = front.as_chunks::<16>().0.iter();
    let state = chunks.fold(0, |state, chunk| mix(state, u128::from_le_bytes(*chunk)));
    mix(mix(state, last), key.len() as u128)
}
