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
        self, ALIGN, BATCH_HEADER_BYTES, BATCH_MAGIC, Batch, BatchHeader, DATA_START, Expected,
        FOOTER_BYTES, Flaw, Framing, Raw, SEGMENT_HEADER_BYTES, SegmentHeader, UNKNOWN_VERSION,
    },
    index::{Change, LogIndex, Misfit, RecordLocation},
    marks::{FILE_NAME, Mark, Marked},
    record::{self, Decoded},
    segments::{Segment, Segments},
    window::{PIECE_BYTES, Window},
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
    discard_unborn(segments, &mut numbers, mark)?;
    check_newest(segments, numbers.last().copied(), mark)?;
    let Some(newest) = numbers.last().copied() else { return Ok(None) };
    let strays = split_strays(&mut numbers);
    let mut replay = Replay::new(marked);
    for number in &numbers {
        replay.segment(segments, *number, *number == newest)?;
    }
    if let Some((group, index)) = replay.index.gap() {
        let what = format!("entry {index} of group {group} is missing, and the segment it was in");
        let oldest = numbers.first().copied().unwrap_or(1);
        return Err(error::corrupt(&segments.path(oldest.saturating_sub(1)), 0, what));
    }
    replay.finish(strays).map(Some)
}

/// Discards the newest segment if its creation was interrupted before its header was durable, and
/// so before any batch was written to it.
fn discard_unborn(
    segments: &mut Segments,
    numbers: &mut Vec<u64>,
    mark: Option<Mark>,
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
    let segment = segments.open(newest)?;
    let only = newest != 1 && !numbers.contains(&(newest - 1));
    let marked = mark.is_some_and(|mark| mark.segment >= newest);
    // Check only the position of the first batch. Later positions may hold a client's bytes, and
    // without a header there is no salt to distinguish them.
    let mut window = Window::default();
    let bytes = window.at(segment, position(DATA_START), BATCH_HEADER_BYTES)?;
    let is_begun = [Framing::Salted, Framing::Unsalted].into_iter().any(|framing| {
        let first = BatchHeader::decode(bytes, framing);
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

fn position(offset: u64) -> usize {
    usize::try_from(offset).unwrap_or(usize::MAX)
}

/// A batch that has no witness yet.
struct UnwitnessedBatch {
    number: u64,
    end: u64,
    /// As they were checked; a second read might give others.
    bytes: Vec<u8>,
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
    segment_is_old: bool,
    /// Only of the newest segment, since a successor witnesses all batches of another.
    unwitnessed: VecDeque<UnwitnessedBatch>,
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
            segment_is_old: false,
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
        is_newest: bool,
    ) -> Result<(), LogError> {
        let path = segments.path(number);
        let path_before = segments.path(number.saturating_sub(1));
        let flawed = |offset: u64, flaw: &str| error::corrupt(&path, offset, flaw);
        let segment = segments.open(number)?;
        let mut window = Window::default();
        let head = window.at(segment, 0, SEGMENT_HEADER_BYTES)?;
        let header =
            SegmentHeader::decode(head).map_err(|flaw| error::header(&path, head, flaw))?;
        if header.number != number {
            return Err(flawed(0, "header of another segment"));
        }
        let framing = Framing::of(head);
        self.segment_is_old = !format::is_current(head);
        let mut expected = self.begin(&path_before, &header)?;
        self.loss = loop {
            let offset = position(self.end);
            let next =
                BatchHeader::decode(window.at(segment, offset, BATCH_HEADER_BYTES)?, framing);
            // Without the salt it may be a client's bytes, with any length.
            let next = next.ok().filter(|(next, _)| next.salt == expected.salt);
            let length = next.map_or(0, |(next, _)| position(next.records_bytes.into()));
            let length = length.saturating_add(BATCH_HEADER_BYTES + FOOTER_BYTES);
            let bytes = window.at(segment, offset, length)?;
            let mut records = Vec::new();
            match format::batch_at(bytes, offset, framing, &expected, &mut records) {
                Ok(batch) => {
                    self.batch(&path, &batch, &records, &mut expected)?;
                    if is_newest {
                        self.note_witnesses(&batch, bytes.get(..batch.end - offset).unwrap_or(&[]));
                    }
                }
                Err(flaw) => break loss(flaw, bytes, offset, framing),
            }
        };
        self.expected = Some(expected);
        segment.end = self.end;
        if is_newest {
            if self.has_witness(segment, &mut window, framing, &expected)? {
                return Err(flawed(self.end, &self.loss));
            }
            segment.end_reading();
        }
        Ok(())
    }

    /// Checks that the segment follows what was read before, and returns the expected values of its
    /// first batch.
    fn begin(&mut self, path_before: &Path, header: &SegmentHeader) -> Result<Expected, LogError> {
        let SegmentHeader { number, first_batch, opening, previous_end, chain, salt, .. } = *header;
        if let Some(before) = &self.expected {
            if self.end < previous_end {
                return Err(error::corrupt(path_before, self.end, self.loss.as_str()));
            }
            if (self.end, before.batch, before.chain) != (previous_end, first_batch, chain) {
                return Err(error::corrupt(
                    path_before,
                    previous_end,
                    "the next segment does not follow",
                ));
            }
        }
        self.end = DATA_START;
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
        *expected = Expected {
            batch: number + 1,
            opening: batch.header.opening,
            chain: batch.chain,
            ..*expected
        };
        Ok(())
    }

    /// Keeps the `bytes` of a batch of the newest segment, until a witness shows it to be durable.
    fn note_witnesses(&mut self, batch: &Batch, bytes: &[u8]) {
        let marked = self.mark.filter(|mark| mark.segment == batch.header.segment);
        let synced = batch.header.synced.max(marked.map_or(0, |mark| mark.batch));
        let number = batch.header.batch;
        let bytes = if number > synced { bytes.to_vec() } else { Vec::new() };
        self.unwitnessed.push_back(UnwitnessedBatch { number, end: self.end, bytes });
        while let Some(witnessed) = self.unwitnessed.pop_front_if(|it| it.number <= synced) {
            self.witnessed_end = witnessed.end;
        }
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
    fn has_witness(
        &self,
        segment: &Segment,
        window: &mut Window,
        framing: Framing,
        expected: &Expected,
    ) -> Result<bool, LogError> {
        let number = expected.segment;
        let marked =
            self.mark.is_some_and(|mark| mark.segment == number && mark.batch >= expected.batch);
        // Without marks, a torn batch cannot be distinguished from a corrupt one. A batch written
        // by an opening is exempt, since no caller waits for it.
        let only_openings = expected.batch <= expected.opening + 1;
        let next = window.at(segment, position(self.end), BATCH_HEADER_BYTES)?;
        let is_next = BatchHeader::decode(next, framing).is_ok_and(|(header, _)| {
            (header.salt, header.segment, header.batch, header.opening)
                == (expected.salt, number, expected.batch, expected.opening)
        });
        if marked || (self.is_unmarked && !only_openings && is_next) {
            return Ok(true);
        }
        let is_witness = |header: &BatchHeader| {
            header.salt == expected.salt
                && header.segment == number
                && header.synced >= expected.batch
        };
        // The pieces overlap, since a header may begin at the end of one.
        for start in (self.end..segment.unwritten_from()).step_by(PIECE_BYTES) {
            let piece = window.at(segment, position(start), PIECE_BYTES + BATCH_HEADER_BYTES)?;
            if has_batch(piece, framing, is_witness) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn finish(self, strays: Vec<u64>) -> Result<Replayed, LogError> {
        let Some(expected) = self.expected else {
            return Err(error::corrupt(Path::new(FILE_NAME), 0, "no segment was read"));
        };
        let tail = self.unwitnessed.into_iter().flat_map(|batch| batch.bytes).collect();
        Ok(Replayed {
            index: self.index,
            expected,
            end: self.end,
            segment_is_empty: self.segment_is_empty,
            unsettled: Unsettled {
                segment_is_old: self.segment_is_old,
                unwitnessed: (self.witnessed_end, tail),
                strays,
            },
        })
    }
}

/// Describes what is lost with the batch in `bytes`, which lie at `offset`, as far as its records
/// can be read.
fn loss(flaw: Flaw, bytes: &[u8], offset: usize, framing: Framing) -> String {
    let Ok((_, mut seed)) = BatchHeader::decode(bytes, framing) else {
        return format!("{flaw}, in an acknowledged batch");
    };
    let mut at = framing.batch_header_bytes();
    while let Ok((raw, next)) = format::record_at(bytes, at, seed) {
        (at, seed) = (at + raw.bytes, next);
    }
    let name = record::guess_name(bytes.get(at..).unwrap_or_default());
    format!("{flaw}, in an acknowledged batch, from {} on, apparently in {name}", offset + at)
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
