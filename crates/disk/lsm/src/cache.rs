//! The block cache: sharded, bounded in bytes, with second-chance eviction.
//!
//! Index and filter blocks are evicted after data blocks, since every read of a file needs them,
//! but they cannot take the last eighth of the cache. A full cache admits a data block only at its
//! second miss within a while, so reads spread over much more data cause little eviction. So
//! does a cache that may grow and has not, once it is a quarter full: blocks that are read only
//! once, as by a client's first list, then take no memory.
//!
//! Indexes of long keys can be too large for a shard. They have one of their own, which borrows up
//! to half of the cache from the others.

use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    hash::{BuildHasherDefault, Hasher},
    mem::take,
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;

use crate::{LsmConfig, cache_size::CacheSize, directory::lock, keys::mix, table::filter::place};

/// An entry's memory overhead beyond its block: the map's slot, the queue's and the allocator's
/// headers.
const ENTRY_OVERHEAD_BYTES: usize = 160;
/// A cache has one shard per this many bytes, up to 16 shards.
const SHARD_BYTES: usize = 2 << 20;
/// A shard remembers one missed block per this many of its bytes: about half as many as it holds.
const BYTES_PER_MISS: usize = 8 << 10;

/// A cache that has not grown admits every data block until this fraction of it is full.
const OPEN_SHARE: usize = 4;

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
    /// The bound. It is set under the lock of `size`.
    bytes: AtomicUsize,
    /// The first bound of a cache that may grow; 0 if its size is fixed.
    initial_bytes: usize,
    size: Mutex<CacheSize>,
    /// The shard for indexes of more than `large_from` bytes, and the bytes that it holds.
    large: Mutex<Shard>,
    large_from: usize,
    large_bytes: AtomicUsize,
}

#[derive(Default)]
struct Shard {
    entries: HashMap<BlockId, Entry, BuildHasherDefault<IdHasher>>,
    data: Queue,
    meta: Queue,
    /// Hashes of data blocks that were turned away, each in the place that its value chooses.
    missed: Vec<u64>,
    hits: u64,
    misses: u64,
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
pub(crate) struct IdHasher(u64);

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
    pub(crate) fn of(config: &LsmConfig) -> Self {
        let may_grow = config.grown_cache_bytes > config.cache_bytes;
        let initial_bytes = if may_grow { config.cache_bytes } else { 0 };
        Self { initial_bytes, ..Self::new(config.cache_bytes) }
    }

    fn new(bytes: usize) -> Self {
        let count = 1 << (bytes / SHARD_BYTES).clamp(1, 16).ilog2();
        Self {
            shards: (0..count).map(|_| Mutex::default()).collect(),
            bytes: bytes.into(),
            initial_bytes: 0,
            size: Mutex::default(),
            large: Mutex::default(),
            large_from: bytes / count / 10,
            large_bytes: AtomicUsize::new(0),
        }
    }

    /// Sets the bound for new files that hold `data_bytes`.
    pub(crate) fn files_changed(&self, data_bytes: u64, config: &LsmConfig) {
        let mut size = lock(&self.size);
        let bytes = size.files_changed(data_bytes, config);
        let has_fallen = self.bytes.swap(bytes, Relaxed) > bytes;
        drop(size);
        if has_fallen {
            self.shrink();
        }
    }

    /// Takes note of values that a list has read from files, which may raise the bound.
    pub(crate) fn list_missed(&self, bytes: usize, config: &LsmConfig) {
        let mut size = lock(&self.size);
        self.bytes.store(size.list_missed(bytes as u64, config), Relaxed);
    }

    /// Raises the bound by `bytes`, for lists that are known to repeat.
    pub(crate) fn grow(&self, bytes: usize, config: &LsmConfig) {
        let mut size = lock(&self.size);
        self.bytes.store(size.grow(bytes as u64, config), Relaxed);
    }

    fn shard_bytes(&self) -> usize {
        self.bytes.load(Relaxed).saturating_sub(self.large_bytes.load(Relaxed)) / self.shards.len()
    }

