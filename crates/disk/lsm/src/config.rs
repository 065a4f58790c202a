//! The sizes that shape the tree and bound its memory.

/// The resource limits of an [`Lsm`](crate::Lsm). Any value may change between two openings of a
/// directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LsmConfig {
    /// With this many bytes in the memtable the engine wants a flush; with twice as many a commit
    /// waits for the disk. The memtable that is being flushed comes on top.
    pub memtable_bytes: usize,
    /// Memory for cached data, index and filter blocks together.
    pub cache_bytes: usize,
    /// Table files that are kept open for reading.
    pub open_files_max: usize,
    /// A block ends once it has this many bytes.
    pub block_bytes: usize,
    /// Compaction ends a file at this size, and a flush at twice this size.
    pub file_bytes: u64,
    /// Runs in a table's level 0 at which compaction is due. [Pressure](crate::Lsm::pressure)
    /// starts to rise at twice as many, and is full at five times as many.
    pub level0_runs: usize,
    /// The size ratio of a level to the one above it.
    pub level_ratio: u64,
}

impl Default for LsmConfig {
    fn default() -> Self {
        Self {
            memtable_bytes: 16 << 20,
            cache_bytes: 64 << 20,
            open_files_max: 512,
            block_bytes: 4 << 10,
            file_bytes: 16 << 20,
            level0_runs: 4,
            level_ratio: 8,
        }
    }
}

impl LsmConfig {
    /// Very small blocks, files and memtables, so that a few hundred writes reach every code path.
    pub fn tiny() -> Self {
        Self {
            memtable_bytes: 2 << 10,
            cache_bytes: 16 << 10,
            open_files_max: 4,
            block_bytes: 128,
            file_bytes: 2 << 10,
            level0_runs: 2,
            level_ratio: 3,
        }
    }

    /// Names the first setting that the engine cannot work with.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        let rules = [
            (self.memtable_bytes > 0, "memtable_bytes must be above 0"),
            (self.open_files_max > 0, "open_files_max must be above 0"),
            ((16..=1 << 20).contains(&self.block_bytes), "block_bytes must be from 16 to 1 MiB"),
            ((256..=1 << 30).contains(&self.file_bytes), "file_bytes must be from 256 to 1 GiB"),
            ((2..=64).contains(&self.level0_runs), "level0_runs must be from 2 to 64"),
            (self.level_ratio >= 2, "level_ratio must be at least 2"),
        ];
        rules.into_iter().try_for_each(|(holds, rule)| if holds { Ok(()) } else { Err(rule) })
    }

    /// The smallest target size of a level: about the output of one compaction of level 0.
    pub(crate) fn base_bytes(&self) -> u64 {
        (self.memtable_bytes as u64).saturating_mul(self.level0_runs as u64)
    }

    /// A segment below this size is merged with its neighbours rather than moved.
    pub(crate) fn small_bytes(&self) -> u64 {
        self.file_bytes / 4
    }

    /// One step of compaction takes no further segment of the lower level beyond this size.
    pub(crate) fn step_bytes(&self) -> u64 {
        self.file_bytes * 8
    }
}
