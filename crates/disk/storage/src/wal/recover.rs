//! Recovery: replays the log at start-up, and finds the part of its tail that was never
//! acknowledged.
//!
//! All segments are read in order, and every byte of every batch is checked. If a segment has a
//! successor, the successor's header gives its end, and any invalid data before that is corruption.
//! In the last segment, the first invalid batch is the end of the log, a torn batch, or corruption.
//! It is corruption exactly when a witness shows that this batch or a later one was acknowledged. A
//! witness is the newest mark, or the header of a later batch in the same segment. Without one,
//! nothing from there on was acknowledged, and the tail is truncated. The bytes after the log's end
//! are arbitrary, and may include client values crafted to look like batches. A witness must
//! therefore contain the salt of the segment's current use, which no client knows.
//!
//! One case goes undetected: a power cut that loses the newest marks *together with* corruption of
//! the very last batch, or of the last ones whose syncs overlapped.

use std::{collections::VecDeque, path::Path};

use quorate_node::LogError;
use quorate_raft::GroupId;

use super::{
    error,
    format::{
        self, ALIGN, BATCH_MAGIC, Batch, BatchHeader, DATA_START, Expected, Flaw, Framing, Raw,
        SegmentHeader, UNKNOWN_VERSION,
    },
    index::{Change, LogIndex, Misfit, RecordLocation},
    marks::{FILE_NAME, Mark, Marked},
    record::{self, Decoded},
    segments::Segments,
};

/// A page that was never written.
const UNUSED: [u8; 4096] = [0; 4096];

/// The result of a replay.
#[derive(Debug)]
pub(super) struct Replayed {
    pub index: LogIndex,
    /// The expected header values of the next batch.
    pub expected: Expected,
    /// Its offset in the last segment.
    pub end: u64,
    /// Whether the last segment holds no batch yet.
    pub segment_is_empty: bool,
    pub unsettled: Unsettled,
}

/// The repairs that opening the log makes before any other write.
#[derive(Debug, Default)]
pub(super) struct Unsettled {
    /// Whether the last segment is of an older version, and must not be appended to.
    pub segment_is_old: bool,
    /// The end of the data that a witness shows to be durable, and the bytes from there to `end`.
    pub unwitnessed: (u64, Vec<u8>),
    /// Segments that are not connected to the log: leftovers of a retirement.
    pub strays: Vec<u64>,
}

/// Replays segments `numbers`, which are sorted. `None` for a log that has no segment yet.
pub(super) fn replay(
    segments: &mut Segments,
    numbers: &[u64],
    marked: Marked,
) -> Result<Option<Replayed>, LogError> {
    let mark = marked.newest;
    let mut numbers = numbers.to_vec();
    let mut image = Vec::new();
    discard_unborn(segments, &mut numbers, mark, &mut image)?;
    check_newest(segments, numbers.last().copied(), mark)?;
    let Some(newest) = numbers.last().copied() else { return Ok(None) };
    let strays = split_strays(&mut numbers);
    let mut replay = Replay::new(marked);
    for number in &numbers {
        segments.load(*number, &mut image)?;
        replay.segment(segments, *number, &image, *number == newest)?;
    }
    if let Some((group, index)) = replay.index.gap() {
        let what = format!("entry {index} of group {group} is missing, and the segment it was in");
        let oldest = numbers.first().copied().unwrap_or(1);
        return Err(error::corrupt(&segments.path(oldest.saturating_sub(1)), 0, what));
    }
    replay.finish(&image, strays).map(Some)
}