    fn shard(&self, id: BlockId) -> MutexGuard<'_, Shard> {
        let nth = usize::from(hash(id).to_le_bytes()[3]) & (self.shards.len() - 1);
        lock(self.shards.get(nth).expect("the mask is below the number of shards"))
    }

    fn all_shards(&self) -> impl Iterator<Item = MutexGuard<'_, Shard>> {
        self.shards.iter().chain([&self.large]).map(lock)
    }

    pub(crate) fn get(&self, id: BlockId) -> Option<Bytes> {
        self.peek(id, Bytes::clone)
    }

    /// As [`Self::get`], for an index or filter of `bytes`.
    pub(crate) fn get_meta(&self, id: BlockId, bytes: usize) -> Option<Bytes> {
        if bytes > self.large_from { lock(&self.large).get(id).cloned() } else { self.get(id) }
    }

    /// Runs the short `read` under the shard's lock, which spares the reference count.
    pub(crate) fn peek<T>(&self, id: BlockId, read: impl FnOnce(&Bytes) -> T) -> Option<T> {
        self.shard(id).get(id).map(read)
    }

    /// Whether the block is here, in a shard that is about to evict indexes and filters.
    pub(crate) fn has_among_many(&self, id: BlockId) -> bool {
        let shard = self.shard(id);
        shard.meta.bytes > self.shard_bytes() / 4 * 3 && shard.entries.contains_key(&id)
    }

    /// Offers `block`. Data that would displace a quarter of its shard is never kept.
    pub(crate) fn insert(&self, id: BlockId, kind: BlockKind, block: &Bytes) {
        if kind == BlockKind::Meta && block.len() > self.large_from {
            return self.insert_large(id, block);
        }
        if let Some(mut shard) = self.admitting(id, kind, block.len()) {
            shard.insert(id, kind, block, self.shard_bytes());
        }
    }

    /// Offers a data block of `bytes`, which `make` gives only if it is kept.
    pub(crate) fn insert_data(&self, id: BlockId, bytes: usize, make: impl FnOnce() -> Bytes) {
        let is_admitted = self.admitting(id, BlockKind::Data, bytes).is_some();
        if is_admitted {
            // Outside of the lock, since it may be a copy.
            let block = make();
            self.shard(id).insert(id, BlockKind::Data, &block, self.shard_bytes());
        }
    }

    /// The shard of a block of `bytes`, if it takes the block.
    fn admitting(
        &self,
        id: BlockId,
        kind: BlockKind,
        bytes: usize,
    ) -> Option<MutexGuard<'_, Shard>> {
        let shard_bytes = self.shard_bytes();
        let cost = bytes + ENTRY_OVERHEAD_BYTES;
        if cost > shard_bytes / 4 {
            return None;
        }
        let has_grown = self.bytes.load(Relaxed) > self.initial_bytes;
        let open_bytes = if has_grown { shard_bytes } else { shard_bytes / OPEN_SHARE };
        let mut shard = self.shard(id);
        let is_open = kind == BlockKind::Meta || shard.held_bytes() + cost <= open_bytes;
        (is_open || shard.misses_again(id, shard_bytes)).then_some(shard)
    }

    /// Takes note of a miss, and returns whether `id` had another one within a while.
    pub(crate) fn misses_again(&self, id: BlockId) -> bool {
        self.shard(id).misses_again(id, self.shard_bytes())
    }

    /// Keeps what was computed from data blocks, like one of them. If it is too large, an empty
    /// entry is kept instead, so that it is not computed again and again.
    pub(crate) fn insert_derived(&self, id: BlockId, derived: &Bytes) {
        let limit = self.shard_bytes();
        let kept = if cost(derived) > limit / 4 { &Bytes::new() } else { derived };
        self.shard(id).insert(id, BlockKind::Data, kept, limit);
    }

    #[cold]
    fn insert_large(&self, id: BlockId, block: &Bytes) {
        let mut large = lock(&self.large);
        large.insert(id, BlockKind::Meta, block, self.bytes.load(Relaxed) / 2);
        self.large_bytes.store(large.held_bytes(), Relaxed);
        drop(large);
        self.shrink();
    }

    fn shrink(&self) {
        for shard in &self.shards {
            lock(shard).shrink_to(self.shard_bytes());
        }
    }

    /// Evicts blocks that were not used since the last sweep, down to the cache's share of the data
    /// or its fixed size, halved `halvings` times.
    pub(crate) fn sweep(&self, halvings: u32) {
        let bound = self.bytes.load(Relaxed);
        let share = if self.initial_bytes == 0 { bound } else { lock(&self.size).earned_bytes() };
        let kept_bytes = share.checked_shr(halvings).unwrap_or(0);
        if self.held_bytes() <= kept_bytes {
            return;
        }
        for shard in &self.shards {
            lock(shard).sweep(kept_bytes / self.shards.len());
        }
        let mut large = lock(&self.large);
        large.sweep(kept_bytes / 2);
        self.large_bytes.store(large.held_bytes(), Relaxed);
    }

    /// Drops the blocks of removed files, whose indexes would otherwise outstay live data.
    pub(crate) fn forget(&self, files: &BTreeSet<u64>) {
        for mut shard in self.all_shards() {
            let Shard { entries, data, meta, .. } = &mut *shard;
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
        self.large_bytes.store(lock(&self.large).held_bytes(), Relaxed);
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.all_shards().map(|shard| shard.held_bytes()).sum()
    }

    pub(crate) fn hits_and_misses(&self) -> (u64, u64) {
        self.all_shards().fold((0, 0), |sum, shard| (sum.0 + shard.hits, sum.1 + shard.misses))
    }
}

