//! The write-ahead log: one for all groups of a node.
//!
//! **A round.** All records of a round become one batch: a header, the records, a footer. It is
//! encoded once into a reused buffer, written with one call, and made durable with one `fdatasync`.
//! Large payloads are not copied into the buffer: the write gathers them from where they are.
//! A batch is atomic, and so are the term, the vote and the entries of a save. Every record's
//! CRC32C is seeded with that of the previous one, so a record is valid only where it was written.
//! The format is in `docs/formats/wal.md`.
//!
//! **Acknowledgement.** After a successful sync, and before it is reported, a mark in a second file
//! names the batch; the next batch's header and the next segment's header confirm it. At start-up,
//! an invalid tail without such evidence was never acknowledged, and is truncated. An invalid tail
//! with evidence is corrupt, and gives [`LogError::Corrupt`]. The log never truncates acknowledged
//! data (Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018).
//!
//! **Overlapped syncs.** On a slow disk, a batch may be appended while earlier ones are being
//! synced; see [`Wal::append_overlapped`].
//!
//! **Space.** Segments are preallocated and recycled; a new file is prewritten a little ahead of
//! small batches. The first batch of each segment holds the state of every group, so only entries
//! keep old segments alive. When more than half of the closed segments (and one segment more) is
//! dead, the oldest one's live entries are copied forward, a bounded amount per round, until it can
//! be retired. A segment is retired only after the records that made it dead are synced.
//! A recycled file keeps its old bytes, until [`Wal::begin_erasure`] has all files replaced.
//!
//! **Order of durability**, which the code below keeps: batch, sync, mark, report; a full segment's
//! sync, then the next one's name, then its header, then its first batch; the sync of a compaction
//! or copy, then the old segment's retirement.
//!
//! **A failure is fatal.** After a failed write or sync every later call is refused. After a
//! restart the bytes without evidence of a sync are written and synced again before anything else,
//! since the system may have marked them clean without storing them.
//!
//! Left out: direct I/O and `io_uring` (no gain was measured), compression, encryption, a sparse
//! index for recovery (all of the log is read at start-up, and checked, a segment at a time), and
//! the repair of damaged entries, which is the peers' work.

mod batch;
mod config;
mod erasure;
mod error;
mod format;
mod fuzz;
mod index;
mod ledger;
mod marks;
mod overlap;
mod reading;
mod record;
mod recover;
mod rewrite;
mod salvage;
mod segments;
#[cfg(test)]
mod tests;
mod window;

use std::{collections::BTreeMap, io, path::Path, sync::Arc};

use quorate_node::{Entry, GroupLog, LogError, LogRecord, LogStore};
use quorate_raft::{EntryMeta, EntryRange, GroupId, Index};

pub use self::config::{
    BATCH_BYTES_MAX, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, SyncObserver, WalConfig, WalStats,
};
#[doc(hidden)]
pub use self::fuzz::{decode_records, decode_segment, forged_headers};
use self::{
    batch::{FRAME_BYTES, records_bytes, rewrites_bytes},
    format::{BatchWriter, DATA_START, Expected, SegmentHeader},
    index::{GroupState, LogIndex},
    ledger::Ledger,
    marks::{Mark, Marks},
    reading::Run,
    recover::{Replayed, Unsettled},
    rewrite::{Rewrite, RewriteQueue},
    segments::Segments,
};
pub use self::{overlap::PendingSync, salvage::salvage_entries};
use quorate_vfs::Vfs;

const LOCK_FILE_NAME: &str = "LOCK";

/// The write-ahead log of a node. See the module documentation.
#[derive(Debug)]
pub struct Wal {
    segments: Segments,
    index: LogIndex,
    writer: BatchWriter,
    /// The expected header values of the next batch.
    next: Expected,
    /// Its offset in the current segment.
    end: u64,
    /// The segment has no batch yet, so the next one must record the state of every group.
    checkpoint_due: bool,
    /// A write or a sync failed, or is under way.
    failed: bool,
    rewrites: RewriteQueue,
    stats: WalStats,
    config: WalConfig,
    /// The last field, since it holds the directory's lock.
    ledger: Arc<Ledger>,
}

