//! etcd's write-ahead log, read for the entries that its database has not applied: etcd commits the
//! database every 100 ms, and responds before that.
//!
//! A segment is a sequence of frames: 8 bytes of length and padding, then a protobuf record with a
//! CRC32C that is chained through all segments. Zeros follow the last. As in etcd, a bad record of
//! the last segment with a sector of zeros in it is a torn write, and ends the log; any other bad
//! record is corruption.
//!
//! Source: etcd `server/storage/wal/{wal,decoder}.go`.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use prost::Message;
use quorate_etcd_kv::Applied;
use quorate_vfs::{Open, Vfs, VfsFile};

use crate::backup::database::POSITION_MAX;

/// The size limit of one record, and of all unapplied entries together.
const UNAPPLIED_BYTES_MAX: usize = 512 << 20;
/// The size limit of all membership changes in a log; one takes about 200 bytes.
const CONF_CHANGE_BYTES_MAX: usize = 64 << 20;
const SECTOR_BYTES: usize = 512;

pub(crate) const METADATA: i64 = 1;
pub(crate) const ENTRY: i64 = 2;
const STATE: i64 = 3;
const CRC: i64 = 4;
pub(crate) const SNAPSHOT: i64 = 5;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Record {
    #[prost(int64, tag = "1")]
    pub(crate) kind: i64,
    #[prost(uint32, tag = "2")]
    pub(crate) crc: u32,
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) data: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct EtcdEntry {
    /// 0: a request; others change the members.
    #[prost(int32, tag = "1")]
    pub(crate) kind: i32,
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) index: u64,
    #[prost(bytes = "vec", tag = "4")]
    pub(crate) data: Vec<u8>,
}

impl EtcdEntry {
    fn held_bytes(&self) -> usize {
        size_of::<Self>() + self.data.len()
    }
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Metadata {
    #[prost(uint64, tag = "1")]
    pub(crate) member: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) cluster: u64,
}