impl Shard {
    fn held_bytes(&self) -> usize {
        self.data.bytes + self.meta.bytes
    }

    #[inline]
    fn get(&mut self, id: BlockId) -> Option<&Bytes> {
        let Some(entry) = self.entries.get_mut(&id) else {
            self.misses += 1;
            return None;
        };
        self.hits += 1;
        entry.was_used = true;
        Some(&entry.block)
    }

    fn misses_again(&mut self, id: BlockId, limit: usize) -> bool {
        self.missed.resize((limit / BYTES_PER_MISS).clamp(1, 1 << 20), 0);
        let nth = place(hash(id), self.missed.len());
        self.missed.get_mut(nth).is_some_and(|it| std::mem::replace(it, hash(id)) == hash(id))
    }

    fn insert(&mut self, id: BlockId, kind: BlockKind, block: &Bytes, limit: usize) {
        if cost(block) > limit || self.entries.contains_key(&id) {
            return;
        }
        self.shrink_to(limit - cost(block));
        let queue = if kind == BlockKind::Meta { &mut self.meta } else { &mut self.data };
        queue.ids.push_back(id);
        queue.bytes += cost(block);
        self.entries.insert(id, Entry { block: block.clone(), was_used: false });
    }

    /// Passes each block once, data first, and evicts the unused ones down to `kept_bytes`.
    fn sweep(&mut self, kept_bytes: usize) {
        let mut excess = self.held_bytes().saturating_sub(kept_bytes);
        if excess == 0 {
            return;
        }
        let Self { entries, data, meta, .. } = self;
        for Queue { ids, bytes } in [data, meta] {
            ids.retain(|id| {
                let was_used = entries.get_mut(id).is_some_and(|it| take(&mut it.was_used));
                let stays = was_used || excess == 0;
                if !stays {
                    let freed = entries.remove(id).map_or(0, |entry| cost(&entry.block));
                    *bytes -= freed;
                    excess = excess.saturating_sub(freed);
                }
                stays
            });
            ids.shrink_to(2 * ids.len());
        }
        entries.shrink_to(2 * entries.len());
    }

