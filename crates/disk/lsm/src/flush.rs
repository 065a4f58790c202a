//! Layers, the changes that wait for a flush, and how they become part of the files.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use quorate_engine::{Direction, Error, Table};
use quorate_probe::rare;

use crate::{
    keys::{Span, SpanBuf, covers},
    memtable::{MemoryRun, Memtable},
    merge::{Merge, Source},
    segment::{Run, Segment, containing, is_sorted, overlapping},
    store::FileSet,
    table::{
        Tally,
        writer::{Purpose, RunWriter},
    },
    tree::{BOTTOM, RunPosition, Tree},
};

/// Ascending, disjoint key ranges of some tables.
pub(crate) type Ranges = BTreeMap<Table, Vec<SpanBuf>>;

/// A memtable that takes no more writes, and the replacement that followed them, if any.
pub(crate) struct Layer {
    pub(crate) memtable: Memtable,
    pub(crate) clear: Ranges,
    /// The new content of the cleared ranges.
    pub(crate) ingested: BTreeMap<Table, Run>,
}

/// Newest first.
pub(crate) type Layers = Arc<[Arc<Layer>]>;

impl Layer {
    /// A layer whose writes are all in runs, as a flush needs them.
    pub(crate) fn new(
        mut memtable: Memtable,
        clear: Ranges,
        ingested: BTreeMap<Table, Run>,
    ) -> Self {
        memtable.sort_recent();
        Self { memtable, clear, ingested }
    }

    pub(crate) fn cleared(&self, table: Table) -> &[SpanBuf] {
        self.clear.get(&table).map_or(&[], Vec::as_slice)
    }
}

/// Writes a run for each table that `layers` change: the writes that no later replacement cleared.
pub(crate) fn write(layers: &[Arc<Layer>], files: &FileSet) -> Result<Vec<(Table, Run)>, Error> {
    let tables = layers.iter().flat_map(|it| it.memtable.tables().chain(it.clear.keys().copied()));
    let tables: BTreeSet<_> = tables.collect();
    tables.into_iter().map(|table| Ok((table, write_table(layers, table, files)?))).collect()
}

/// As [`write()`], for one table.
pub(crate) fn write_table(
    layers: &[Arc<Layer>],
    table: Table,
    files: &FileSet,
) -> Result<Run, Error> {
    let empty = Tree::default();
    let tree = files.trees.get(table.0).unwrap_or(&empty);
    let ingested = layers.iter().filter_map(|layer| layer.ingested.get(&table));
    let older: Vec<_> = tree.runs.values().rev().chain(ingested).collect();
    // Each list of cleared ranges, with the first of the runs that it applies to.
    let mut runs = Vec::new();
    let mut clears = Vec::new();
    for layer in layers {
        assert!(!layer.memtable.has_recent(), "a flush would miss the recent commits");
        clears.extend(layer.clear.get(&table).map(|spans| (runs.len(), spans)));
        runs.extend(layer.memtable.runs(table));
    }
    let mut appended_from = tree.end().filter(|end| is_append(&runs, end));
    let sources = runs.iter().map(|run| Source::Memory(run.cursor(Span::ALL, Direction::Forward)));
    let mut merge = Merge::new(sources.collect(), Direction::Forward)?;
    let mut writer = RunWriter::new(&files.directory, table.0, tree.weight(), Purpose::Flush);
    while let Some(entry) = merge.next_entry()? {
        let mut later = clears.iter().take_while(|(first, _)| *first <= entry.source);
        let may_hide = || older.iter().any(|run| containing(run, entry.key).is_some());
        if !later.any(|(_, spans)| covers(spans, entry.key))
            && (entry.value.is_some() || may_hide())
        {
            if appended_from.take_if(|end| entry.key >= *end).is_some() {
                writer.split();
            }
            writer.add(entry.key, entry.value)?;
        }
    }
    writer.finish(Span::ALL)
}

/// Whether most puts lie behind `end`, as in a history. In files of their own they overlap nothing,
/// and reach the bottom level without being rewritten.
fn is_append(runs: &[&MemoryRun], end: &[u8]) -> bool {
    let puts = |span| {
        let tally: Tally = runs.iter().map(|run| run.tally(span)).sum();
        tally.entries - tally.deletions
    };
    puts(Span { start: end, end: None }) > puts(Span::new(&[], end))
}

/// Applies the replacements of `layers` to `tree`, and adds `run`, which was written for them, at
/// `place`. Segments that overlap nothing and that `may_sink` go to the bottom level instead.
pub(crate) fn install(
    layers: &[Arc<Layer>],
    table: Table,
    tree: &mut Tree,
    place: RunPosition,
    run: Run,
    may_sink: impl Fn(&Segment) -> bool,
) {
    debug_assert!(tree.runs.keys().all(|older| place < *older), "a flush is not the newest run");
    let bottom = RunPosition::level(BOTTOM);
    for layer in layers.iter().rev() {
        for new in &run {
            for old in tree.runs.values().flat_map(|older| overlapping(older, new.span())) {
                old.note_flush(table, &layer.memtable);
            }
        }
        for keys in layer.cleared(table) {
            tree.cut(keys.span(), |_, _| true);
            // False content in a file can put a run out of order, which the edit then refuses.
            debug_assert!(
                tree.runs.values().filter(|run| is_sorted(run)).all(|run| overlapping(
                    run,
                    keys.span()
                )
                .is_empty()),
                "a cleared range keeps a segment"
            );
        }
        tree.add(bottom, layer.ingested.get(&table).cloned().unwrap_or_default());
    }
    let (sinking, staying) =
        run.into_iter().partition(|it| may_sink(it) && tree.is_empty_below(place, it.span()));
    rare!("flush writes several replacements", layers.len() > 2);
    tree.add(bottom, sinking);
    tree.add(place, staying);
}