#[derive(Clone, PartialEq, Message)]
struct HardState {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "3")]
    commit: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Snapshot {
    #[prost(uint64, tag = "1")]
    pub(crate) index: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
    /// Since etcd 3.5.
    #[prost(message, optional, tag = "3")]
    pub(crate) conf_state: Option<ConfState>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ConfState {
    #[prost(uint64, repeated, tag = "1")]
    pub(crate) voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    pub(crate) learners: Vec<u64>,
}

/// The contents of a log beyond its database.
#[derive(Debug, Default)]
pub(crate) struct EtcdLog {
    pub(crate) owner: Metadata,
    /// The member's newest term.
    pub(crate) term: u64,
    /// The newest snapshot that it records.
    pub(crate) snapshot: Snapshot,
    /// The entries that change the members, applied or not, in order.
    conf_changes: Vec<EtcdEntry>,
    conf_change_bytes: usize,
    /// The first and last index of its newest entries without a gap.
    contiguous: Option<(u64, u64)>,
    /// The entries after the applied one, without a gap.
    pub(crate) unapplied: Vec<EtcdEntry>,
    unapplied_bytes: usize,
    /// The database's last entry. Its term is the log's where the database has none, as before etcd
    /// 3.5.
    pub(crate) applied: Applied,
    /// The term that the log last gave for that entry.
    applied_term: u64,
    /// The highest index of any entry or snapshot.
    reached: u64,
    commit: u64,
    crc: u32,
}

impl EtcdLog {
    /// Reads the log in `dir`, of a database that has `applied`.
    pub(crate) fn read(vfs: &dyn Vfs, dir: &Path, applied: Applied) -> Result<Self> {
        let mut names =
            vfs.list(dir).with_context(|| format!("list etcd's log {}", dir.display()))?;
        names.retain(|name| name.strip_suffix(".wal").is_some());
        let mut log = Self { applied, ..Self::default() };
        for name in &names {
            let path = dir.join(name);
            let mut read =
                || log.segment(&*vfs.open(&path, Open::Read)?, names.last() == Some(name));
            read().with_context(|| format!("read {}", path.display()))?;
        }
        ensure!(log.owner.member != 0, "{} holds no log of etcd", dir.display());
        ensure!(
            log.reached >= applied.index,
            "{} ends at entry {}, and the database is at {}: name the log that etcd used last, or start etcd on it once",
            dir.display(),
            log.reached,
            applied.index
        );
        if applied.term == 0 {
            log.applied.term = log.applied_term;
        }
        // Entries that a leader's snapshot has replaced stay in the files.
        if log.unapplied.first().is_some_and(|first| first.term < log.applied.term) {
            log.unapplied.clear();
        }
        let last = log.last();
        let known = log.commit;
        ensure!(
            known <= last.index && log.snapshot.index <= applied.index,
            "the database has entries up to {}, and {} does not lead from there to {}: start etcd on it once, or take another member",
            applied.index,
            dir.display(),
            known.max(log.snapshot.index)
        );
        log.term = log.term.max(last.term);
        ensure!(
            log.term <= POSITION_MAX,
            "{} has the implausible term {}",
            dir.display(),
            log.term
        );
        Ok(log)
    }

    /// The last entry of database and log together.
    pub(crate) fn last(&self) -> Applied {
        self.unapplied
            .last()
            .map_or(self.applied, |last| Applied { index: last.index, term: last.term })
    }

    /// Whether `etcdutl` has restored the member and it never ran: an election leads to term 2.
    pub(crate) fn is_restored(&self) -> bool {
        self.term == 1 && self.snapshot.index == self.last().index
    }

    /// The changes of members after entry `index` that the database has applied. `None` if the log
    /// lacks some of those entries.
    pub(crate) fn conf_changes_after(&self, index: u64) -> Option<Vec<&EtcdEntry>> {
        let wanted = index + 1..=self.applied.index;
        let covers = |(first, last)| first <= *wanted.start() && last >= *wanted.end();
        let changes = self.conf_changes.iter().filter(|entry| wanted.contains(&entry.index));
        (wanted.is_empty() || self.contiguous.is_some_and(covers)).then(|| changes.collect())
    }

    fn segment(&mut self, file: &dyn VfsFile, is_last: bool) -> Result<()> {
        let size_bytes = usize::try_from(file.size_bytes()?)?;
        let mut at = 0;
        while at + 8 <= size_bytes {
            let mut length = [0; 8];
            file.read_exact_at(&mut length, at as u64)?;
            let length = u64::from_le_bytes(length);
            let bytes = usize::try_from(length & (u64::MAX >> 8))?;
            ensure!(
                bytes <= UNAPPLIED_BYTES_MAX,
                "corrupt at offset {at}: a record of {bytes} bytes"
            );
            let start = at + 8;
            let end = at + 8 + bytes + (length >> 56 & 7) as usize;
            if length == 0 {
                break;
            }
            let mut frame = vec![0; end.min(size_bytes) - start];
            file.read_exact_at(&mut frame, start as u64)?;
            match frame.get(..bytes).and_then(|record| self.checked(record)) {
                Some(record) => self.note(&record).with_context(|| format!("offset {at}"))?,
                None if is_last && (end > size_bytes || is_torn(&frame, start)) => {
                    tracing::warn!(
                        offset = at,
                        "etcd's log ends in a torn write, which is left out"
                    );
                    break;
                }
                None => bail!("corrupt at offset {at}: a record fails its checksum"),
            }
            at = end;
        }
        Ok(())
    }

    fn checked(&mut self, bytes: &[u8]) -> Option<Record> {
        let record = Record::decode(bytes).ok()?;
        // The oldest segment continues the CRC of one that was removed.
        let is_first = record.kind == CRC && self.crc == 0;
        self.crc =
            if is_first { record.crc } else { crc32c::crc32c_append(self.crc, &record.data) };
        (self.crc == record.crc).then_some(record)
    }

    fn note(&mut self, record: &Record) -> Result<()> {
        let data = record.data.as_slice();
        match record.kind {
            METADATA => self.owner = Metadata::decode(data)?,
            ENTRY => self.append(EtcdEntry::decode(data)?)?,
            STATE => HardState { term: self.term, commit: self.commit } = HardState::decode(data)?,
            SNAPSHOT => {
                let snapshot = Snapshot::decode(data)?;
                self.reach(snapshot.index, snapshot.term);
                if snapshot.index >= self.snapshot.index {
                    self.snapshot = snapshot;
                }
            }
            CRC => {}
            kind => bail!("a record of kind {kind} is not known"),
        }
        Ok(())
    }

    fn reach(&mut self, index: u64, term: u64) {
        self.reached = self.reached.max(index);
        if index == self.applied.index {
            self.applied_term = term;
        }
    }

    fn track_members(&mut self, entry: &EtcdEntry) -> Result<()> {
        let before = self.contiguous.filter(|(_, last)| entry.index <= last.saturating_add(1));
        let first = before.map_or(entry.index, |(first, _)| first.min(entry.index));
        self.contiguous = Some((first, entry.index));
        while let Some(replaced) = self.conf_changes.pop_if(|last| last.index >= entry.index) {
            self.conf_change_bytes -= replaced.held_bytes();
        }
        if entry.kind != 0 {
            self.conf_change_bytes += entry.held_bytes();
            ensure!(
                self.conf_change_bytes <= CONF_CHANGE_BYTES_MAX,
                "the log holds more than {CONF_CHANGE_BYTES_MAX} bytes of changes of members"
            );
            self.conf_changes.push(entry.clone());
        }
        Ok(())
    }

    /// An entry replaces those at its index and after it.
    fn append(&mut self, entry: EtcdEntry) -> Result<()> {
        self.reach(entry.index, entry.term);
        self.track_members(&entry)?;
        while let Some(replaced) = self.unapplied.pop_if(|last| last.index >= entry.index) {
            self.unapplied_bytes -= replaced.held_bytes();
        }
        if entry.index <= self.applied.index {
            return Ok(());
        }
        let last = self.last().index;
        ensure!(
            entry.index == last + 1,
            "entry {} follows entry {last}: those between are lost",
            entry.index
        );
        self.unapplied_bytes += entry.held_bytes();
        ensure!(
            self.unapplied_bytes <= UNAPPLIED_BYTES_MAX,
            "the database lacks more than {UNAPPLIED_BYTES_MAX} bytes of the log: start etcd on it once"
        );
        self.unapplied.push(entry);
        Ok(())
    }
}

/// Whether a frame at this offset has only zeros in one of the sectors that it touches.
fn is_torn(frame: &[u8], offset: usize) -> bool {
    let (first, rest) = frame.split_at(frame.len().min(SECTOR_BYTES - offset % SECTOR_BYTES));
    rest.chunks(SECTOR_BYTES).chain([first]).any(|part| part.iter().all(|byte| *byte == 0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::tests::assert_refused;

    /// Untouched zero pages take no memory.
    #[test]
    fn a_log_too_far_ahead_of_its_database_is_refused() {
        let half =
            |index| EtcdEntry { kind: 0, term: 1, index, data: vec![0; UNAPPLIED_BYTES_MAX / 2] };
        let mut log = EtcdLog::default();
        log.append(half(1)).unwrap();
        log.append(half(1)).expect("what is replaced counts no more");
        assert_refused(log.append(half(2)), "start etcd on it once");
    }
}
