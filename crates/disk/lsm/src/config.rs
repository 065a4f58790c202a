//! The sizes that shape the tree and bound its memory.

use quorate_engine::Table;

use crate::LsmMonitor;

/// The compactions that a server's engine runs at a time: a long one, and level 0 beside it.
pub const CONCURRENT_COMPACTIONS: usize = 2;
/// Files grow once a table would have more than this many, by [`FILE_GROWTH`] at most.
const FILES_PER_TABLE: u64 = 512;
const FILE_GROWTH: u64 = 8;
/// Data blocks grow once a table would have more than this many, by [`BLOCK_GROWTH`] at most. Their
/// index then has about 64 MiB.
const BLOCKS_PER_TABLE: u64 = 2 << 20;
const BLOCK_GROWTH: usize = 4;
/// The size up to which a server's cache grows. The indexes and filters of 100 GB take about half.
const GROWN_CACHE_BYTES_MAX: usize = 384 << 20;

/// The resource limits of an [`Lsm`](crate::Lsm). Any value may change between two openings of a
/// directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LsmConfig {
    /// With this many bytes in the memtable the engine wants a flush; with twice as many a commit
    /// waits for the disk. The memtable that is being flushed comes on top.
    pub memtable_bytes: usize,
    /// Memory for cached data, index and filter blocks together.
    pub cache_bytes: usize,
    /// The cache grows with the data, and for repeated lists, up to this size.
    pub grown_cache_bytes: usize,
    /// A growing cache takes the data's size divided by this.
    pub cache_share: u64,
    /// Table files that are kept open for reading.
    pub open_files_max: usize,
    /// A block ends once it has this many bytes; in a large table, up to four times as many.
    pub block_bytes: usize,
    /// Compaction ends a file at this size before compression, and a flush at twice this size. The
    /// files of a large table are up to eight times as large.
    pub file_bytes: u64,
    /// Runs in a table's level 0 at which compaction is due. [Pressure](crate::Lsm::pressure)
    /// starts to rise at twice as many, and is full at five times as many.
    pub level0_runs: usize,
    /// The size ratio of a level to the one above it.
    pub level_ratio: u64,
    /// Compaction jobs that are handed out at a time.
    pub compactions_max: usize,
    /// The tables whose filters serve [`View::scan_versions`](quorate_engine::View::scan_versions).
    pub versioned: &'static [Table],
    /// The tables in which only some keys end in a version, each with a unit: a key has none if its
    /// length is a multiple of that. Their files' filters serve both lookups of whole keys and
    /// scans of versions.
    pub partly_versioned: &'static [(Table, u16)],
    /// The handle through which other threads observe the engine.
    pub monitor: LsmMonitor,
}

impl Default for LsmConfig {
    fn default() -> Self {
        Self {
            memtable_bytes: 16 << 20,
            cache_bytes: 64 << 20,
            grown_cache_bytes: 0,
            cache_share: 16,
            open_files_max: 512,
            block_bytes: 4 << 10,
            file_bytes: 16 << 20,
            level0_runs: 4,
            level_ratio: 8,
            compactions_max: 1,
            versioned: &[],
            partly_versioned: &[],
            monitor: LsmMonitor::default(),
        }
    }
}

/// The share of a server process that one engine gets, whatever it stores.
#[derive(Clone, Debug)]
pub struct LsmResources {
    /// A fixed size of the cache. `None`: it grows with the data.
    pub cache_bytes: Option<usize>,
    /// The limit of a cache that grows.
    pub cache_bytes_max: usize,
    /// The limit of [`LsmConfig::memtable_bytes`].
    pub memtable_bytes_max: usize,
    /// [`LsmConfig::open_files_max`].
    pub open_files_max: usize,
    /// [`LsmConfig::monitor`].
    pub monitor: LsmMonitor,
}

impl Default for LsmResources {
    fn default() -> Self {
        Self {
            cache_bytes: None,
            cache_bytes_max: usize::MAX,
            memtable_bytes_max: usize::MAX,
            open_files_max: 128,
            monitor: LsmMonitor::default(),
        }
    }
}