/// Discards the newest segment if its creation was interrupted before its header was durable, and
/// so before any batch was written to it.
fn discard_unborn(
    segments: &mut Segments,
    numbers: &mut Vec<u64>,
    mark: Option<Mark>,
    image: &mut Vec<u8>,
) -> Result<(), LogError> {
    let Some(newest) = numbers.last().copied() else { return Ok(()) };
    let head = segments.peek(newest)?;
    let flaw = match SegmentHeader::decode(&head) {
        Ok(header) if header.number == newest => return Ok(()),
        // Its batches and marks may be unreadable here, so their absence proves nothing.
        Err(flaw) if flaw == UNKNOWN_VERSION => {
            return Err(error::header(&segments.path(newest), &head, flaw));
        }
        Ok(_) => "header of another segment",
        Err(flaw) => flaw,
    };
    segments.load(newest, image)?;
    let only = newest != 1 && !numbers.contains(&(newest - 1));
    let marked = mark.is_some_and(|mark| mark.segment >= newest);
    // Check only the position of the first batch. Later positions may hold a client's bytes, and
    // without a header there is no salt to distinguish them.
    let start = usize::try_from(DATA_START).unwrap_or(usize::MAX);
    let is_begun = [Framing::Salted, Framing::Unsalted].into_iter().any(|framing| {
        let first = BatchHeader::decode(image.get(start..).unwrap_or_default(), framing);
        first.is_ok_and(|(header, _)| header.segment == newest)
    });
    if only || marked || is_begun {
        return Err(error::header(&segments.path(newest), &head, flaw));
    }
    numbers.pop();
    segments.discard(newest)
}

fn check_newest(
    segments: &Segments,
    newest: Option<u64>,
    mark: Option<Mark>,
) -> Result<(), LogError> {
    match mark {
        Some(mark) if newest.is_none_or(|newest| newest < mark.segment) => {
            let what = format!("the file is missing, but was acknowledged up to {}", mark.end);
            Err(error::corrupt(&segments.path(mark.segment), mark.end, what))
        }
        Some(_) | None => Ok(()),
    }
}

/// Keeps the unbroken run of numbers that ends with the newest one, and returns the others.
fn split_strays(numbers: &mut Vec<u64>) -> Vec<u64> {
    let broken =
        numbers.windows(2).rposition(|pair| pair.first().map(|n| n + 1) != pair.last().copied());
    let connected = numbers.split_off(broken.map_or(0, |at| at + 1));
    std::mem::replace(numbers, connected)
}

/// Whether `image` holds, at any position, a valid batch header that satisfies `wanted`.
fn has_batch(image: &[u8], framing: Framing, wanted: impl Fn(&BatchHeader) -> bool) -> bool {
    let readable = |at: usize| {
        let bytes = image.get(at..).unwrap_or_default();
        bytes.starts_with(&BATCH_MAGIC)
            && BatchHeader::decode(bytes, framing).is_ok_and(|(header, _)| wanted(&header))
    };
    // Skip unused space a page at a time.
    let pages = image.chunks(UNUSED.len()).zip((0..).step_by(UNUSED.len()));
    let mut used = pages.filter(|(page, _)| !UNUSED.starts_with(page));
    used.any(|(page, start)| (start..start + page.len()).step_by(ALIGN).any(readable))
}

/// A replay in progress.
struct Replay {
    index: LogIndex,
    mark: Option<Mark>,
    /// The marks are lost.
    is_unmarked: bool,
    expected: Option<Expected>,
    end: u64,
    segment_is_empty: bool,
    /// Number and end of the batches of this segment that have no witness yet.
    unwitnessed: VecDeque<(u64, u64)>,
    witnessed_end: u64,
    /// The reason that there is no valid batch at `end`.
    loss: String,
}

impl Replay {
    fn new(marked: Marked) -> Self {
        Self {
            index: LogIndex::default(),
            mark: marked.newest,
            is_unmarked: marked.is_blank,
            expected: None,
            end: DATA_START,
            segment_is_empty: true,
            unwitnessed: VecDeque::new(),
            witnessed_end: DATA_START,
            loss: String::new(),
        }
    }

