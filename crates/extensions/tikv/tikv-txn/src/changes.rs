//! Reads what has changed in a region, for the archive.
//!
//! A transactional key gives its versions between two timestamps. A raw key has no versions, and a
//! range's deletion leaves none, so these give the state in which the view has them.

use bytes::Bytes;
use prost::Message;
use quorate_engine::{Direction, Error, Table, View};
use quorate_tikv_proto::{
    changes::{ChangeScope, ChangeSection, ChangesResponse, KeyChange, ReplacedRange, SPACES},
    kvrpcpb::{Context, LockInfo, Op},
};

use crate::{
    Injection, KeySpan,
    mvcc::{
        records::{LockRecord, WriteRecord},
        snapshot::lock_conflict,
        versions::Versions,
    },
    raw::RawTable,
    tables::{
        LOCK, RAW_V1, RAW_V1_LOCK, RAW_V1_WRITE, RAW_V2, WRITE, decode_key, row_key, scan_while,
    },
};

/// A page ends with the change, or the lock, that takes it over this size.
pub(crate) const CHANGES_PAGE_BYTES: usize = 2 << 20;
/// The keys of one space that a page looks at.
pub(crate) const CHANGES_PAGE_KEYS: usize = 4096;
/// The memory of a change beyond its key and value.
const CHANGE_OVERHEAD_BYTES: usize = size_of::<KeyChange>();

/// The table of each space.
const SPACE_TABLES: [Table; SPACES as usize] = [WRITE, RAW_V1, RAW_V1_LOCK, RAW_V1_WRITE, RAW_V2];

/// Whether a write of this row marks its key as changed. Every new version rewrites its key's head.
pub fn is_change_row(table: Table, stored_key: &[u8]) -> bool {
    SPACE_TABLES.contains(&table) && row_key(table, stored_key).len() == stored_key.len()
}

/// Visits the stored key of each lock in `view`, whichever region it belongs to.
///
/// # Errors
/// Only the engine's.
pub fn visit_locks(view: &dyn View, mut visit: impl FnMut(&[u8])) -> Result<(), Error> {
    let all = KeySpan::new(Bytes::new(), Bytes::new());
    scan_while(view, LOCK, all.bounds(), Direction::Forward, |key, _| {
        visit(key);
        Ok(true)
    })
}

/// Lists, up to a limit, the first [changed](is_change_row) keys of a table in a span. `None`: any
/// key may have changed.
pub type ChangedKeys<'a> = dyn Fn(Table, &KeySpan, usize) -> Option<Vec<Bytes>> + 'a;

/// A read of changes from a view that has every commit up to `to_ts`, or that commit's lock.
pub struct ChangeReader<'a> {
    /// The view.
    pub view: &'a dyn View,
    /// The region's keys.
    pub range: &'a KeySpan,
    /// The keys to look at.
    pub changed: &'a ChangedKeys<'a>,
    /// Versions above this timestamp are read. It must not be below the GC safe point.
    pub from_ts: u64,
    /// Versions up to this timestamp are read.
    pub to_ts: u64,
    /// Names the locks that are passed, as for a scan. Its `resolved_locks` are sorted.
    pub context: &'a Context,
}

impl std::fmt::Debug for ChangeReader<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ChangeReader").field("range", self.range).finish_non_exhaustive()
    }
}

/// The changes of one space so far, and the size of the whole page.
#[derive(Default)]
struct Page {
    changes: Vec<KeyChange>,
    bytes: usize,
}

impl Page {
    fn push(&mut self, change: KeyChange) {
        self.bytes += CHANGE_OVERHEAD_BYTES + change.encoded_len();
        self.changes.push(change);
    }

    fn is_full(&self) -> bool {
        self.bytes > CHANGES_PAGE_BYTES
    }
}

/// The key at which a full page ends, and the timestamp of its last version in the page, or 0.
type Cut = (Bytes, u64);

