//! A picture of one commit: the memtables and the files of that moment.

use std::{
    fmt,
    ops::{Bound, ControlFlow},
    sync::Arc,
};

use bytes::Bytes;
use quorate_engine::{
    Advance, Direction, Error, ExportLimits, FileExport, KeyBounds, SeekVisitor, Table, Version,
    View, Visitor, WriteVisitor,
};

use crate::{
    TableRange,
    flush::Layers,
    keys::{Span, Stem, covers, hash, stem, successor},
    memtable::{Found, Memtable, filter_hash},
    merge::{Merge, Source},
    segment::{Run, containing, overlapping},
    sharing::Copies,
    store::FileSet,
    table::{
        batch_read::PrefetchGauge,
        cursor::RunCursor,
        file::Lookup,
        newest::{KeyVersion, is_newer},
    },
    transfer::TableExport,
    tree::Tree,
};

/// A scan at a version skips this many newer entries between two visits. The visitor can then seek
/// over the others, and count the work.
const SKIPPED_NEWER_MAX: usize = 16;

/// Everything that reads look at, newest first.
#[derive(Clone)]
pub(crate) struct Content {
    pub(crate) memtable: Memtable,
    /// The changes that wait for a flush, or are being flushed. `files` may have the oldest
    /// already.
    pub(crate) layers: Layers,
    pub(crate) files: Arc<FileSet>,
}

/// A key range that no unflushed replacement divides.
#[derive(Clone, Copy)]
pub(crate) struct Piece<'a> {
    pub(crate) keys: Span<'a>,
    /// The number of layers above the newest one that clears it; that of all layers if none does.
    depth: usize,
}

impl Content {
    pub(crate) fn new(memtable: Memtable, files: Arc<FileSet>) -> Self {
        Self { memtable, layers: Layers::default(), files }
    }

    pub(crate) fn memtables(&self) -> impl Iterator<Item = &Memtable> {
        [&self.memtable].into_iter().chain(self.layers.iter().map(|layer| &layer.memtable))
    }

    fn depth_of(&self, table: Table, key: &[u8]) -> usize {
        self.layers.iter().take_while(|layer| !covers(layer.cleared(table), key)).count()
    }

    #[inline]
    fn is_partly_cleared(&self, table: Table) -> bool {
        self.layers.iter().any(|layer| !layer.cleared(table).is_empty())
    }

    /// Divides `keys` into ascending pieces.
    pub(crate) fn pieces<'a>(&'a self, table: Table, keys: Span<'a>) -> Vec<Piece<'a>> {
        let cleared = self.layers.iter().flat_map(|layer| layer.cleared(table));
        let bounds = cleared.flat_map(|it| [Some(&*it.start), it.end.as_deref()]).flatten();
        let mut starts: Vec<_> =
            bounds.chain([keys.start]).filter(|it| keys.contains(it)).collect();
        starts.sort_unstable();
        starts.dedup();
        let ends = starts.iter().skip(1).copied().map(Some).chain([keys.end]);
        let piece =
            |(&start, end)| Piece { keys: Span { start, end }, depth: self.depth_of(table, start) };
        starts.iter().zip(ends).map(piece).collect()
    }

