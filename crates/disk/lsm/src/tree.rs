//! The sorted runs of each table, newest first.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
};

use quorate_engine::{Error, Table};

use crate::{
    directory::lock,
    keys::{Span, SpanBuf, union},
    segment::{self, Run, Segment},
    table::file::{Lookup, TableFile},
};

/// The deepest level. It holds the oldest data, and takes ingested files.
pub(crate) const BOTTOM: u8 = 6;
/// The level for key ranges in which compaction has found damage. They are still read, but never
/// compacted.
pub(crate) const QUARANTINE: u8 = BOTTOM + 1;

/// The position of a run. Of two entries for a key, the one in the lesser place is newer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RunPosition {
    pub(crate) level: u8,
    /// Orders the runs of level 0 and of the quarantine. Other levels have one run, number 0.
    pub(crate) number: Reverse<u64>,
}

impl RunPosition {
    pub(crate) fn new(level: u8, number: u64) -> Self {
        Self { level, number: Reverse(number) }
    }

    pub(crate) fn level(level: u8) -> Self {
        Self::new(level, 0)
    }
}

/// The files of one table.
#[derive(Clone, Default)]
pub(crate) struct Tree {
    /// None is empty.
    pub(crate) runs: BTreeMap<RunPosition, Run>,
}

/// The files of all tables, by name: the content of a manifest.
pub(crate) type Trees = BTreeMap<String, Tree>;