impl ChangeReader<'_> {
    /// The first page of `scope`, which begins in the region; or the locks that block it.
    ///
    /// # Errors
    /// Only the engine's.
    pub fn page(&self, scope: &ChangeScope) -> Result<ChangesResponse, Error> {
        let span = KeySpan::new(scope.start.clone(), scope.end.clone()).intersection(self.range);
        let mut response = ChangesResponse::default();
        if scope.first_space == 0 {
            let (locks, end) = self.blocking_locks(&span)?;
            if !locks.is_empty() {
                (response.locks, response.locks_end) = (locks, Some(end));
                return Ok(response);
            }
        }
        let part = |first_space, end_space, start: &Bytes, end: &Bytes| ChangeScope {
            first_space,
            end_space,
            start: start.clone(),
            end: end.clone(),
            resume_ts: 0,
        };
        if span.end != scope.end {
            response.rest.push(part(scope.first_space, scope.end_space, &span.end, &scope.end));
        }
        let mut page = Page::default();
        let spaces = scope.first_space..scope.end_space.min(SPACES);
        for (space, table) in (0..).zip(SPACE_TABLES).filter(|(space, _)| spaces.contains(space)) {
            let (is_whole, cut) = self.read_space(table, &span, scope.resume_ts, &mut page)?;
            let end = cut.as_ref().map_or(&span.end, |(key, _)| key).clone();
            let replaced = (is_whole && (cut.is_none() || end > span.start))
                .then(|| ReplacedRange { start: span.start.clone(), end });
            if replaced.is_some() || !page.changes.is_empty() {
                let changes = std::mem::take(&mut page.changes);
                response.sections.push(ChangeSection { space, replaced, changes });
            }
            if let Some((key, resume_ts)) = cut {
                if space + 1 < spaces.end {
                    response.rest.push(part(space + 1, spaces.end, &span.start, &span.end));
                }
                let rest = part(space, space + 1, &key, &span.end);
                response.rest.push(ChangeScope { resume_ts, ..rest });
                break;
            }
        }
        Ok(response)
    }

    /// A key that is not listed as changed may still have the lock of a committed transaction, so
    /// all locks count. Also returns the key up to which they are listed.
    fn blocking_locks(&self, span: &KeySpan) -> Result<(Vec<LockInfo>, Bytes), Error> {
        let mut locks = Vec::new();
        let mut bytes = 0;
        let mut end = span.end.clone();
        scan_while(self.view, LOCK, span.bounds(), Direction::Forward, |stored, row| {
            if bytes > CHANGES_PAGE_BYTES {
                end = Bytes::copy_from_slice(stored);
                return Ok(false);
            }
            let lock = LockRecord::parse(row)?;
            let key = decode_key(LOCK, stored)?;
            if lock_conflict(&lock, &key, self.to_ts, self.context, Injection::default()).is_some()
            {
                bytes += size_of::<LockInfo>() + stored.len() + row.len();
                locks.push(lock.info(&key));
            }
            Ok::<_, Error>(true)
        })?;
        Ok((locks, end))
    }

    /// Returns whether all keys were read, changed or not, and where the page has ended.
    fn read_space(
        &self,
        table: Table,
        span: &KeySpan,
        resume_ts: u64,
        page: &mut Page,
    ) -> Result<(bool, Option<Cut>), Error> {
        let (is_whole, keys) = match (self.changed)(table, span, CHANGES_PAGE_KEYS + 1) {
            Some(keys) => (false, keys),
            None => (true, self.first_keys(table, span)?),
        };
        for (count, key) in keys.into_iter().enumerate() {
            if count == CHANGES_PAGE_KEYS || page.is_full() {
                return Ok((is_whole, Some((key, 0))));
            }
            if table != WRITE {
                page.push(self.raw_state(table, key)?);
                continue;
            }
            let from_ts = self.from_ts.max(if key == span.start { resume_ts } else { 0 });
            if let Some(last_ts) = self.read_versions(&key, from_ts, is_whole, page)? {
                return Ok((is_whole, Some((key, last_ts))));
            }
        }
        Ok((is_whole, None))
    }

    fn first_keys(&self, table: Table, span: &KeySpan) -> Result<Vec<Bytes>, Error> {
        let mut keys = Vec::new();
        scan_while(self.view, table, span.bounds(), Direction::Forward, |key, _| {
            if is_change_row(table, key) {
                keys.push(Bytes::copy_from_slice(key));
            }
            Ok::<_, Error>(keys.len() <= CHANGES_PAGE_KEYS)
        })?;
        Ok(keys)
    }

    fn raw_state(&self, table: Table, key: Bytes) -> Result<KeyChange, Error> {
        let Some(row) = self.view.get(table, &key)? else {
            return Ok(KeyChange { key, ..KeyChange::default() });
        };
        let (expiry_ms, value) = RawTable { rows: table, expiry: None }.parse(&row)?;
        let value = Some(row.slice_ref(value));
        Ok(KeyChange { key, commit_ts: 0, value, expiry_ms: expiry_ms.unwrap_or(0) })
    }

    /// Adds a key's versions, oldest first. If some do not fit, returns the last one's timestamp.
    ///
    /// A key without a new version gives its state if the whole range is read, or if it has no
    /// value: a range's deletion may have removed it.
    fn read_versions(
        &self,
        key: &Bytes,
        from_ts: u64,
        is_whole: bool,
        page: &mut Page,
    ) -> Result<Option<u64>, Error> {
        let versions = Versions::load(self.view, key.clone())?;
        let change = |record: WriteRecord, commit_ts| {
            let is_put = record.kind() == Op::Put;
            let value = is_put.then(|| versions.value(record.start_ts, record.short_value));
            let value = value.transpose()?;
            Ok::<_, Error>(KeyChange { key: key.clone(), commit_ts, value, expiry_ms: 0 })
        };
        let mut last_ts = None;
        let mut is_cut = false;
        let mut add = |record: WriteRecord| {
            let commit_ts = record.commit_ts;
            if record.is_change() && from_ts < commit_ts && commit_ts <= self.to_ts {
                is_cut = page.is_full();
                if !is_cut {
                    page.push(change(record, commit_ts)?);
                    last_ts = Some(commit_ts);
                }
            }
            Ok::<_, Error>(!is_cut)
        };
        if let Some(head) = versions.newer_than(from_ts) {
            versions.older(from_ts, self.to_ts, Direction::Reverse, &mut add)?;
            add(head.clone())?;
        }
        if last_ts.is_none() {
            match versions.change_at(self.to_ts)?.filter(|record| record.kind() == Op::Put) {
                Some(record) if is_whole => page.push(change(record, 0)?),
                None if !is_whole => {
                    page.push(KeyChange { key: key.clone(), ..Default::default() });
                }
                Some(_) | None => {}
            }
        }
        Ok(last_ts.filter(|_| is_cut))
    }
}