    /// The memtables that count in `piece`, newest first.
    pub(crate) fn memtables_of(
        &self,
        piece: Piece<'_>,
    ) -> impl Iterator<Item = &Memtable> + use<'_> {
        self.memtables().take(piece.depth + 1)
    }

    /// The runs of files that count in `piece`, newest first.
    pub(crate) fn runs_of(
        &self,
        table: Table,
        piece: Piece<'_>,
    ) -> impl Iterator<Item = &Run> + use<'_> {
        let layer = self.layers.get(piece.depth);
        let stored = self.tree(table).filter(|_| layer.is_none());
        let stored = stored.map_or_default(|tree| tree.runs.values());
        stored.chain(layer.and_then(|layer| layer.ingested.get(&table)))
    }

    /// The ranges with known damage that no replacement has cleared.
    pub(crate) fn damaged(&self) -> Vec<TableRange> {
        let mut left = Vec::new();
        for range in self.files.damaged() {
            let pieces = self.pieces(range.table, Span::of(&range)).into_iter();
            let stored =
                pieces.filter(|it| it.depth == self.layers.len()).map(|it| it.keys.to_buf());
            left.extend(stored.map(|it| TableRange { start: it.start, end: it.end, ..range }));
        }
        left
    }

    fn prefetch_gauge(&self, table: Table) -> &PrefetchGauge {
        let [versioned, other] = &self.files.directory.prefetching;
        if self.is_versioned(table) { versioned } else { other }
    }

    fn is_versioned(&self, table: Table) -> bool {
        table.is_among(self.files.directory.config.versioned)
    }

    pub(crate) fn tree(&self, table: Table) -> Option<&Tree> {
        self.files.trees.get(table.0)
    }

    /// With the one stem that all keys in the range have, runs that lack it are skipped.
    fn scan(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        stem: Option<Stem>,
        mut visit: impl FnMut(&[u8], Option<&[u8]>) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        self.each_piece(table, range, direction, |piece| {
            let mut merge = Merge::new(self.sources(table, piece, direction, stem)?, direction)?;
            while let Some(entry) = merge.next_entry()? {
                if visit(entry.key, entry.value).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        })
    }

    fn scan_once(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        self.each_piece(table, range, Direction::Forward, |piece| {
            let mut sources = self.sources(table, piece, Direction::Forward, None)?;
            for source in &mut sources {
                if let Source::Files(cursor) = source {
                    cursor.expect_long_scan();
                }
            }
            let mut merge = Merge::new(sources, Direction::Forward)?;
            while let Some(entry) = merge.next_entry()? {
                if entry.value.is_some_and(|value| visit(entry.key, value).is_break()) {
                    return Ok(ControlFlow::Break(()));
                }
            }
            Ok(ControlFlow::Continue(()))
        })
    }

    fn scan_seeking(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        newest_from: Option<KeyVersion>,
        visit: &mut SeekVisitor<'_>,
    ) -> Result<(), Error> {
        // A replacement may have cleared the first entry of a stem, and left later ones.
        let newest_from = newest_from.filter(|_| !self.is_partly_cleared(table));
        let mut target = Vec::new();
        let mut advance = Advance::Next;
        self.each_piece(table, range, Direction::Forward, |piece| {
            // A seek may have left the previous piece.
            let carried = if advance == Advance::Seek { target.clone() } else { Vec::new() };
            if !piece.keys.ends_after(&carried) {
                return Ok(ControlFlow::Continue(()));
            }
            let keys = Span { start: piece.keys.start.max(&carried), ..piece.keys };
            let piece = Piece { keys, ..piece };
            let mut sources = self.sources(table, piece, Direction::Forward, None)?;
            for source in &mut sources {
                if let (Source::Files(cursor), Some(version)) = (source, newest_from) {
                    cursor.want_newest(version);
                }
            }
            let mut merge = Merge::new(sources, Direction::Forward)?;
            let mut skips = SKIPPED_NEWER_MAX;
            while let Some(entry) = merge.next_entry()? {
                if let Some(version) =
                    newest_from.filter(|it| is_newer(entry.key, *it) && skips > 0)
                {
                    merge.skip_newer(version, &mut skips)?;
                    continue;
                }
                skips = SKIPPED_NEWER_MAX;
                advance = visit(entry.key, entry.value, &mut target);
                match advance {
                    Advance::Next => {}
                    Advance::NextStem => merge.skip_stem()?,
                    Advance::Seek => merge.seek(&target)?,
                    Advance::Stop => return Ok(ControlFlow::Break(())),
                }
            }
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Passes the pieces of `range` to `scan`, in `direction`, until it breaks.
    #[inline]
    fn each_piece(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        mut scan: impl FnMut(Piece<'_>) -> Result<ControlFlow<()>, Error>,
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
        let keys = Span { start, end };
        let whole = [Piece { keys, depth: self.layers.len() }];
        let divided;
        let mut pieces = if self.is_partly_cleared(table) {
            divided = self.pieces(table, keys);
            divided.iter()
        } else {
            whole.iter()
        };
        while let Some(&piece) = direction.next(&mut pieces) {
            if scan(piece)?.is_break() {
                break;
            }
        }
        Ok(())
    }

    /// The runs that may have keys in `piece`, newest first.
    fn sources<'a>(
        &'a self,
        table: Table,
        piece: Piece<'a>,
        direction: Direction,
        stem: Option<Stem>,
    ) -> Result<Vec<Source<'a>>, Error> {
        let mut sources = Vec::with_capacity(if stem.is_some() { 0 } else { 16 });
        let in_filter = stem.filter(|_| self.is_versioned(table));
        for memtable in self.memtables_of(piece) {
            if in_filter.is_none_or(|stem| memtable.may_have(stem.hash)) {
                if memtable.has_recent() {
                    let recent = memtable.recent(table, piece.keys, in_filter.map(|it| it.hash));
                    sources.extend((!recent.is_empty()).then(|| Source::recent(recent, direction)));
                }
                let cursors = memtable.runs(table).map(|run| run.cursor(piece.keys, direction));
                sources.extend(cursors.filter(|cursor| !cursor.is_at_end()).map(Source::Memory));
            }
        }
        let mut runs = self.runs_of(table, piece).peekable();
        while let Some(run) = runs.next() {
            let segments = overlapping(run, piece.keys);
            let may_have = if let (Some(stem), [segment]) = (stem, segments) {
                let keys = piece.keys.intersect(segment.span());
                segment.file.may_have_stem(keys, stem, runs.peek().is_none())?
            } else {
                !segments.is_empty()
            };
            if may_have {
                sources.push(Source::Files(RunCursor::new(segments, piece.keys, direction)));
            }
        }
        Ok(sources)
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
        let content = &self.content;
        let key_hash = hash(key);
        let in_filter = if content.is_versioned(table) { hash(stem(key)) } else { key_hash };
        let depth = content.depth_of(table, key);
        let mut memtables = content.memtables().take(depth + 1).filter(|it| it.may_have(in_filter));
        if let Some(write) = memtables.find_map(|memtable| memtable.find(table, key, in_filter)) {
            return Ok(write.value());
        }
        let found = if let Some(layer) = content.layers.get(depth) {
            let segment = layer.ingested.get(&table).and_then(|run| containing(run, key));
            segment.map_or(Ok(Lookup::Absent), |it| it.file.get(key, key_hash, true))?
        } else {
            content.tree(table).map_or(Ok(Lookup::Absent), |tree| tree.get(key, key_hash))?
        };
        Ok(match found {
            Lookup::Found(value) => Some(value),
            Lookup::Absent | Lookup::Deleted => None,
        })
    }

    fn get_sorted(&self, table: Table, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>, Error> {
        let content = &self.content;
        let is_versioned = self.content.is_versioned(table);
        let mut values = vec![None; keys.len()];
        let mut in_files = Vec::with_capacity(keys.len());
        let mut in_memory = Vec::new();
        for (&key, value) in keys.iter().zip(&mut values) {
            let in_filter = filter_hash(key, is_versioned);
            let mut memtables = content.memtables().filter(|it| it.may_have(in_filter));
            if content.depth_of(table, key) < content.layers.len() {
                *value = self.get(table, key)?;
            } else if let Some(write) = memtables.find_map(|it| it.find(table, key, in_filter)) {
                in_memory.push((write, value));
            } else {
                in_files.push((key, value));
            }
        }
        let mut copies = Copies::default();
        Found::store_values(&mut in_memory, &mut copies);
        if let Some(tree) = content.tree(table) {
            tree.get_sorted(in_files, content.prefetch_gauge(table), &mut copies)?;
        }
        Ok(values)
    }

    fn prefetch(&self, table: Table, keys: &mut dyn Iterator<Item = Vec<u8>>) {
        if let Some(tree) = self.content.tree(table) {
            tree.prefetch(keys, self.content.prefetch_gauge(table));
        }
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

    fn scan_once(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        self.content.scan_once(table, range, visit)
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

    fn scan_seeking(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        visit: &mut SeekVisitor<'_>,
    ) -> Result<(), Error> {
        self.content.scan_seeking(table, range, None, visit)
    }

    fn scan_newest(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        version: KeyVersion,
        visit: &mut SeekVisitor<'_>,
    ) -> Result<(), Error> {
        self.content.scan_seeking(table, range, Some(version), visit)
    }

    fn scan_versions_in(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut WriteVisitor<'_>,
    ) -> Result<(), Error> {
        let stem = match range.0 {
            Bound::Included(key) | Bound::Excluded(key) => Some(Stem::of(key)),
            Bound::Unbounded => None,
        };
        self.content.scan(table, range, direction, stem, visit)
    }

    fn version(&self) -> Option<Version> {
        Some(Version::new(&self.engine, self.changes))
    }

    fn damage(&self) -> Option<Error> {
        self.content.tree(self.content.damaged().first()?.table)?.first_damage()
    }

    fn damaged_ranges(&self) -> Vec<TableRange> {
        self.content.damaged()
    }

    fn export_files(
        &self,
        tables: &[Table],
        limits: ExportLimits,
    ) -> Result<Option<Box<dyn FileExport>>, Error> {
        Ok(TableExport::new(&self.content, tables, limits)?.map(|export| Box::new(export) as _))
    }
}
