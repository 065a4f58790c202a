//! Implements the host's log on a [`LogStorage`].
//!
//! Each group has a named value with its hard state and the bounds of its log, which every write
//! of the group updates. So a lost, misplaced or changed entry is reported as damage.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    ops::Range,
    time::Instant,
};

use bytes::Bytes;
use quorate_host::HostLog;
use quorate_node::{Entry, GroupLog, LogError, LogRecord, LogStore};
use quorate_raft::{
    EntryId, EntryKind, EntryMeta, EntryRange, GroupId, HardState, Index, Membership, SnapshotMeta,
    Term,
};
use quorate_storage::wal::SyncObserver;
use quorate_vfs::VfsLock;

use super::{LogChange, LogStorage};
use crate::{
    BoxError,
    codec::{Decoder, Encoder, unseal},
};

/// The size of a read when a whole log is checked or copied.
pub(super) const SCAN_BYTES: u64 = 4 << 20;
const LOCATION: &str = "the log storage";

/// The log of all groups, in a program's storage.
pub(super) struct StoredLog {
    storage: Box<dyn LogStorage>,
    groups: BTreeMap<GroupId, GroupState>,
    /// The changes for the next sync, and the groups that they touch.
    changes: Vec<LogChange>,
    changed: BTreeSet<GroupId>,
    written_bytes: u64,
    pub(super) on_sync: Option<SyncObserver>,
    /// The data directory's lock, released after the storage is closed.
    pub(super) lock: Option<Box<dyn VfsLock>>,
}

#[derive(Clone, Debug, Default)]
struct GroupState {
    hard_state: HardState,
    base: Option<SnapshotMeta>,
    /// The index of the last entry, or of the base if there is none.
    last: u64,
}

impl GroupState {
    fn indexes(&self) -> Range<u64> {
        self.base.as_ref().map_or(0, |base| base.last.index.0) + 1..self.last + 1
    }

    fn encode(&self, group: GroupId) -> Vec<u8> {
        let HardState { term, vote, commit } = self.hard_state;
        Encoder::collect(|to| {
            to.u64(group.0).u64(term.0).list(vote, |to, vote| to.u64(vote.0)).u64(commit.0);
            to.list(&self.base, |to, SnapshotMeta { last, membership }| {
                to.u64(last.term.0).u64(last.index.0).bytes(membership.to_bytes())
            });
            to.u64(self.last).seal()
        })
    }

    fn decode(bytes: &[u8]) -> Option<(GroupId, Self)> {
        Decoder::whole(unseal(bytes)?, |from| {
            let group = GroupId(from.u64()?);
            let term = Term(from.u64()?);
            let vote = from.list::<_, Vec<_>>(Decoder::node)?.pop();
            let hard_state = HardState { term, vote, commit: Index(from.u64()?) };
            let mut base: Vec<_> = from.list(|from| {
                let last = EntryId { term: Term(from.u64()?), index: Index(from.u64()?) };
                Some(SnapshotMeta { last, membership: Membership::from_bytes(from.bytes()?)? })
            })?;
            Some((group, Self { hard_state, base: base.pop(), last: from.u64()? }))
        })
    }
}

fn value_name(group: GroupId) -> String {
    format!("group-{}", group.0)
}

fn encode_entry(group: GroupId, index: u64, Entry { meta, payload }: &Entry) -> Vec<u8> {
    let kind = match meta.kind {
        EntryKind::Normal => 0,
        EntryKind::Noop => 1,
        EntryKind::Membership => 2,
    };
    Encoder::collect(|to| {
        to.u64(group.0).u64(index).u64(meta.term.0).u8(kind).u64(meta.bytes.into());
        to.raw(payload).seal()
    })
}

fn decode_entry(group: GroupId, index: u64, stored: &Bytes) -> Option<Entry> {
    Decoder::whole(unseal(stored)?, |from| {
        let place = (from.u64()?, from.u64()?);
        let term = Term(from.u64()?);
        let kinds = [EntryKind::Normal, EntryKind::Noop, EntryKind::Membership];
        let kind = *kinds.get(usize::from(from.u8()?))?;
        let meta = EntryMeta { term, kind, bytes: from.u64()?.try_into().ok()? };
        (place == (group.0, index)).then(|| Entry { meta, payload: stored.slice_ref(from.rest()) })
    })
}

pub(super) fn failed(what: &str) -> impl FnOnce(BoxError) -> LogError {
    move |error| LogError::Io {
        location: LOCATION.into(),
        what: what.into(),
        source: io::Error::other(error),
    }
}

pub(super) fn corrupt(what: String) -> LogError {
    LogError::Corrupt { location: LOCATION.into(), offset: 0, what }
}

impl StoredLog {
    /// `values` are those of the groups.
    pub(super) fn new(
        storage: Box<dyn LogStorage>,
        values: BTreeMap<String, Vec<u8>>,
    ) -> Result<Self, LogError> {
        let decode = |(name, value): (String, Vec<u8>)| {
            let found = GroupState::decode(&value).filter(|(group, _)| value_name(*group) == name);
            found.ok_or_else(|| corrupt(format!("the value {name:?} fails its checksum")))
        };
        Ok(Self {
            storage,
            groups: values.into_iter().map(decode).collect::<Result<_, _>>()?,
            changes: Vec::new(),
            changed: BTreeSet::new(),
            written_bytes: 0,
            on_sync: None,
            lock: None,
        })
    }

