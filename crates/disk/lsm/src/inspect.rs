//! Looks into an engine: the shape of its levels, and a reader for offline tools.

use std::{fmt, path::Path, sync::Arc};

use quorate_engine::{Error, Table, View};
use quorate_vfs::Vfs;

use crate::{
    LsmConfig, TableRange,
    directory::Directory,
    manifest::Manifest,
    memtable::Memtable,
    segment::disk_bytes,
    store::FileSet,
    tree::{QUARANTINE, table_named},
    view::{Content, LsmView},
};

/// One level of one table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LevelStats {
    /// The table.
    pub table: Table,
    /// From 0, where flushes go, to 6. Level 7 holds the ranges in which compaction found damage.
    pub level: u8,
    /// Sorted runs; a read may have to look at each.
    pub runs: usize,
    /// Files, or parts of files.
    pub segments: usize,
    /// Their size on disk.
    pub bytes: u64,
    /// Deletions that compaction has not dropped yet.
    pub deletions: u64,
}

impl FileSet {
    pub(crate) fn tables(&self) -> impl Iterator<Item = Table> {
        self.trees.keys().map(|name| table_named(name))
    }

    pub(crate) fn levels(&self) -> Vec<LevelStats> {
        let mut levels = Vec::new();
        for (table, tree) in self.tables().zip(self.trees.values()) {
            levels.extend((0..=QUARANTINE).map(|level| {
                let runs = || tree.runs_in(level).map(|(_, run)| run);
                LevelStats {
                    table,
                    level,
                    runs: runs().count(),
                    segments: runs().map(Vec::len).sum(),
                    bytes: runs().map(|run| disk_bytes(run)).sum(),
                    deletions: runs().flatten().map(|segment| segment.tally.deletions).sum(),
                }
            }));
        }
        levels.retain(|level| level.runs > 0);
        levels
    }

    pub(crate) fn damaged(&self) -> Vec<TableRange> {
        if !self.directory.has_damage.load(std::sync::atomic::Ordering::Relaxed) {
            return Vec::new();
        }
        let ranges = self.tables().zip(self.trees.values()).flat_map(|(table, tree)| {
            let damaged = tree.damaged().into_iter();
            damaged.map(move |keys| TableRange { table, start: keys.start, end: keys.end })
        });
        ranges.collect()
    }
}

/// The durable content of a directory, from [`Lsm::inspect`](crate::Lsm::inspect). It writes
/// nothing and takes no lock. If an engine runs there, reads may fail, but are never wrong.
pub struct LsmReader {
    pub(crate) view: Arc<LsmView>,
}

impl LsmReader {
    pub(crate) fn open(vfs: Arc<dyn Vfs>, dir: &Path, config: LsmConfig) -> Result<Self, Error> {
        let directory = Directory::new(vfs, dir, config)?;
        directory.close();
        let files = FileSet::new(&directory, Manifest::read(&directory)?.1);
        let content = Content::new(Memtable::new(0), files);
        Ok(Self { view: Arc::new(LsmView { content, engine: Arc::new(()), changes: 0 }) })
    }

    /// The content. The view may outlive the reader.
    pub fn view(&self) -> Arc<dyn View> {
        self.view.clone()
    }

    /// The tables that have files, by name.
    pub fn tables(&self) -> Vec<Table> {
        self.view.content.files.tables().collect()
    }

    /// As [`Lsm::levels`](crate::Lsm::levels).
    pub fn levels(&self) -> Vec<LevelStats> {
        self.view.content.files.levels()
    }

    /// As [`Lsm::damaged`](crate::Lsm::damaged).
    pub fn damaged(&self) -> Vec<TableRange> {
        self.view.content.files.damaged()
    }
}

impl fmt::Debug for LsmReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let dir = &self.view.content.files.directory.path;
        f.debug_struct("LsmReader").field("dir", dir).finish_non_exhaustive()
    }
}
