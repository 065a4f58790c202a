//! The engine's settings.

/// The memory limits of a [`RedbEngine`](super::RedbEngine).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EngineConfig {
    /// The size of the page cache, in bytes; at most half of it holds dirty pages. Staged blocks
    /// are extra: usually 1 MiB, and at most that half plus 16 MiB. So are the cached sums: a
    /// thousandth of the file, at most 16 MiB.
    pub cache_bytes: usize,
    /// The size of relaxed commits in memory at which the engine asks for a flush, in bytes. At
    /// twice this size the next commit waits for the disk. The largest commit and the memtable
    /// being flushed are not counted.
    pub memtable_bytes: usize,
}

impl Default for EngineConfig {
    fn default() -> Self {
        Self { cache_bytes: 16 << 20, memtable_bytes: 4 << 20 }
    }
}
