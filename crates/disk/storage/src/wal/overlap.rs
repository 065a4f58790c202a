//! Appends a batch whose sync runs beside those of other batches.
//!
//! A network volume serves several writes at once, but the system writes one page at a time: a sync
//! waits for the end of its pages' earlier write-back. So each such batch is padded to the end of a
//! page. The padding is a group that is saved and removed at once, which every reader of the format
//! understands. Each sync has a handle of its own, since a failure is reported once to each handle.
//!
//! See `docs/decisions/0104-syncs-overlap-on-a-slow-disk.md`.

use std::{path::PathBuf, sync::Arc};

use quorate_node::{LogError, LogRecord};
use quorate_vfs::VfsFile;

use super::{
    SyncObserver, Wal,
    batch::{FRAME_BYTES, PADDING_BYTES_MIN},
    format::DATA_START,
    ledger::Ledger,
    marks::Mark,
};

/// The sync of a batch that is written. It runs on any thread, while the log takes more batches.
#[derive(Debug)]
#[must_use = "no later batch becomes durable until this is finished"]
pub struct PendingSync {
    handle: Box<dyn VfsFile>,
    path: PathBuf,
    mark: Mark,
    observer: Option<SyncObserver>,
    ledger: Arc<Ledger>,
}

impl PendingSync {
    /// The number of its batch.
    pub fn batch(&self) -> u64 {
        self.mark.batch
    }

    /// Syncs, and returns the last batch of the log that is durable. That is an earlier one while
    /// earlier syncs run, and may be a later one otherwise.
    ///
    /// # Errors
    /// Any error is final for the log.
    pub fn finish(self) -> Result<u64, LogError> {
        let Self { handle, path, mark, observer, ledger } = self;
        ledger.sync(&*handle, &path, observer.as_ref())?;
        ledger.end(&mark, handle, &path)
    }
}

impl Wal {
    /// Whether the disk allows [`Wal::append_overlapped`].
    pub fn may_overlap_syncs(&self) -> bool {
        self.segments.get(self.next.segment).is_some_and(|it| it.file.may_overlap_syncs())
    }

    /// Appends `records`, and returns their sync. With `None` the caller must
    /// [sync](quorate_node::LogStore::sync) the log instead, which also covers all earlier batches.
    /// Only for a log that [may overlap syncs](Wal::may_overlap_syncs).
    ///
    /// # Errors
    /// As [`append`](quorate_node::LogStore::append).
    pub fn append_overlapped(
        &mut self,
        records: &[LogRecord<'_>],
    ) -> Result<Option<PendingSync>, LogError> {
        self.check_usable()?;
        let rewrites = self.prepare(records, PADDING_BYTES_MIN)?;
        let segment = self.next.segment;
        // The handle must be older than the write, or it might not hear of that write's failure.
        let handle = self.ledger.take_handle(segment).or_else(|| self.segments.reopen(segment));
        if let Some(segment) = self.segments.get_mut(segment) {
            segment.use_single_pages();
        }
        let end = self.end + FRAME_BYTES + self.content_bytes(&rewrites, records);
        let padding_bytes = (end + PADDING_BYTES_MIN).next_multiple_of(DATA_START) - end;
        self.failed = true;
        self.write_batch(&rewrites, records, padding_bytes)?;
        self.failed = false;
        // Only the log's own sync retires a segment.
        let Some(handle) = handle.filter(|_| !self.is_oldest_dead()) else { return Ok(None) };
        let mark = self.last_mark();
        handle.note_sync_start();
        self.ledger.begin(mark);
        self.stats.syncs += 1;
        Ok(Some(PendingSync {
            handle,
            path: self.segments.path(segment),
            mark,
            observer: self.config.on_sync.clone(),
            ledger: Arc::clone(&self.ledger),
        }))
    }
}
