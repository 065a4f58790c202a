//! A picture of one commit: the memtables and the files of that moment.

use std::{
    fmt,
    ops::{Bound, ControlFlow},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use quorate_engine::{Direction, Error, KeyBounds, Table, Version, View, Visitor, WriteVisitor};

use crate::{
    keys::{Span, hash, stem, successor},
    memtable::Memtable,
    merge::{Merge, Source},
    segment::overlapping,
    store::FileSet,
    table::{cursor::RunCursor, file::Lookup},
    tree::Tree,
};

/// Everything that reads look at, newest first.
#[derive(Clone)]
pub(crate) struct Content {
    pub(crate) memtable: Memtable,
    /// The memtable that a flush is writing. `files` may have the same writes already.
    pub(crate) frozen: Option<Arc<Memtable>>,
    pub(crate) files: Arc<FileSet>,
}

impl Content {
    pub(crate) fn memtables(&self) -> impl Iterator<Item = &Memtable> {
        [&self.memtable].into_iter().chain(self.frozen.as_deref())
    }

    pub(crate) fn tree(&self, table: Table) -> Option<&Tree> {
        self.files.trees.get(table.0)
    }

    /// With the hash of the one stem that all keys in the range have, runs that lack it are
    /// skipped.
    fn scan(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        stem_hash: Option<u64>,
        mut visit: impl FnMut(&[u8], Option<&[u8]>) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        let (low, high) = range;
        let (after_low, after_high);
        let start = match low {
            Bound::Unbounded => &[][..],
            Bound::Included(key) => key,
            Bound::Excluded(key) => {
                after_low = successor(key);
                &after_low
            }
        };
        let end = match high {
            Bound::Unbounded => None,
            Bound::Excluded(key) => Some(key),
            Bound::Included(key) => {
                after_high = successor(key);
                Some(after_high.as_slice())
            }
        };
        let span = Span { start, end };
        let in_memory = self.memtables().flat_map(|memtable| memtable.runs(table));
        let mut in_files =
            self.tree(table).into_iter().flat_map(|tree| tree.runs.values()).peekable();
        let mut sources = Vec::with_capacity(16);
        sources.extend(in_memory.map(|run| Source::Memory(run.cursor(span, direction))));
        while let Some(run) = in_files.next() {
            if let (Some(hash), [segment]) = (stem_hash, overlapping(run, span)) {
                let keys = span.intersect(segment.span());
                if !segment.file.may_have_stem(keys, hash, in_files.peek().is_none())? {
                    continue;
                }
            }
            sources.push(Source::Files(RunCursor::new(run, span, direction)));
        }
        let mut merge = Merge::new(sources, direction)?;
        while let Some(entry) = merge.next_entry()? {
            if visit(entry.key, entry.value).is_break() {
                break;
            }
        }
        Ok(())
    }
}

pub(crate) struct LsmView {
    pub(crate) content: Content,
    /// Names the engine, and counts its views.
    pub(crate) engine: Arc<()>,
    pub(crate) changes: u64,
}

impl fmt::Debug for LsmView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LsmView").field("changes", &self.changes).finish_non_exhaustive()
    }
}

impl View for LsmView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let hash = hash(key);
        let mut in_memory = self.content.memtables().map(|memtable| memtable.get(table, key, hash));
        let found = match in_memory.find(|found| !matches!(found, Lookup::Absent)) {
            Some(found) => found,
            None => self.content.tree(table).map_or(Ok(Lookup::Absent), |it| it.get(key, hash))?,
        };
        Ok(match found {
            Lookup::Found(value) => Some(value),
            Lookup::Absent | Lookup::Deleted => None,
        })
    }

    fn scan(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        self.content.scan(table, range, direction, None, |key, value| {
            value.map_or(ControlFlow::Continue(()), |value| visit(key, value))
        })
    }

    /// Also visits the deletions in files, which stay until compaction drops them.
    fn scan_with_removals(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut WriteVisitor<'_>,
    ) -> Result<(), Error> {
        self.content.scan(table, range, direction, None, visit)
    }

    fn scan_versions(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        visit: &mut WriteVisitor<'_>,
    ) -> Result<(), Error> {
        let stem_hash = match range.0 {
            Bound::Included(key) | Bound::Excluded(key) => Some(hash(stem(key))),
            Bound::Unbounded => None,
        };
        self.content.scan(table, range, Direction::Forward, stem_hash, visit)
    }

    fn version(&self) -> Option<Version> {
        Some(Version::new(&self.engine, self.changes))
    }

    fn damage(&self) -> Option<Error> {
        let files = &self.content.files;
        let may_have = files.directory.has_damage.load(Relaxed);
        may_have.then(|| files.trees.values().find_map(Tree::first_damage))?
    }
}