    /// Reads and checks every entry, and keeps only its metadata.
    pub(super) fn recover(&mut self) -> Result<BTreeMap<GroupId, GroupLog<EntryMeta>>, LogError> {
        let mut logs = BTreeMap::new();
        for (group, GroupState { hard_state, base, last }) in self.groups.clone() {
            let mut log = GroupLog { hard_state, base, entries: Vec::new() };
            while log.last_index().0 < last {
                let rest = EntryRange { first: log.last_index().next(), last: Index(last) };
                log.entries.extend(self.read(group, rest, SCAN_BYTES)?.iter().map(|it| it.meta));
            }
            logs.insert(group, log);
        }
        Ok(logs)
    }

    /// Removes all groups with the next sync.
    pub(super) fn clear(&mut self) -> Result<(), LogError> {
        let all: Vec<_> = self.groups.keys().map(|&group| LogRecord::Removed { group }).collect();
        self.append(&all)
    }

    /// Stores a value with the next sync.
    pub(super) fn set(&mut self, name: &str, value: Vec<u8>) {
        self.changes.push(LogChange::Set { name: name.into(), value: Some(value) });
    }

    fn stage(&mut self, record: &LogRecord<'_>) -> Result<(), LogError> {
        let group = record.group();
        self.changed.insert(group);
        let state = self.groups.entry(group).or_default();
        let held = state.indexes();
        let mut delete = |indexes: Range<u64>| {
            if !indexes.is_empty() {
                self.changes.push(LogChange::Delete { group: group.0, indexes });
            }
        };
        match *record {
            LogRecord::Save { hard_state, first: Index(first), entries, .. } => {
                state.hard_state = hard_state.unwrap_or(state.hard_state);
                if entries.is_empty() {
                    return Ok(());
                } else if first < held.start || first > held.end {
                    return Err(LogError::Unavailable { group, index: Index(first) });
                }
                delete(first..held.end);
                state.last = first + entries.len() as u64 - 1;
                let encode = |(index, entry)| encode_entry(group, index, entry);
                let entries: Vec<_> = (first..).zip(entries).map(encode).collect();
                self.written_bytes += entries.iter().map(|it| it.len() as u64).sum::<u64>();
                self.changes.push(LogChange::Append { group: group.0, first, entries });
            }
            LogRecord::Install { hard_state, snapshot, .. } => {
                delete(held);
                let base = Some(snapshot.clone());
                let last = snapshot.last.index.0;
                *state = GroupState { hard_state, base, last };
            }
            LogRecord::Compacted { base, .. } => {
                let upto = base.last.index.0;
                if upto >= held.start || state.base.is_none() {
                    delete(held.start..held.end.min(upto + 1));
                    (state.base, state.last) = (Some(base.clone()), state.last.max(upto));
                }
            }
            LogRecord::Removed { .. } => {
                delete(held);
                self.groups.remove(&group);
            }
        }
        Ok(())
    }
}

impl LogStore for StoredLog {
    fn append(&mut self, records: &[LogRecord<'_>]) -> Result<(), LogError> {
        records.iter().try_for_each(|record| self.stage(record))
    }

    fn sync(&mut self) -> Result<(), LogError> {
        for group in std::mem::take(&mut self.changed) {
            let value = self.groups.get(&group).map(|state| state.encode(group));
            self.changes.push(LogChange::Set { name: value_name(group), value });
        }
        if self.changes.is_empty() {
            return Ok(());
        }
        let began = Instant::now();
        self.storage.write(std::mem::take(&mut self.changes)).map_err(failed("write"))?;
        if let Some(observer) = &self.on_sync {
            observer.observe(began.elapsed());
        }
        Ok(())
    }

    /// The host reads only between a sync and the next append.
    fn read(
        &mut self,
        group: GroupId,
        range: EntryRange,
        bytes_max: u64,
    ) -> Result<Vec<Entry>, LogError> {
        let held = self.groups.get(&group).map_or_default(GroupState::indexes);
        if range.is_empty() || !held.contains(&range.first.0) {
            return Err(LogError::Unavailable { group, index: range.first });
        }
        let indexes = range.first.0..held.end.min(range.last.0.saturating_add(1));
        let limit = usize::try_from(bytes_max.max(1)).unwrap_or(usize::MAX);
        let stored = self.storage.read(group.0, indexes.clone(), limit).map_err(failed("read"))?;
        let lost =
            |index| corrupt(format!("entry {index} of group {} is lost or changed", group.0));
        let mut entries = Vec::new();
        let mut bytes = 0;
        for (index, stored) in indexes.zip(stored) {
            let entry = decode_entry(group, index, &stored.into()).ok_or_else(|| lost(index))?;
            bytes += entry.payload.len() as u64;
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(entry);
        }
        if entries.is_empty() { Err(lost(range.first.0)) } else { Ok(entries) }
    }
}

impl HostLog for StoredLog {
    fn written_bytes(&self) -> u64 {
        self.written_bytes
    }
}

impl fmt::Debug for StoredLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoredLog").field("groups", &self.groups).finish_non_exhaustive()
    }
}
