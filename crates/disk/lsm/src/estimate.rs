//! Sizes and split keys of key ranges, from the indexes and a few blocks.

use std::sync::Arc;

use quorate_engine::{Direction, Error};

use crate::{
    TableRange,
    keys::Span,
    memtable::MemoryRun,
    segment::{Segment, overlapping},
    table::Tally,
    view::Content,
};

/// A split key is chosen among samples that each stand for about this fraction of the range.
const SAMPLES: u64 = 32;

/// The amount of data in a key range. Overwritten and deleted pairs count until compaction drops
/// them, so both numbers are upper bounds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeSize {
    /// Bytes of keys and values.
    pub bytes: u64,
    /// Pairs.
    pub keys: u64,
}

/// The runs in memory, each with the keys of `range` for which it counts.
fn memory_runs<'a>(
    content: &'a Content,
    range: &'a TableRange,
) -> impl Iterator<Item = (&'a MemoryRun, Span<'a>)> {
    content.pieces(range.table, Span::of(range)).into_iter().flat_map(|piece| {
        let runs = content.memtables_of(piece).flat_map(|memtable| memtable.runs(range.table));
        runs.map(move |run| (run, piece.keys))
    })
}

/// The same for segments.
fn segments<'a>(
    content: &'a Content,
    range: &'a TableRange,
) -> impl Iterator<Item = (&'a Arc<Segment>, Span<'a>)> {
    content.pieces(range.table, Span::of(range)).into_iter().flat_map(|piece| {
        let runs = content.runs_of(range.table, piece);
        runs.flat_map(move |run| overlapping(run, piece.keys)).map(move |it| (it, piece.keys))
    })
}

pub(crate) fn size(content: &Content, range: &TableRange) -> Result<RangeSize, Error> {
    let mut tally: Tally = memory_runs(content, range).map(|(run, span)| run.tally(span)).sum();
    for (key, value) in content.memtable.recent(range.table, Span::of(range), None) {
        tally.count(key, value);
    }
    for (segment, span) in segments(content, range) {
        tally = tally.plus(segment.measure(span)?.1);
    }
    Ok(RangeSize { bytes: tally.bytes, keys: tally.entries.saturating_sub(tally.deletions) })
}

pub(crate) fn split_key(content: &Content, range: &TableRange) -> Result<Option<Vec<u8>>, Error> {
    let span = Span::of(range);
    let total = size(content, range)?.bytes;
    let stride = (total / SAMPLES).max(1);
    // Stored keys, each with the bytes from it up to the next sample of the same run.
    let mut samples: Vec<(Vec<u8>, u64)> = Vec::new();
    for (key, value) in content.memtable.recent(range.table, span, None) {
        samples.push((key.to_vec(), (key.len() + value.map_or(0, <[u8]>::len)) as u64));
    }
    for (run, span) in memory_runs(content, range) {
        let mut cursor = run.cursor(span, Direction::Forward);
        let first = samples.len();
        while cursor.advance() {
            let (key, value) = cursor.write;
            let bytes = (key.len() + value.map_or(0, <[u8]>::len)) as u64;
            match samples.split_at_mut(first).1.last_mut() {
                Some((_, weight)) if *weight + bytes <= stride => *weight += bytes,
                Some(_) | None => samples.push((key.to_vec(), bytes)),
            }
        }
    }
    for (segment, span) in segments(content, range) {
        let (before, tally) = segment.measure(span)?;
        let count = tally.bytes.div_ceil(stride);
        for nth in 0..count {
            let weight = tally.bytes / count;
            samples.push((segment.file.key_at(before.bytes + nth * weight)?, weight));
        }
        // A large first value would otherwise hide the keys behind it.
        if let Some(last_byte) = tally.bytes.checked_sub(1) {
            samples.push((segment.file.key_at(before.bytes + last_byte)?, 0));
        }
    }
    samples.retain(|(key, _)| span.contains(key));
    samples.sort();
    let mut below = 0_u64;
    let mut best = None;
    for pair in samples.windows(2) {
        let [(previous, weight), (key, _)] = pair else { continue };
        below = below.saturating_add(*weight);
        let distance = below.abs_diff(total / 2);
        if key != previous && best.is_none_or(|(least, _)| distance < least) {
            best = Some((distance, key));
        }
    }
    Ok(best.map(|(_, key)| key.clone()))
}