    fn shrink_to(&mut self, limit: usize) {
        while self.held_bytes() > limit {
            let evicts_meta = self.data.ids.is_empty() || self.meta.bytes > limit - limit / 8;
            let queue = if evicts_meta { &mut self.meta } else { &mut self.data };
            let Some(oldest) = queue.ids.pop_front() else { break };
            if self.entries.get_mut(&oldest).is_some_and(|it| take(&mut it.was_used)) {
                queue.ids.push_back(oldest);
            } else {
                queue.bytes -= self.entries.remove(&oldest).map_or(0, |entry| cost(&entry.block));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_index_borrows_from_all_shards() {
        let cache = BlockCache::new(8 << 20);
        let block = Bytes::from(vec![0; 3 << 20]);
        (0..200).for_each(|nth| cache.insert((1, nth), BlockKind::Data, &block.slice(..1 << 16)));
        for file in 2..5 {
            cache.insert((file, 0), BlockKind::Meta, &block);
            assert!(cache.get_meta((file, 0), block.len()).is_some());
            assert!((7 << 20..=8 << 20).contains(&cache.held_bytes()));
        }
    }

    #[test]
    fn indexes_alone_keep_the_bound_and_leave_room_for_data() {
        let cache = BlockCache::new(10_000);
        let block = Bytes::from(vec![0; 840]);
        for offset in 0..20 {
            (0..2).for_each(|_| cache.insert((1, offset), BlockKind::Meta, &block));
            assert!(cache.held_bytes() <= 10_000);
            assert_eq!(cache.has_among_many((1, offset)), offset >= 7);
            assert!(!cache.has_among_many((2, offset)));
        }
        (0..2).for_each(|_| cache.insert((2, 0), BlockKind::Data, &block));
        assert_eq!(
            [(2, 0), (1, 0), (1, 1)].map(|id| cache.get(id).is_some()),
            [true, false, false]
        );
        assert_eq!(cache.hits_and_misses(), (1, 2));
    }

    #[test]
    fn blocks_that_are_read_once_fill_a_quarter_of_a_cache_that_has_not_grown() {
        let config = LsmConfig { cache_bytes: 8_000, grown_cache_bytes: 9_000, ..<_>::default() };
        let cache = BlockCache::of(&config);
        let block = Bytes::from(vec![0; 840]);
        let read_once = |file| {
            (0..100).for_each(|offset| cache.insert((file, offset), BlockKind::Data, &block));
            cache.held_bytes()
        };
        assert_eq!(read_once(1), 2_000);
        cache.bytes.store(9_000, Relaxed);
        assert_eq!(read_once(2), 9_000);
    }

    #[test]
    fn derived_entry_is_counted_and_swept_or_empty_if_too_large() {
        let cache = BlockCache::new(10_000);
        for (offset, bytes, kept) in [(0, 2_340, 2_340), (1, 2_341, 0)] {
            cache.insert_derived((1, offset), &vec![0; bytes].into());
            assert_eq!(cache.get((1, offset)).unwrap().len(), kept);
        }
        assert_eq!(cache.held_bytes(), 2_660);
        (0..2).for_each(|_| cache.sweep(64));
        assert_eq!(cache.held_bytes(), 0);
    }

    #[test]
    fn data_blocks_do_not_evict_indexes() {
        let cache = BlockCache::new(10_000);
        let block = Bytes::from(vec![0; 840]);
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

    #[test]
    fn sweep_keeps_used_blocks_and_the_share_of_the_data() {
        let config = LsmConfig { cache_bytes: 80_000, grown_cache_bytes: 90_000, ..<_>::default() };
        let cache = BlockCache::of(&config);
        cache.files_changed(16 * 4_000, &config);
        let block = Bytes::from(vec![0; 840]);
        cache.insert((2, 0), BlockKind::Meta, &block);
        (0..9).for_each(|offset| cache.insert((1, offset), BlockKind::Data, &block));
        let sweep = |halvings| {
            cache.sweep(halvings);
            cache.held_bytes() / 1_000
        };
        assert!((0..6).all(|offset| cache.get((1, offset)).is_some()));
        assert_eq!([0, 0, 0, 1, 64].map(sweep), [6, 4, 4, 2, 0]);
    }

    #[test]
    fn sweep_keeps_a_fixed_cache_until_it_is_halved() {
        let cache = BlockCache::new(10_000);
        let block = Bytes::from(vec![0; 840]);
        (0..6).for_each(|offset| cache.insert((1, offset), BlockKind::Data, &block));
        cache.insert((2, 0), BlockKind::Meta, &Bytes::from(vec![0; 1_840]));
        let sweep = |halvings| {
            cache.sweep(halvings);
            [cache.held_bytes(), cache.large_bytes.load(Relaxed)]
        };
        assert_eq!([0, 1, 9].map(sweep), [[8_000, 2_000], [7_000, 2_000], [0, 0]]);
    }
}
