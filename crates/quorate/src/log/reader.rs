//! Reads entries beside the Raft loop, which owns the log.

use std::sync::{Arc, Weak};

use anyhow::{Context, ensure};
use parking_lot::Mutex;
use quorate_host::{HostLog, OpenLog};
use quorate_node::{Entry, LogError, LogRecord, LogStore};
use quorate_raft::{EntryRange, GroupId, Index};
use quorate_storage::wal::PendingSync;

use crate::reserve::Reserve;

type Log = Mutex<Box<dyn HostLog>>;

/// A second way to the log, which does not keep it open.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogReader(Weak<Log>);

impl LogReader {
    /// From now on, reads the log that it returns. That log tells `reserve` of its room.
    pub(crate) fn share(&mut self, (log, groups): OpenLog, reserve: &Arc<Reserve>) -> OpenLog {
        reserve.note_log(0, log.unused_bytes());
        let log = Arc::new(Mutex::new(log));
        self.0 = Arc::downgrade(&log);
        (Box::new(Shared(log, Arc::clone(reserve))), groups)
    }

    /// All entries of `range`. Writes wait meanwhile, so that no leader replaces a part of them.
    pub(crate) fn read(
        &self,
        group: GroupId,
        mut range: EntryRange,
        bytes_max: u64,
    ) -> anyhow::Result<Vec<Entry>> {
        let log = self.0.upgrade().context("the member has ended")?;
        let mut log = log.lock();
        let mut all = Vec::new();
        let mut bytes = 0;
        while range.first <= range.last {
            let entries = log.read(group, range, bytes_max - bytes)?;
            bytes += entries.iter().map(|it| it.payload.len() as u64).sum::<u64>();
            ensure!(bytes <= bytes_max, "they have more than {bytes_max} bytes");
            range.first = Index(range.first.0 + entries.len() as u64);
            all.extend(entries);
        }
        Ok(all)
    }
}

#[derive(Debug)]
struct Shared(Arc<Log>, Arc<Reserve>);

impl Shared {
    /// Runs `append`, and tells the reserve what it has written.
    fn write<T>(
        &self,
        append: impl FnOnce(&mut dyn HostLog) -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        let mut log = self.0.lock();
        let before = log.written_bytes();
        let appended = append(&mut **log)?;
        self.1.note_log(log.written_bytes() - before, log.unused_bytes());
        Ok(appended)
    }
}

impl LogStore for Shared {
    fn append(&mut self, records: &[LogRecord<'_>]) -> Result<(), LogError> {
        self.write(|log| log.append(records))
    }

    fn sync(&mut self) -> Result<(), LogError> {
        let mut log = self.0.lock();
        log.sync()?;
        self.1.note_log(0, log.unused_bytes());
        Ok(())
    }

    fn read(
        &mut self,
        group: GroupId,
        range: EntryRange,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, LogError> {
        self.0.lock().read(group, range, bytes_max)
    }
}

impl HostLog for Shared {
    fn written_bytes(&self) -> u64 {
        self.0.lock().written_bytes()
    }

    fn may_overlap_syncs(&self) -> bool {
        self.0.lock().may_overlap_syncs()
    }

    fn append_overlapped(
        &mut self,
        records: &[LogRecord<'_>],
    ) -> Result<Option<PendingSync>, LogError> {
        self.write(|log| log.append_overlapped(records))
    }
}