impl Wal {
    /// Opens the log in `dir`, creating the directory if needed, and returns each group's state
    /// without the content of entries. Content is held one segment at a time, and none remains in
    /// memory on return. The directory is locked until the log is dropped. Everything recovered is
    /// durable on return.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] when acknowledged bytes are damaged or missing; no segment that holds
    /// any is modified. [`LogError::Io`] with `WouldBlock` when the log is already open.
    pub fn open(
        vfs: Arc<dyn Vfs>,
        dir: &Path,
        config: WalConfig,
    ) -> Result<(Self, BTreeMap<GroupId, GroupLog<EntryMeta>>), LogError> {
        vfs.create_dir_all(dir).map_err(|e| error::io(dir, "make the directory", e))?;
        let lock_path = dir.join(LOCK_FILE_NAME);
        let lock = vfs.lock(&lock_path).map_err(|e| error::io(&lock_path, "lock", e))?;
        let found = segments::find(&*vfs, dir)?;
        let (marks, marked) = Marks::open(&*vfs, dir)?;
        let segment_bytes = config
            .segment_bytes
            .clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX)
            .next_multiple_of(DATA_START);
        let limits = (segment_bytes, config.spare_segments_max);
        let config = WalConfig { segment_bytes, ..config };
        let mut segments = Segments::new(vfs, dir, limits, &found);
        let replayed = match recover::replay(&mut segments, &found.numbers, marked)? {
            Some(replayed) => replayed,
            None => begin(&mut segments)?,
        };
        let mut wal = Self {
            segments,
            index: replayed.index,
            writer: BatchWriter::default(),
            next: replayed.expected,
            end: replayed.end,
            checkpoint_due: replayed.segment_is_empty,
            failed: false,
            rewrites: RewriteQueue::default(),
            stats: WalStats::default(),
            config,
            ledger: Arc::new(Ledger::new(marks, lock, replayed.expected.batch - 1)),
        };
        let groups = wal.recovered()?;
        wal.announce(&replayed.unsettled)?;
        Ok((wal, groups))
    }

    /// Counters and sizes.
    pub fn stats(&self) -> WalStats {
        WalStats {
            segments: self.segments.count() as u64,
            spare_segments: self.segments.spare_count() as u64,
            total_bytes: self.segments.total_bytes(),
            live_bytes: self.index.usage().total().bytes,
            ..self.stats
        }
    }

    /// The bytes that it can write without a new file: the rest of its segment, and its spare ones.
    pub fn unused_bytes(&self) -> u64 {
        let size_bytes = self.segments.get(self.next.segment).map_or(0, |it| it.size_bytes);
        size_bytes.saturating_sub(self.end)
            + self.segments.spare_count() as u64 * self.config.segment_bytes
    }

    /// The group whose entries pin the oldest segment, when it is not the current one: compacting
    /// it frees space first.
    pub fn oldest_group(&self) -> Option<GroupId> {
        let oldest = self.segments.oldest().filter(|oldest| *oldest < self.next.segment)?;
        self.index.spans_in(oldest).first().map(|(group, _)| *group)
    }

    /// The recovered state of all groups.
    fn recovered(&self) -> Result<BTreeMap<GroupId, GroupLog<EntryMeta>>, LogError> {
        let mut groups = BTreeMap::new();
        for (group, state) in self.index.groups() {
            let entries = self.metas(group, state)?;
            let hard_state = state.hard_state;
            let base = state.base.clone();
            groups.insert(group, GroupLog { hard_state, base, entries });
        }
        Ok(groups)
    }

    /// The metadata of all entries of a group. Their content is read one run at a time.
    fn metas(&self, group: GroupId, state: &GroupState) -> Result<Vec<EntryMeta>, LogError> {
        let mut metas = Vec::new();
        let mut at = state.first();
        let last = state.next - 1;
        while at <= last {
            let unavailable = LogError::Unavailable { group, index: Index(at) };
            let run = Run::plan(state, at, last, u64::MAX).ok_or(unavailable)?;
            run.read(&self.segments, group, at, |index, entry| {
                metas.push(entry.meta);
                at = index + 1;
                index < last
            })?;
        }
        Ok(metas)
    }

    /// Entries `first..=last`, all of them in the log, up to `bytes_max` bytes of content but at
    /// least one.
    fn read_from(
        &self,
        group: GroupId,
        first: u64,
        last: u64,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, LogError> {
        let mut entries = Vec::new();
        let mut at = first;
        let mut bytes = 0_u64;
        while at <= last && (bytes < bytes_max || entries.is_empty()) {
            let room = bytes_max - bytes.min(bytes_max);
            let state = self.index.group(group);
            let run = state.and_then(|state| Run::plan(state, at, last, room));
            let unavailable = LogError::Unavailable { group, index: Index(at) };
            run.ok_or(unavailable)?.read(&self.segments, group, at, |index, entry| {
                bytes = bytes.saturating_add(entry.payload.len() as u64);
                let wanted = index <= last && (entries.is_empty() || bytes <= bytes_max);
                if wanted {
                    entries.push(entry);
                    at = index + 1;
                }
                wanted
            })?;
            if bytes > bytes_max {
                break;
            }
        }
        Ok(entries)
    }

    /// Makes recovered data without a witness durable, and writes a first batch for this opening,
    /// so that bytes from an earlier opening can never pass for later batches.
    fn announce(&mut self, found: &Unsettled) -> Result<(), LogError> {
        self.failed = true;
        let (start, tail) = &found.unwitnessed;
        if !tail.is_empty() {
            self.write_current(tail, *start)?;
            self.sync_current()?;
        }
        self.next.opening += 1;
        if found.segment_is_old {
            self.begin_segment(FRAME_BYTES + self.checkpoint_bytes())?;
        }
        self.make_room(0)?;
        self.write_batch(&[], &[], 0)?;
        self.sync_batches()?;
        self.ledger.sync_marks()?;
        found.strays.iter().try_for_each(|number| self.segments.retire_file(*number, 0))?;
        self.failed = false;
        Ok(())
    }

    fn check_usable(&self) -> Result<(), LogError> {
        if self.failed || self.ledger.has_failed() {
            return Err(error::failed_before(self.segments.dir()));
        }
        Ok(())
    }

    /// Makes room for a batch of `records` and `spare_bytes` more. Returns the entries that the
    /// batch also copies forward.
    #[inline]
    fn prepare(
        &mut self,
        records: &[LogRecord<'_>],
        spare_bytes: u64,
    ) -> Result<Vec<Rewrite>, LogError> {
        let wanted_bytes = records_bytes(records);
        if wanted_bytes > BATCH_BYTES_MAX {
            let what = format!("append {wanted_bytes} bytes, more than {BATCH_BYTES_MAX}");
            return Err(error::io(self.segments.dir(), &what, io::ErrorKind::InvalidInput.into()));
        }
        let wanted_bytes = wanted_bytes + spare_bytes;
        let mut rewrites = self.plan_rewrites()?;
        match self.make_room(wanted_bytes + rewrites_bytes(&rewrites)) {
            // Skip copying on a full disk; the records alone may still fit.
            Err(LogError::Full { .. }) if !rewrites.is_empty() => {
                rewrites.clear();
                self.make_room(wanted_bytes)?;
            }
            other => other?,
        }
        Ok(rewrites)
    }

    /// Begins another segment when a batch with records of `records_bytes` does not fit into this
    /// one.
    fn make_room(&mut self, records_bytes: u64) -> Result<(), LogError> {
        let size_bytes = self.segments.get(self.next.segment).map_or(0, |s| s.size_bytes);
        let checkpoint = if self.checkpoint_due { self.checkpoint_bytes() } else { 0 };
        if self.end + FRAME_BYTES + checkpoint + records_bytes <= size_bytes {
            return Ok(());
        }
        if self.ledger.synced() + 1 < self.next.batch {
            self.sync()?;
        }
        let needed_bytes = FRAME_BYTES + self.checkpoint_bytes() + records_bytes;
        self.begin_segment(needed_bytes)
    }

    /// Starts the next segment. The current one must be fully durable.
    fn begin_segment(&mut self, needed_bytes: u64) -> Result<(), LogError> {
        let header = SegmentHeader {
            number: self.next.segment + 1,
            size_bytes: 0,
            first_batch: self.next.batch,
            opening: self.next.opening,
            previous_end: self.end,
            chain: self.next.chain,
            salt: 0,
        };
        let created = self.segments.create(header, needed_bytes);
        self.failed |= matches!(created, Err(ref error) if !matches!(error, LogError::Full { .. }));
        self.next.salt = created?;
        self.next.segment += 1;
        self.end = DATA_START;
        self.checkpoint_due = true;
        Ok(())
    }

    fn write_current(&self, bytes: &[u8], offset: u64) -> Result<(), LogError> {
        write_at(&self.segments, self.next.segment, &[bytes], offset)
    }

    /// Syncs the current segment's file.
    fn sync_current(&mut self) -> Result<(), LogError> {
        let Some(segment) = self.segments.get(self.next.segment) else { return Ok(()) };
        self.ledger.sync(&*segment.file, &segment.path, self.config.on_sync.as_ref())?;
        self.stats.syncs += 1;
        Ok(())
    }

    /// Makes all batches durable, writes the mark, and retires dead segments.
    fn sync_batches(&mut self) -> Result<(), LogError> {
        self.sync_current()?;
        self.ledger.confirm(&self.last_mark(), self.segments.dir())?;
        while self.is_oldest_dead() {
            self.ledger.close_handles();
            self.segments.retire_oldest()?;
        }
        Ok(())
    }

    /// The mark of the last batch that was written.
    fn last_mark(&self) -> Mark {
        let Expected { segment, batch, opening, chain, .. } = self.next;
        Mark { batch: batch - 1, opening, segment, end: self.end, chain }
    }

    /// Whether the oldest segment can be retired once all batches are durable.
    fn is_oldest_dead(&self) -> bool {
        let closed = self.segments.oldest().filter(|oldest| *oldest < self.next.segment);
        closed.is_some_and(|oldest| self.index.usage().of(oldest).spans == 0)
    }
}

impl LogStore for Wal {
    fn append(&mut self, records: &[LogRecord<'_>]) -> Result<(), LogError> {
        self.check_usable()?;
        if records.is_empty() {
            return Ok(());
        }
        let rewrites = self.prepare(records, 0)?;
        self.failed = true;
        self.write_batch(&rewrites, records, 0)?;
        self.failed = false;
        Ok(())
    }

    fn sync(&mut self) -> Result<(), LogError> {
        self.check_usable()?;
        if self.ledger.synced() + 1 < self.next.batch {
            self.failed = true;
            self.sync_batches()?;
            self.failed = false;
        }
        Ok(())
    }

    fn read(
        &mut self,
        group: GroupId,
        range: EntryRange,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, LogError> {
        let unavailable = LogError::Unavailable { group, index: range.first };
        let Some(state) = self.index.group(group) else { return Err(unavailable) };
        let last = range.last.0.min(state.next - 1);
        if range.first.0 < state.first() || range.first.0 > last {
            return Err(unavailable);
        }
        self.read_from(group, range.first.0, last, bytes_max)
    }
}

/// Creates the first segment of a new log.
fn begin(segments: &mut Segments) -> Result<Replayed, LogError> {
    let header = SegmentHeader {
        number: 1,
        size_bytes: 0,
        first_batch: 1,
        opening: 0,
        previous_end: 0,
        chain: 0,
        salt: 0,
    };
    let salt = segments.create(header, 0)?;
    Ok(Replayed {
        index: LogIndex::default(),
        expected: Expected { salt, segment: 1, batch: 1, opening: 0, chain: 0 },
        end: DATA_START,
        segment_is_empty: true,
        unsettled: Unsettled::default(),
    })
}

fn write_at(
    segments: &Segments,
    number: u64,
    parts: &[&[u8]],
    offset: u64,
) -> Result<(), LogError> {
    let path = || segments.path(number);
    let gone = || error::io(&path(), "write", io::ErrorKind::NotFound.into());
    let segment = segments.get(number).ok_or_else(gone)?;
    let written = match parts {
        [only] => segment.file.write_all_at(only, offset),
        _ => segment.file.write_parts_at(parts, offset),
    };
    written.map_err(|e| error::io(&path(), "write", e))
}