impl LsmConfig {
    /// These settings, with `resources`.
    #[must_use]
    pub fn with(self, resources: &LsmResources) -> Self {
        let grown_bytes = GROWN_CACHE_BYTES_MAX.min(resources.cache_bytes_max);
        Self {
            memtable_bytes: self.memtable_bytes.min(resources.memtable_bytes_max),
            cache_bytes: resources.cache_bytes.unwrap_or(self.cache_bytes.min(grown_bytes / 2)),
            grown_cache_bytes: resources.cache_bytes.unwrap_or(grown_bytes),
            open_files_max: resources.open_files_max,
            compactions_max: CONCURRENT_COMPACTIONS,
            monitor: resources.monitor.clone(),
            ..self
        }
    }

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
            compactions_max: CONCURRENT_COMPACTIONS,
            ..Self::default()
        }
    }

    /// Names the first setting that the engine cannot work with.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        let rules = [
            (self.memtable_bytes > 0, "memtable_bytes must be above 0"),
            (self.cache_share > 0, "cache_share must be above 0"),
            (self.open_files_max > 0, "open_files_max must be above 0"),
            ((16..=1 << 20).contains(&self.block_bytes), "block_bytes must be from 16 to 1 MiB"),
            ((256..=1 << 30).contains(&self.file_bytes), "file_bytes must be from 256 to 1 GiB"),
            ((2..=64).contains(&self.level0_runs), "level0_runs must be from 2 to 64"),
            (self.level_ratio >= 2, "level_ratio must be at least 2"),
            (self.compactions_max > 0, "compactions_max must be above 0"),
        ];
        rules.into_iter().try_for_each(|(holds, rule)| if holds { Ok(()) } else { Err(rule) })
    }

    /// The smallest target size of a level: about the output of one compaction of level 0.
    pub(crate) fn base_bytes(&self) -> u64 {
        (self.memtable_bytes as u64).saturating_mul(self.level0_runs as u64)
    }

    /// The size of the cache for `data_bytes` of keys and values.
    pub(crate) fn cache_bytes_for(&self, data_bytes: u64) -> usize {
        let share = usize::try_from(data_bytes / self.cache_share).unwrap_or(usize::MAX);
        share.min(self.grown_cache_bytes).max(self.cache_bytes)
    }

    pub(crate) fn is_versioned(&self, table: &str) -> bool {
        self.versioned.iter().any(|versioned| versioned.0 == table)
    }

    /// A key above this length is *long*: metadata holds it only where no shorter bound will do.
    pub(crate) fn bound_bytes(&self) -> usize {
        self.block_bytes / 4
    }

    /// The sizes for a table of this [weight](crate::segment::Segment::weight).
    pub(crate) fn sizes(&self, weight: u64) -> Sizes {
        let file = (weight / FILES_PER_TABLE).clamp(self.file_bytes, FILE_GROWTH * self.file_bytes);
        let block = usize::try_from(weight / BLOCKS_PER_TABLE).unwrap_or(usize::MAX);
        Sizes {
            block: block.clamp(self.block_bytes, BLOCK_GROWTH * self.block_bytes),
            file,
            small: (self.file_bytes / 4).max(file / 8),
            step: (self.file_bytes * 8).max(file * 2),
        }
    }
}

/// The sizes that grow with a table, in bytes before compression.
#[derive(Clone, Copy)]
pub(crate) struct Sizes {
    pub(crate) block: usize,
    pub(crate) file: u64,
    /// A segment below this size is merged with its neighbours.
    pub(crate) small: u64,
    /// One step of compaction takes no further segment of a run beyond this size.
    pub(crate) step: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_grows_with_the_data_unless_it_is_fixed() {
        let sizes = |cache_bytes| {
            let config = LsmConfig::default().with(&LsmResources { cache_bytes, ..<_>::default() });
            [0, 2 << 30, 100 << 30].map(|bytes| config.cache_bytes_for(bytes) >> 20)
        };
        assert_eq!([sizes(None), sizes(Some(8 << 20))], [[64, 128, 384], [8; 3]]);
        let halved = LsmConfig { cache_share: 32, ..LsmConfig::default() }.with(&<_>::default());
        assert_eq!(halved.cache_bytes_for(8 << 30) >> 20, 256);
        assert!(LsmConfig { cache_share: 0, ..halved }.check().is_err());
    }

    #[test]
    fn resources_limit_the_memtable_and_a_cache_that_grows() {
        let small =
            LsmResources { cache_bytes_max: 6 << 20, memtable_bytes_max: 9, ..<_>::default() };
        let config = LsmConfig::default().with(&small);
        assert_eq!([0, 100 << 30].map(|bytes| config.cache_bytes_for(bytes) >> 20), [3, 6]);
        assert_eq!(config.memtable_bytes, 9);
        let fixed =
            LsmConfig::default().with(&LsmResources { cache_bytes: Some(8 << 20), ..small });
        assert_eq!(fixed.cache_bytes_for(0), 8 << 20);
    }
}
