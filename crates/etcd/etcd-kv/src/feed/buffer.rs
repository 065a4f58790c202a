//! The newest entries of the feed, within a limit of bytes.
//!
//! Entries are kept as they are sent and archived: each is field 3 of a [`FeedBatch`]. So recording
//! one is a single copy, and holds no buffer of the log or of the network.

use std::collections::VecDeque;

use bytes::{BufMut, Bytes};
use prost::{
    DecodeError, Message,
    encoding::{decode_varint, encode_varint, encoded_len_varint},
};
use quorate_etcd_proto::etcdserverpb::AlarmRequest;

use super::{FeedBatch, FeedPosition};
use crate::{ApplyOutput, Command, Committed, FEATURE_LEVEL_RECORDS, schema::TOKEN_ROWS};

/// The capacity of a chunk, unless its first entry is larger.
const CHUNK_BYTES: usize = 64 << 10;
/// The most bytes that an entry has beyond its command and its setting.
const ENTRY_OVERHEAD_BYTES: usize = 64;

/// The protobuf keys of an entry in its batch, and of its fields.
const ENTRY_KEY: u8 = 0x1a;
const NUMBER_KEYS: [u8; 3] = [0x08, 0x10, 0x18];
const COMMAND_KEY: u8 = 0x22;
const MARK_KEY: u8 = 0x2d;
const SETTING_FIELD: u32 = 6;

/// A member's part of the feed. It always follows the applied position, and keeps entries only once
/// it is [started](Self::start).
#[derive(Debug)]
pub struct FeedBuffer {
    bytes_max: usize,
    is_started: bool,
    /// Oldest first, without a hole between them, and ending at `head`.
    chunks: VecDeque<Chunk>,
    capacity_bytes: usize,
    head: FeedPosition,
    /// The last index that has a time, and that time.
    dated: (u64, u64),
    last_self_dated: u64,
    stores_founded: u64,
}

/// The facts in the envelope of an entry. They are the default for an entry without a command.
#[derive(Clone, Copy, Debug, Default)]
pub struct FeedSource {
    /// Its proposal's random id.
    pub id: u64,
    /// Its leader's time, in Unix milliseconds.
    pub time_ms: Option<u64>,
}

/// The entries between two positions. All indexes after `after` have the term of `last`.
#[derive(Debug)]
struct Chunk {
    after: FeedPosition,
    last: FeedPosition,
    /// That of the buffer, as of `last`.
    dated: (u64, u64),
    entries: Vec<u8>,
}

/// The changes between two positions, encoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeedSlice {
    /// The position before the first entry.
    pub after: FeedPosition,
    /// The position that the next slice follows.
    pub last: FeedPosition,
    /// The time of its last index that has one, in Unix milliseconds; else 0.
    pub time_ms: u64,
    /// A [`FeedBatch`] without its positions.
    pub entries: Bytes,
}

/// Why a buffer cannot continue from a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FeedMiss {
    /// The buffer begins later.
    Gone,
    /// The member has not applied that index.
    Ahead,
    /// The member had another position at that index.
    Diverged,
}

impl FeedSlice {
    /// Decodes the entries.
    pub fn into_batch(self) -> Result<FeedBatch, DecodeError> {
        Ok(FeedBatch { after: self.after, last: self.last, ..FeedBatch::decode(self.entries)? })
    }
}

impl FeedBuffer {
    /// A buffer for a state at `head`. It holds `bytes_max`, or else one chunk.
    pub fn new(head: FeedPosition, bytes_max: usize) -> Self {
        Self {
            bytes_max,
            is_started: false,
            chunks: VecDeque::new(),
            capacity_bytes: 0,
            head,
            dated: (0, 0),
            last_self_dated: 0,
            stores_founded: 0,
        }
    }

    /// Keeps the entries from now on.
    pub fn start(&mut self) {
        self.is_started = true;
    }

    /// Whether entries are kept.
    pub fn is_started(&self) -> bool {
        self.is_started
    }

    /// The newest position.
    pub fn head(&self) -> FeedPosition {
        self.head
    }

    /// The oldest position from which it can continue.
    pub fn tail(&self) -> FeedPosition {
        self.chunks.front().map_or(self.head, |chunk| chunk.after)
    }

    /// The last index that has this member's time in place of its leader's; 0 if none has.
    pub fn last_self_dated(&self) -> u64 {
        self.last_self_dated
    }

