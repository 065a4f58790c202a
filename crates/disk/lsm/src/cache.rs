//! The block cache: sharded, bounded in bytes, with second-chance eviction.
//!
//! Index and filter blocks are evicted after data blocks, since every read of a file needs them,
//! but they cannot take the last eighth of the cache. A full cache admits a data block only at its
//! second miss within a while, so reads spread over much more data cause little eviction.

use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    hash::{BuildHasherDefault, Hasher},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;

use crate::{keys::mix, table::filter::place};

/// An entry's memory overhead beyond its block: the map's slot, the queue's and the allocator's
/// headers.
const ENTRY_OVERHEAD_BYTES: usize = 160;
/// A cache has one shard per this many bytes, up to 16 shards.
const SHARD_BYTES: usize = 2 << 20;
/// A shard remembers one missed block per this many of its bytes: about half as many as it holds.
const BYTES_PER_MISS: usize = 8 << 10;

/// A file's number and an offset in it.
pub(crate) type BlockId = (u64, u64);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BlockKind {
    Data,
    /// An index or a filter.
    Meta,
}

pub(crate) struct BlockCache {
    /// Their number is a power of two.
    shards: Vec<Mutex<Shard>>,
    shard_bytes: AtomicUsize,
}

#[derive(Default)]
struct Shard {
    entries: HashMap<BlockId, Entry, BuildHasherDefault<IdHasher>>,
    data: Queue,
    meta: Queue,
    /// Hashes of data blocks that were turned away, each in the place that its value chooses.
    missed: Vec<u64>,
}

#[derive(Default)]
struct Queue {
    ids: VecDeque<BlockId>,
    bytes: usize,
}

struct Entry {
    block: Bytes,
    was_used: bool,
}

#[derive(Default)]
struct IdHasher(u64);

impl Hasher for IdHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.write_u64(crate::keys::hash(bytes));
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = mix(self.0 ^ word);
    }
}

fn hash(id: BlockId) -> u64 {
    let (file, offset) = id;
    mix(file << 32 ^ offset)
}

fn cost(block: &Bytes) -> usize {
    block.len() + ENTRY_OVERHEAD_BYTES
}

impl BlockCache {
    pub(crate) fn new(bytes: usize) -> Self {
        let count = 1 << (bytes / SHARD_BYTES).clamp(1, 16).ilog2();
        let shard_bytes = bytes / count;
        let missed = || vec![0; (shard_bytes / BYTES_PER_MISS).clamp(1, 1 << 20)];
        let shard = |_| Mutex::new(Shard { missed: missed(), ..Shard::default() });
        Self { shards: (0..count).map(shard).collect(), shard_bytes: shard_bytes.into() }
    }

    /// Sets the bound. A cache that is above it shrinks as blocks come in.
    pub(crate) fn resize(&self, bytes: usize) {
        self.shard_bytes.store(bytes / self.shards.len(), Relaxed);
    }

    fn shard(&self, id: BlockId) -> MutexGuard<'_, Shard> {
        let nth = usize::from(hash(id).to_le_bytes()[3]) & (self.shards.len() - 1);
        let shard = self.shards.get(nth).expect("the mask is below the number of shards");
        shard.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn get(&self, id: BlockId) -> Option<Bytes> {
        self.peek(id, Bytes::clone)
    }

    /// Runs the short `read` under the shard's lock, which spares the reference count.
    pub(crate) fn peek<T>(&self, id: BlockId, read: impl FnOnce(&Bytes) -> T) -> Option<T> {
        let mut shard = self.shard(id);
        let entry = shard.entries.get_mut(&id)?;
        entry.was_used = true;
        Some(read(&entry.block))
    }

    /// Whether the block is here, in a shard that is about to evict indexes and filters.
    pub(crate) fn has_among_many(&self, id: BlockId) -> bool {
        let shard = self.shard(id);
        shard.meta.bytes > self.shard_bytes.load(Relaxed) / 4 * 3 && shard.entries.contains_key(&id)
    }

    /// Offers `block`. One that would displace a quarter of its shard is never kept.
    pub(crate) fn insert(&self, id: BlockId, kind: BlockKind, block: &Bytes) {
        let shard_bytes = self.shard_bytes.load(Relaxed);
        if cost(block) > shard_bytes / 4 {
            return;
        }
        let shard = &mut *self.shard(id);
        let is_full = shard.data.bytes + shard.meta.bytes + cost(block) > shard_bytes;
        if is_full && kind == BlockKind::Data {
            let nth = place(hash(id), shard.missed.len());
            let earlier = shard.missed.get_mut(nth).map(|it| std::mem::replace(it, hash(id)));
            if earlier != Some(hash(id)) {
                return;
            }
        }
        if shard.entries.contains_key(&id) {
            return;
        }
        while shard.data.bytes + shard.meta.bytes + cost(block) > shard_bytes {
            let evicts_meta =
                shard.data.ids.is_empty() || shard.meta.bytes > shard_bytes - shard_bytes / 8;
            let queue = if evicts_meta { &mut shard.meta } else { &mut shard.data };
            let Some(oldest) = queue.ids.pop_front() else { break };
            match shard.entries.remove(&oldest) {
                Some(Entry { block, was_used: true }) => {
                    shard.entries.insert(oldest, Entry { block, was_used: false });
                    queue.ids.push_back(oldest);
                }
                evicted => queue.bytes -= evicted.map_or(0, |entry| cost(&entry.block)),
            }
        }
        let queue = if kind == BlockKind::Meta { &mut shard.meta } else { &mut shard.data };
        queue.ids.push_back(id);
        queue.bytes += cost(block);
        shard.entries.insert(id, Entry { block: block.clone(), was_used: false });
    }

    /// Drops the blocks of removed files, whose indexes would otherwise outstay live data.
    pub(crate) fn forget(&self, files: &BTreeSet<u64>) {
        for shard in &self.shards {
            let Shard { entries, data, meta, .. } =
                &mut *shard.lock().unwrap_or_else(PoisonError::into_inner);
            for Queue { ids, bytes } in [data, meta] {
                ids.retain(|id| {
                    let is_gone = files.contains(&id.0);
                    if is_gone {
                        *bytes -= entries.remove(id).map_or(0, |entry| cost(&entry.block));
                    }
                    !is_gone
                });
            }
        }
    }

    pub(crate) fn held_bytes(&self) -> usize {
        let held = |shard: &Mutex<Shard>| {
            let shard = shard.lock().unwrap_or_else(PoisonError::into_inner);
            shard.data.bytes + shard.meta.bytes
        };
        self.shards.iter().map(held).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_blocks_do_not_evict_indexes() {
        let (cache, block) = (BlockCache::new(10_000), Bytes::from(vec![0; 840]));
        for offset in 0..5 {
            cache.insert((1, offset), BlockKind::Meta, &block);
        }
        for offset in 0..100 {
            cache.insert((2, offset), BlockKind::Data, &block);
            assert_eq!(cache.get((2, offset)).is_some(), offset < 5, "full from the sixth on");
            cache.insert((2, offset), BlockKind::Data, &block);
            assert!(cache.get((2, offset)).is_some());
            assert!(cache.held_bytes() <= 10_000);
        }
        assert!((0..5).all(|offset| cache.get((1, offset)).is_some()));
        cache.forget(&BTreeSet::from([1]));
        assert_eq!(cache.held_bytes(), 5_000);
    }
}
