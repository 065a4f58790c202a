//! Access to a running engine from other threads: its statistics, its scrub, and its pace.

use std::{
    fmt,
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use quorate_engine::Error;

use crate::{LevelStats, Scrub, directory::lock, store::Store, tree::Tree};

/// Limits the rate of compaction. The engine has no clock, so its caller does the waiting.
pub trait RateLimiter: Send + Sync {
    /// Blocks a compaction job that has written `bytes`. Not called while compaction is behind.
    fn wait(&self, bytes: usize);
}

/// A handle to the engine that was last opened with it in [`LsmConfig`](crate::LsmConfig). It does
/// not keep that engine open.
#[derive(Clone, Default)]
pub struct LsmMonitor {
    store: Arc<Mutex<Weak<Store>>>,
    pub(crate) limiter: Option<Arc<dyn RateLimiter>>,
}

/// An engine's state, and its work since it was opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LsmStats {
    /// The version of the format that it writes.
    pub format: u8,
    /// The levels that have files.
    pub levels: Vec<LevelStats>,
    /// Table files in the manifest.
    pub files: u64,
    /// Their size.
    pub disk_bytes: u64,
    /// Their keys and values, before compression.
    pub data_bytes: u64,
    /// The estimated part of `data_bytes` that was deleted or overwritten.
    pub garbage_bytes: u64,
    /// Replaced files that views still hold.
    pub retained_bytes: u64,
    /// Table files that are open for reading.
    pub open_files: u64,
    /// Times that a table file was opened for reading.
    pub file_opens: u64,
    /// Memory that the block cache holds.
    pub cached_bytes: u64,
    /// Lookups that the block cache answered.
    pub cache_hits: u64,
    /// Lookups that it did not.
    pub cache_misses: u64,
    /// Bytes read from table files.
    pub read_bytes: u64,
    /// Bytes written to table files and manifests.
    pub written_bytes: u64,
    /// The part of them that compaction wrote.
    pub compacted_bytes: u64,
    /// The part of them that went to manifests.
    pub manifest_bytes: u64,
    /// Finished flushes.
    pub flushes: u64,
    /// Finished steps of compaction.
    pub compactions: u64,
    /// Times that a commit waited because flushes or compaction were behind.
    pub stalls: u64,
    /// Bytes that the scrub has read.
    pub scrubbed_bytes: u64,
    /// Key ranges with known damage.
    pub damaged_ranges: u64,
}

/// The counters behind the fields of [`LsmStats`] with the same names.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) file_opens: AtomicU64,
    pub(crate) read_bytes: AtomicU64,
    pub(crate) written_bytes: AtomicU64,
    pub(crate) compacted_bytes: AtomicU64,
    pub(crate) manifest_bytes: AtomicU64,
    pub(crate) flushes: AtomicU64,
    pub(crate) compactions: AtomicU64,
    pub(crate) stalls: AtomicU64,
    pub(crate) scrubbed_bytes: AtomicU64,
}

impl LsmMonitor {
    /// A monitor whose engine compacts at the pace of `limiter`.
    pub fn with_limiter(limiter: Arc<dyn RateLimiter>) -> Self {
        Self { limiter: Some(limiter), ..Self::default() }
    }

    pub(crate) fn attach(&self, store: &Arc<Store>) {
        *lock(&self.store) = Arc::downgrade(store);
    }

    fn store(&self) -> Option<Arc<Store>> {
        lock(&self.store).upgrade()
    }

    /// Whether a file that was replaced before the end of the last full compaction is still on the
    /// disk, as for a view. It may hold the values that this compaction has dropped.
    pub fn keeps_dropped_values(&self) -> bool {
        self.store().is_some_and(|store| store.directory.awaits_removals())
    }

    /// The statistics; `None` if no engine is running. Never waits for the disk.
    pub fn stats(&self) -> Option<LsmStats> {
        let (files, _) = self.store()?.newest().ok()?;
        let directory = &files.directory;
        let counters = &files.directory.counters;
        let (cache_hits, cache_misses) = directory.cache.hits_and_misses();
        let segments = files.trees.values().flat_map(Tree::segments);
        Some(LsmStats {
            format: directory.format() as u8,
            levels: files.levels(),
            files: files.count as u64,
            disk_bytes: files.disk_bytes,
            data_bytes: files.tally.bytes,
            garbage_bytes: segments.map(|it| it.garbage_bytes()).fold(0, u64::saturating_add),
            retained_bytes: directory.retained_bytes.load(Relaxed),
            open_files: directory.open_files() as u64,
            file_opens: counters.file_opens.load(Relaxed),
            cached_bytes: directory.cache.held_bytes() as u64,
            cache_hits,
            cache_misses,
            read_bytes: counters.read_bytes.load(Relaxed),
            written_bytes: counters.written_bytes.load(Relaxed),
            compacted_bytes: counters.compacted_bytes.load(Relaxed),
            manifest_bytes: counters.manifest_bytes.load(Relaxed),
            flushes: counters.flushes.load(Relaxed),
            compactions: counters.compactions.load(Relaxed),
            stalls: counters.stalls.load(Relaxed),
            scrubbed_bytes: counters.scrubbed_bytes.load(Relaxed),
            damaged_ranges: files.damaged().len() as u64,
        })
    }

    /// The size of the table files; 0 if no engine is running.
    pub fn disk_bytes(&self) -> u64 {
        self.store().and_then(|store| store.newest().ok()).map_or(0, |(files, _)| files.disk_bytes)
    }

    /// The memory of the block cache.
    pub fn cached_bytes(&self) -> usize {
        self.store().map_or(0, |store| store.directory.cache.held_bytes())
    }

    /// The memory of the memtables, with those that only views keep.
    pub fn memtable_bytes(&self) -> usize {
        self.store().map_or(0, |store| store.directory.memtable_bytes())
    }

    /// Evicts cached blocks that were not used since the last call, down to the cache's share of
    /// the data or its fixed size, halved `halvings` times.
    pub fn sweep_cache(&self, halvings: u32) {
        if let Some(store) = self.store() {
            store.directory.cache.sweep(halvings);
        }
    }

    /// Continues `scrub` on this thread for about `bytes`, or to the end of its pass, and returns
    /// the bytes read. Damage is recorded as if a read had met it.
    ///
    /// # Errors
    /// A read failed for another reason than damage, the manifest was damaged and is rewritten, or
    /// the engine has failed. The scrub can go on.
    pub fn scrub(&self, scrub: &mut Scrub, bytes: u64) -> Result<u64, Error> {
        self.store().map_or(Ok(0), |store| scrub.advance(&store, bytes))
    }
}

/// Monitors are equal unless they pace their engines differently.
impl PartialEq for LsmMonitor {
    fn eq(&self, other: &Self) -> bool {
        let address = |it: &Self| it.limiter.as_ref().map(|limiter| Arc::as_ptr(limiter).addr());
        address(self) == address(other)
    }
}

impl Eq for LsmMonitor {}

impl fmt::Debug for LsmMonitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LsmMonitor").finish_non_exhaustive()
    }
}