    /// Replays segment `number`. `self.end` is the end of the previous one.
    fn segment(
        &mut self,
        segments: &mut Segments,
        number: u64,
        image: &[u8],
        is_newest: bool,
    ) -> Result<(), LogError> {
        let path = segments.path(number);
        let flawed = |offset: u64, flaw: &str| error::corrupt(&path, offset, flaw);
        let header =
            SegmentHeader::decode(image).map_err(|flaw| error::header(&path, image, flaw))?;
        if header.number != number {
            return Err(flawed(0, "header of another segment"));
        }
        let mut expected = self.begin(segments, &header)?;
        let mut records = Vec::new();
        let flaw = loop {
            let offset = usize::try_from(self.end).unwrap_or(usize::MAX);
            match format::batch_at(image, offset, &expected, &mut records) {
                Ok(batch) => self.batch(&path, &batch, &records, &mut expected)?,
                Err(flaw) => break flaw,
            }
        };
        self.expected = Some(expected);
        self.loss = self.loss(flaw, image);
        let segment = segments.get_mut(number).ok_or_else(|| flawed(0, "it is not open"))?;
        segment.end = self.end;
        if is_newest {
            if self.has_witness(number, segment.written(image), &expected) {
                return Err(flawed(self.end, &self.loss));
            }
            segment.end_reading();
        }
        Ok(())
    }

    /// Checks that the segment follows what was read before, and returns the expected values of its
    /// first batch.
    fn begin(&mut self, segments: &Segments, header: &SegmentHeader) -> Result<Expected, LogError> {
        let SegmentHeader { number, first_batch, opening, previous_end, chain, salt, .. } = *header;
        if let Some(before) = &self.expected {
            let path = segments.path(number - 1);
            if self.end < previous_end {
                return Err(error::corrupt(&path, self.end, self.loss.as_str()));
            }
            if (self.end, before.batch, before.chain) != (previous_end, first_batch, chain) {
                return Err(error::corrupt(
                    &path,
                    previous_end,
                    "the next segment does not follow",
                ));
            }
        }
        self.end = DATA_START;
        self.witnessed_end = DATA_START;
        self.unwitnessed.clear();
        self.segment_is_empty = true;
        Ok(Expected { salt, segment: number, batch: first_batch, opening, chain })
    }