    /// The index at which the stores of regions were bootstrapped, if it has recorded that entry.
    pub fn stores_founded(&self) -> Option<u64> {
        Some(self.stores_founded).filter(|index| *index > 0)
    }

    /// The memory that it holds.
    pub fn capacity_bytes(&self) -> usize {
        self.capacity_bytes
    }

    /// About the size of the entries after `index`.
    pub fn bytes_after(&self, index: u64) -> usize {
        let later = self.chunks.iter().rev().take_while(|chunk| chunk.last.index > index);
        later.map(|chunk| chunk.entries.len()).sum()
    }

    /// Drops all entries, and continues at a state that they do not lead to.
    pub fn skip_to(&mut self, head: FeedPosition) {
        self.chunks.clear();
        (self.capacity_bytes, self.head) = (0, head);
    }

    /// Records the entries that led to `output`, and so to a state at the feature level `level`.
    /// Those without their leader's time get `own_ms`, this member's.
    pub fn record<'a>(
        &mut self,
        run: impl Iterator<Item = (Committed<'a>, FeedSource)>,
        output: &ApplyOutput,
        level: u8,
        own_ms: u64,
    ) {
        self.stores_founded = output.stores_founded.unwrap_or(self.stores_founded);
        let mut results = output.kinds.iter().zip(&output.replies).zip(&output.reached);
        for (Committed { index, term, command, .. }, FeedSource { id, time_ms }) in run {
            // Among leaders' times, Raft's own entries get none: a lagging member's would be later
            // than those of the entries that follow.
            if let Some(time_ms) = time_ms {
                self.dated = (index, time_ms);
            } else if command.is_some() || level < FEATURE_LEVEL_RECORDS {
                self.dated = (index, own_ms);
                self.last_self_dated = index;
            }
            let unchanged = FeedPosition { index, term, ..self.head };
            let Some((command, ((kind, reply), &revision))) =
                command.and_then(|command| Some((command, results.next()?)))
            else {
                self.push(unchanged, None, &[]);
                continue;
            };
            let is_same = revision == unchanged.revision;
            let marked = || {
                let mark = u32::try_from(id % u64::from(u32::MAX)).unwrap_or(0) + 1;
                FeedPosition { index, term, revision, mark }
            };
            match kind.rows {
                _ if reply.is_err() && is_same => self.push(unchanged, None, &[]),
                Some(rows) if rows.archive.is_transferred() => {
                    self.push(marked(), Some(command), &[]);
                }
                // Release 0.5.0 passes the key for tokens on. Its members must agree with this one
                // on every position, so an entry without effect stands in for the key.
                Some(rows) if *rows == TOKEN_ROWS => {
                    self.push(marked(), Some(&read_alarms()), &[]);
                }
                Some(_) if is_same => {
                    let mut setting = Vec::new();
                    if let Some((_, change)) = output.settings.iter().find(|(at, _)| *at == index) {
                        prost::encoding::message::encode(SETTING_FIELD, change, &mut setting);
                    }
                    let command = (!setting.is_empty()).then(read_alarms);
                    self.push(unchanged, command.as_deref(), &setting);
                }
                // A base lacks the records on which the effect of any other command depends.
                _ => self.skip_to(FeedPosition { index, term, revision, mark: 0 }),
            }
        }
    }

    /// The entries after a position: all, or at least `bytes` and at most one chunk more.
    pub fn read(&self, after: FeedPosition, bytes: usize) -> Result<FeedSlice, FeedMiss> {
        if after.index > self.head.index {
            return Err(FeedMiss::Ahead);
        }
        if after.index < self.tail().index {
            return Err(FeedMiss::Gone);
        }
        let first = self.chunks.partition_point(|chunk| chunk.last.index <= after.index);
        let (own, mut skipped) = self.chunks.get(first).map_or((self.head, 0), |it| it.seek(after));
        if !own.agrees_with(&after) {
            return Err(FeedMiss::Diverged);
        }
        let mut parts = Vec::new();
        let mut length = 0;
        let mut last = own;
        let mut time_ms = 0;
        for chunk in self.chunks.range(first..) {
            let part = chunk.entries.get(std::mem::take(&mut skipped)..).unwrap_or_default();
            parts.push(part);
            (length, last) = (length + part.len(), chunk.last);
            if chunk.dated.0 > after.index {
                time_ms = chunk.dated.1;
            }
            if length >= bytes {
                break;
            }
        }
        let after = FeedPosition { mark: own.mark.max(after.mark), ..own };
        last.mark = if last.mark == 0 { after.mark } else { last.mark };
        Ok(FeedSlice { after, last, time_ms, entries: parts.concat().into() })
    }

