//! Segments: the key ranges of files that are part of the tree, and how they are cut.

use std::{
    slice,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use quorate_engine::{Direction, Error};

use crate::{
    keys::{Span, compare, count_leading, lower_bound, upper_bound},
    table::{Tally, cursor::RunCursor, file::TableFile},
};

/// The entries of `file` from `start` up to, but without, `end`.
///
/// The bounds are tight, the first key and the successor of the last one, unless those are long or
/// a block could not be read when the segment was cut. Correctness never depends on that, nor on
/// the tallies.
pub(crate) struct Segment {
    pub(crate) file: Arc<TableFile>,
    pub(crate) start: Box<[u8]>,
    pub(crate) end: Box<[u8]>,
    /// The file's entries below `start`.
    pub(crate) before: Tally,
    pub(crate) tally: Tally,
    /// Whether its [garbage](crate::garbage) is known.
    pub(crate) is_surveyed: AtomicBool,
}

/// Segments that ascend and do not overlap.
pub(crate) type Run = Vec<Arc<Segment>>;

impl Segment {
    pub(crate) fn span(&self) -> Span<'_> {
        Span::new(&self.start, &self.end)
    }

    /// Its share of the file's size.
    pub(crate) fn disk_bytes(&self) -> u64 {
        let file = &self.file;
        if self.tally.bytes >= file.tally.bytes {
            return file.size_bytes;
        }
        let share = u128::from(file.size_bytes) * u128::from(self.tally.bytes);
        u64::try_from(share / u128::from(file.tally.bytes)).unwrap_or(file.size_bytes)
    }

    /// Its size before compression, which is the measure of compaction's work.
    pub(crate) fn weight(&self) -> u64 {
        self.disk_bytes().max(self.tally.bytes)
    }

    pub(crate) fn is_cut(&self) -> bool {
        self.tally.entries < self.file.tally.entries
    }

    /// The file's entries below the part of this segment in `span`, and the entries of that part.
    pub(crate) fn measure(&self, span: Span<'_>) -> Result<(Tally, Tally), Error> {
        let before = if span.start > &*self.start {
            self.file.tally_below(span.start)?
        } else {
            self.before
        };
        let through = match span.end {
            Some(end) if end < &*self.end => self.file.tally_below(end)?,
            Some(_) | None => self.before.plus(self.tally),
        };
        Ok((before, through.minus(before)))
    }

    /// The part in `span`, unless that is known to be empty. Works on a damaged file too.
    pub(crate) fn clip(self: &Arc<Self>, span: Span<'_>) -> Option<Arc<Self>> {
        let span = span.intersect(self.span());
        if span.is_empty() {
            return None;
        }
        if span == self.span() {
            return Some(Arc::clone(self));
        }
        let mut start = span.start.to_vec();
        let mut end = span.end?.to_vec();
        let bytes = self.file.directory.config.bound_bytes();
        for direction in [Direction::Forward, Direction::Reverse] {
            let mut cursor = RunCursor::new(slice::from_ref(self), span, direction);
            match (cursor.advance(), direction) {
                (Ok(false), _) => return None,
                (Ok(true), Direction::Forward) => {
                    start = start.max(lower_bound(cursor.key(), bytes).to_vec());
                }
                (Ok(true), Direction::Reverse) => end = end.min(upper_bound(cursor.key(), bytes)),
                (Err(_), _) => {}
            }
        }
        let (before, tally) = self.measure(span).unwrap_or((self.before, self.tally));
        let file = Arc::clone(&self.file);
        let start = start.into();
        let end = end.into();
        let is_surveyed = self.is_surveyed.load(Relaxed).into();
        Some(Arc::new(Self { file, start, end, before, tally, is_surveyed }))
    }
}

/// The indexes of the segments of `run` that overlap `span`.
fn overlap(run: &[Arc<Segment>], span: Span<'_>) -> std::ops::Range<usize> {
    let first = run.partition_point(|segment| compare(&segment.end, span.start).is_le());
    if span.is_empty() {
        return first..first;
    }
    first..first + count_leading(run.split_at(first).1, |segment| span.ends_after(&segment.start))
}

pub(crate) fn overlapping<'a>(run: &'a [Arc<Segment>], span: Span<'_>) -> &'a [Arc<Segment>] {
    run.get(overlap(run, span)).unwrap_or_default()
}

#[inline]
pub(crate) fn containing<'a>(run: &'a [Arc<Segment>], key: &[u8]) -> Option<&'a Arc<Segment>> {
    let segment = run.get(run.partition_point(|segment| compare(&segment.end, key).is_le()))?;
    compare(&segment.start, key).is_le().then_some(segment)
}

pub(crate) fn disk_bytes(run: &[Arc<Segment>]) -> u64 {
    run.iter().fold(0, |sum, segment| sum.saturating_add(segment.disk_bytes()))
}

pub(crate) fn weight(run: &[Arc<Segment>]) -> u64 {
    run.iter().fold(0, |sum, segment| sum.saturating_add(segment.weight()))
}

/// The parts of `run` in `span`.
pub(crate) fn clip(run: &[Arc<Segment>], span: Span<'_>) -> Run {
    overlapping(run, span).iter().filter_map(|segment| segment.clip(span)).collect()
}

/// Cuts `span` out of those segments of `run` that `applies` to.
pub(crate) fn cut(run: &mut Run, span: Span<'_>, applies: impl Fn(&Segment) -> bool) {
    let mut kept = Vec::new();
    for segment in overlapping(run, span) {
        if applies(segment) {
            kept.extend(segment.clip(Span::new(&[], span.start)));
            kept.extend(span.end.and_then(|start| segment.clip(Span { start, end: None })));
        } else {
            kept.push(Arc::clone(segment));
        }
    }
    run.splice(overlap(run, span), kept);
}

/// Whether `run` is one: its segments are not empty, ascend and do not overlap.
pub(crate) fn is_sorted(run: &[Arc<Segment>]) -> bool {
    run.iter().all(|segment| segment.start < segment.end)
        && run.is_sorted_by(|one, next| one.end <= next.start)
}