    fn batch(
        &mut self,
        path: &Path,
        batch: &Batch,
        records: &[Raw<'_>],
        expected: &mut Expected,
    ) -> Result<(), LogError> {
        for raw in records {
            let offset = raw.offset as u64;
            apply(&mut self.index, expected.segment, raw)
                .map_err(|what| error::corrupt(path, offset, what))?;
        }
        let number = batch.header.batch;
        self.end = batch.end as u64;
        self.segment_is_empty = false;
        self.check_mark(path, batch)?;
        self.unwitnessed.push_back((number, self.end));
        let marked = self.mark.filter(|mark| mark.segment == expected.segment);
        let synced = batch.header.synced.max(marked.map_or(0, |mark| mark.batch));
        while let Some((_, end)) = self.unwitnessed.front().filter(|(batch, _)| *batch <= synced) {
            self.witnessed_end = *end;
            self.unwitnessed.pop_front();
        }
        *expected = Expected {
            batch: number + 1,
            opening: batch.header.opening,
            chain: batch.chain,
            ..*expected
        };
        Ok(())
    }

    /// Checks that the batch with the mark's number is the one that was marked.
    fn check_mark(&self, path: &Path, batch: &Batch) -> Result<(), LogError> {
        let Some(mark) = self.mark else { return Ok(()) };
        let here = (batch.header.segment, batch.header.batch, batch.header.opening);
        if here == (mark.segment, mark.batch, mark.opening)
            && (batch.end as u64, batch.chain) != (mark.end, mark.chain)
        {
            return Err(error::corrupt(path, self.end, "another batch than the acknowledged one"));
        }
        Ok(())
    }

    /// Whether there is evidence that the missing batch was acknowledged.
    fn has_witness(&self, number: u64, image: &[u8], expected: &Expected) -> bool {
        let marked =
            self.mark.is_some_and(|mark| mark.segment == number && mark.batch >= expected.batch);
        let rest = usize::try_from(self.end).ok().and_then(|end| image.get(end..));
        // Without marks, a torn batch cannot be distinguished from a corrupt one. A batch written
        // by an opening is exempt, since no caller waits for it.
        let only_openings = expected.batch <= expected.opening + 1;
        let framing = Framing::of(image);
        let next = BatchHeader::decode(rest.unwrap_or_default(), framing).map(|(header, _)| header);
        let is_next = next.is_ok_and(|header| {
            (header.salt, header.segment, header.batch, header.opening)
                == (expected.salt, number, expected.batch, expected.opening)
        });
        marked
            || (self.is_unmarked && !only_openings && is_next)
            || has_batch(rest.unwrap_or_default(), framing, |header| {
                header.salt == expected.salt
                    && header.segment == number
                    && header.synced >= expected.batch
            })
    }

    /// Describes what is lost with the batch at `self.end`, as far as its records can be read.
    fn loss(&self, flaw: Flaw, image: &[u8]) -> String {
        let start = usize::try_from(self.end).unwrap_or(usize::MAX);
        let rest = image.get(start..).unwrap_or_default();
        let framing = Framing::of(image);
        let Ok((_, mut seed)) = BatchHeader::decode(rest, framing) else {
            return format!("{flaw}, in an acknowledged batch");
        };
        let mut at = start + framing.batch_header_bytes();
        while let Ok((raw, next)) = format::record_at(image, at, seed) {
            (at, seed) = (at + raw.bytes, next);
        }
        let name = record::guess_name(image.get(at..).unwrap_or_default());
        format!("{flaw}, in an acknowledged batch, from {at} on, apparently in {name}")
    }

    fn finish(self, image: &[u8], strays: Vec<u64>) -> Result<Replayed, LogError> {
        let Some(expected) = self.expected else {
            return Err(error::corrupt(Path::new(FILE_NAME), 0, "no segment was read"));
        };
        let at = |offset: u64| usize::try_from(offset).unwrap_or(usize::MAX);
        let tail = image.get(at(self.witnessed_end)..at(self.end)).unwrap_or_default();
        Ok(Replayed {
            index: self.index,
            expected,
            end: self.end,
            segment_is_empty: self.segment_is_empty,
            unsettled: Unsettled {
                segment_is_old: !format::is_current(image),
                unwitnessed: (self.witnessed_end, tail.to_vec()),
                strays,
            },
        })
    }
}

/// Applies `raw` to `index`.
pub(super) fn apply(index: &mut LogIndex, segment: u64, raw: &Raw<'_>) -> Result<(), String> {
    let decoded = record::decode(raw)?;
    let bytes = u32::try_from(raw.bytes).map_err(|_| "record is too long")?;
    let place = RecordLocation { segment, offset: raw.offset as u64, bytes, seed: raw.seed };
    let change = match &decoded {
        Decoded::Save { hard_state, entries } => {
            Change::Save { hard_state: *hard_state, first: entries.first, count: entries.count }
        }
        Decoded::Install { hard_state, base } => Change::Install { hard_state: *hard_state, base },
        Decoded::Compacted { base } => Change::Compacted { base },
        Decoded::State { hard_state, base, next } => {
            Change::State { hard_state: *hard_state, base: base.as_ref(), next: *next }
        }
        Decoded::Rewritten { entries } => {
            Change::Rewritten { first: entries.first, count: entries.count }
        }
        Decoded::Removed => Change::Removed,
    };
    let misfit = |Misfit { index, what }| format!("{what}: entry {index} of group {}", raw.group);
    index.apply(GroupId(raw.group), &change, place).map_err(misfit)
}