impl Tree {
    pub(crate) fn run(&self, place: RunPosition) -> &[Arc<Segment>] {
        self.runs.get(&place).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn runs_in(
        &self,
        level: u8,
    ) -> impl DoubleEndedIterator<Item = (RunPosition, &Run)> {
        let runs = self.runs.range(RunPosition::new(level, u64::MAX)..=RunPosition::level(level));
        runs.map(|(place, run)| (*place, run))
    }

    /// The runs that are older than the one at `place`.
    pub(crate) fn below(&self, place: RunPosition) -> impl Iterator<Item = &Run> {
        self.runs.range(place..).filter(move |(other, _)| **other != place).map(|(_, run)| run)
    }

    pub(crate) fn segments(&self) -> impl Iterator<Item = &Arc<Segment>> {
        self.runs.values().flatten()
    }

    pub(crate) fn placed_segments(&self) -> impl Iterator<Item = (RunPosition, &Arc<Segment>)> {
        self.runs.iter().flat_map(|(place, run)| run.iter().map(|segment| (*place, segment)))
    }

    /// The runs that are newer than the one at `place`.
    pub(crate) fn above(&self, place: RunPosition) -> impl Iterator<Item = (RunPosition, &Run)> {
        self.runs.range(..place).map(|(place, run)| (*place, run))
    }

    /// Whether no run that is older than the one at `place` overlaps `keys`.
    pub(crate) fn is_empty_below(&self, place: RunPosition, keys: Span<'_>) -> bool {
        self.below(place).all(|run| segment::overlapping(run, keys).is_empty())
    }

    pub(crate) fn weight(&self) -> u64 {
        self.runs.values().fold(0, |sum, run| sum.saturating_add(segment::weight(run)))
    }

    /// A key above all others.
    pub(crate) fn end(&self) -> Option<&[u8]> {
        self.runs.values().filter_map(|run| run.last()).map(|last| &*last.end).max()
    }

    pub(crate) fn get(&self, key: &[u8], hash: u64) -> Result<Lookup, Error> {
        for (nth, run) in self.runs.values().enumerate() {
            let Some(segment) = segment::containing(run, key) else { continue };
            let found = segment.file.get(key, hash, nth + 1 == self.runs.len())?;
            if !matches!(found, Lookup::Absent) {
                return Ok(found);
            }
        }
        Ok(Lookup::Absent)
    }

    /// Adds `segments`, which overlap nothing in the run at `place`.
    pub(crate) fn add(&mut self, place: RunPosition, segments: Run) {
        if !segments.is_empty() {
            let run = self.runs.entry(place).or_default();
            run.extend(segments);
            run.sort_by(|one, other| one.start.cmp(&other.start));
        }
    }

    /// Cuts `span` out of the segments that `applies` to.
    pub(crate) fn cut(&mut self, span: Span<'_>, applies: impl Fn(RunPosition, &Segment) -> bool) {
        self.runs.retain(|place, run| {
            segment::cut(run, span, |segment| applies(*place, segment));
            !run.is_empty()
        });
    }

    /// Moves all data in the damaged key ranges of the levels to the quarantine, in its order.
    /// Compaction can then continue, and readable data stays readable. Returns those ranges.
    pub(crate) fn quarantine(&mut self, mut next_number: impl FnMut() -> u64) -> Vec<SpanBuf> {
        let levels = || self.runs.iter().filter(|(place, _)| place.level < QUARANTINE);
        let damaged = damage_in(levels().flat_map(|(_, run)| run));
        let parts = |run| damaged.iter().flat_map(|keys| segment::clip(run, keys.span())).collect();
        let oldest_first: Vec<Run> = levels().rev().map(|(_, run)| parts(run.as_slice())).collect();
        for keys in &damaged {
            self.cut(keys.span(), |place, _| place.level < QUARANTINE);
        }
        for run in oldest_first {
            self.add(RunPosition::new(QUARANTINE, next_number()), run);
        }
        damaged
    }

    /// The key ranges with known damage, and those in quarantine.
    pub(crate) fn damaged(&self) -> Vec<SpanBuf> {
        let known = damage_in(self.segments());
        let quarantined = self.runs_in(QUARANTINE).flat_map(|(_, run)| run);
        union(known.iter().map(SpanBuf::span).chain(quarantined.map(|segment| segment.span())))
    }

    /// The error for one of the [damaged](Self::damaged) ranges.
    pub(crate) fn first_damage(&self) -> Option<Error> {
        let known = self.segments().find_map(|segment| {
            let mut damage = segment.file.damage().into_iter();
            let damage = damage.find(|it| !it.keys.span().intersect(segment.span()).is_empty())?;
            Some(segment.file.corrupt(damage.offset, damage.what))
        });
        known.or_else(|| {
            let segment = self.runs_in(QUARANTINE).next()?.1.first()?;
            Some(segment.file.corrupt(0, "compaction found damage in a key range of this file"))
        })
    }

    /// Asserts the shape that reads and compactions rely on.
    pub(crate) fn assert_invariants(&self) {
        for (place, run) in &self.runs {
            debug_assert!(!run.is_empty(), "the run at {place:?} is empty");
            debug_assert!(place.level <= QUARANTINE, "{place:?} is below the quarantine");
            debug_assert!(
                matches!(place.level, 0 | QUARANTINE) || place.number.0 == 0,
                "{place:?} is a second run of its level"
            );
        }
    }

    pub(crate) fn has_quarantine(&self) -> bool {
        self.runs_in(QUARANTINE).next().is_some()
    }
}

fn damage_in<'a>(segments: impl Iterator<Item = &'a Arc<Segment>>) -> Vec<SpanBuf> {
    let mut spans = Vec::new();
    for segment in segments {
        let damage = segment.file.damage();
        spans.extend(damage.iter().map(|it| it.keys.span().intersect(segment.span()).to_buf()));
    }
    union(spans.iter().map(SpanBuf::span))
}

/// Every file of `trees`, by number.
pub(crate) fn files(trees: &Trees) -> BTreeMap<u64, &Arc<TableFile>> {
    let segments = trees.values().flat_map(Tree::segments);
    segments.map(|segment| (segment.file.number, &segment.file)).collect()
}

/// The table with a name from a manifest. Each distinct name is allocated once for the process.
pub(crate) fn table_named(name: &str) -> Table {
    static NAMES: Mutex<BTreeSet<&'static str>> = Mutex::new(BTreeSet::new());
    let mut names = lock(&NAMES);
    let name = names.get(name).copied().unwrap_or_else(|| String::leak(name.to_owned()));
    names.insert(name);
    Table(name)
}