    /// `setting` is the entry's encoded field, or empty.
    fn push(&mut self, position: FeedPosition, command: Option<&[u8]>, setting: &[u8]) {
        let bytes = command.map_or(0, |it| it.len() + setting.len() + ENTRY_OVERHEAD_BYTES);
        let fits = |chunk: &Chunk| {
            chunk.last.term == position.term
                && chunk.entries.capacity() - chunk.entries.len() >= bytes
        };
        if !self.chunks.back().is_some_and(fits) {
            self.begin_chunk(bytes.max(CHUNK_BYTES));
        }
        self.head = position;
        let Some(chunk) = self.chunks.back_mut() else { return };
        (chunk.last, chunk.dated) = (position, self.dated);
        if let Some(command) = command {
            encode(position, self.dated.1, command, setting, &mut chunk.entries);
        }
    }

    fn begin_chunk(&mut self, bytes: usize) {
        // Requests of 33 KiB would otherwise leave half of the buffer unused.
        if let Some(full) = self.chunks.back_mut().map(|chunk| &mut chunk.entries)
            && full.capacity() - full.len() > CHUNK_BYTES / 8
        {
            self.capacity_bytes -= full.capacity();
            *full = full.clone();
            self.capacity_bytes += full.capacity();
        }
        let entries = Vec::with_capacity(bytes);
        self.capacity_bytes += entries.capacity() + size_of::<Chunk>();
        while self.capacity_bytes > self.bytes_max
            && let Some(oldest) = self.chunks.pop_front()
        {
            self.capacity_bytes -= oldest.entries.capacity() + size_of::<Chunk>();
        }
        self.chunks.push_back(Chunk { after: self.head, last: self.head, dated: (0, 0), entries });
    }
}

impl Chunk {
    /// This member's position at the index of `wanted`, and the offset of the entries after it.
    fn seek(&self, wanted: FeedPosition) -> (FeedPosition, usize) {
        if wanted.index == self.after.index {
            return (self.after, 0);
        }
        let mut own = FeedPosition { index: wanted.index, term: self.last.term, ..self.after };
        let mut rest = self.entries.as_slice();
        while let Some((entry, next)) = peek(rest).filter(|(entry, _)| entry.index <= own.index) {
            (own.revision, own.mark, rest) = (entry.revision, entry.mark, next);
        }
        (own, self.entries.len() - rest.len())
    }
}

/// A command without effect.
fn read_alarms() -> Bytes {
    Command::Alarm(AlarmRequest::default()).encode()
}

/// Appends an entry. Every number is written, so that [`peek`] finds each in its place.
fn encode(position: FeedPosition, time_ms: u64, command: &[u8], setting: &[u8], out: &mut Vec<u8>) {
    let numbers = [position.index, time_ms, position.revision.cast_unsigned()];
    let command_bytes = command.len() as u64;
    let varints = numbers.into_iter().chain([command_bytes]).map(|it| 1 + encoded_len_varint(it));
    out.put_u8(ENTRY_KEY);
    let rest_bytes = command.len() + setting.len() + 1 + size_of::<u32>();
    encode_varint((varints.sum::<usize>() + rest_bytes) as u64, out);
    for (key, number) in NUMBER_KEYS.into_iter().zip(numbers) {
        out.put_u8(key);
        encode_varint(number, out);
    }
    out.put_u8(COMMAND_KEY);
    encode_varint(command_bytes, out);
    out.extend_from_slice(command);
    if !setting.is_empty() {
        out.extend_from_slice(setting);
    }
    out.put_u8(MARK_KEY);
    out.put_u32_le(position.mark);
}

/// The first entry's position without its term, and the bytes after that entry.
fn peek(mut entries: &[u8]) -> Option<(FeedPosition, &[u8])> {
    let field = |bytes: &mut &[u8]| {
        *bytes = bytes.get(1..)?;
        decode_varint(bytes).ok()
    };
    let length = usize::try_from(field(&mut entries)?).ok()?;
    let (mut entry, rest) = entries.split_at_checked(length)?;
    let index = field(&mut entry)?;
    let _ = field(&mut entry)?;
    let revision = field(&mut entry)?;
    let mark = u32::from_le_bytes(*entry.last_chunk()?);
    Some((FeedPosition { index, term: 0, revision: revision.cast_signed(), mark }, rest))
}
