//! Merges a base into the standby, through its log.
//!
//! Only the changes beyond the standby's revision are proposed. If the source has compacted beyond
//! that revision, the base lacks the deletions in between. A key that the standby has and the base
//! lacks then gets a deletion of its own, at a revision that the base's compaction hides.

#[cfg(test)]
mod tests;

use std::{
    collections::{HashSet, VecDeque},
    fmt,
    hash::{BuildHasher, RandomState},
    sync::Arc,
};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use prost::Message;
use quorate_etcd_api::backend::Backend;
use quorate_etcd_disk::backup::Database;
use quorate_etcd_kv::{
    Reader,
    standby::{BaseRow, BaseStep, Fault, StandbyChange},
    transfer::{Bucket, deletion_bytes, parse_revision},
};
use quorate_etcd_proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue};
use tokio::sync::{Semaphore, mpsc};

use crate::{SourceError, StandbyDriver};

/// The bytes of rows from which a step is proposed.
const STEP_BYTES: usize = 1 << 20;
/// The number of the standby's keys that one range lists.
const KEYS_PER_PAGE: i64 = 10_000;
/// The first sub revision of the standby's own deletions, which is beyond any of etcd's.
const OWN_SUB_FIRST: u32 = 1 << 31;
/// The number of a base's changes that are compared with the standby's state.
const COMPARED_CHANGES: usize = 32;

/// The error of a base that does not continue the standby's history.
#[derive(Debug)]
struct OtherHistory;

impl fmt::Display for OtherHistory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the source's data does not continue the standby's history, as after a restore: back up the standby if you need its data, and start it from empty data directories")
    }
}

impl StandbyDriver {
    pub(crate) async fn load_base(
        self: &Arc<Self>,
        source_id: u64,
        index: Option<u64>,
    ) -> Result<u64, SourceError> {
        // A step of an abandoned attempt may still be on its way.
        self.handle.read_barrier().await?;
        let path = self.base_path.clone();
        let reader = self.handle.reader();
        let vfs = Arc::clone(&self.vfs);
        let attempt = self.runtime.random();
        // A simulator runs the whole job before the first step is taken.
        let steps_ahead = if self.runtime.is_simulated() { Semaphore::MAX_PERMITS } else { 1 };
        let (sender, mut steps) = mpsc::channel(steps_ahead);
        let reading = self.runtime.spawn_blocking("standby-base", move || {
            let database = Database::open(&*vfs, &path)?;
            let index = database.last().index.max(index.unwrap_or(0));
            let first = BaseStep { source_id, index, attempt, ..BaseStep::default() };
            let mut send = |step| sender.blocking_send(step).ok().context("it was abandoned");
            Steps::new(first, &database, &mut send).merge(&database, reader)?;
            anyhow::Ok(index)
        });
        let reading = reading.map_err(|error| SourceError::new(Fault::Local, error))?;
        tracing::info!("loading a base of the source");
        while let Some(step) = steps.recv().await {
            self.commit(StandbyChange::Load(step)).await?;
        }
        let read = reading.await.context("it has panicked").flatten().context("load a base");
        let index = read.map_err(|error| {
            let fault = if error.is::<OtherHistory>() { Fault::OtherSource } else { Fault::Local };
            SourceError::new(fault, error)
        })?;
        tracing::info!(index, revision = self.handle.reader().revision(), "loaded a base");
        Ok(index)
    }
}

/// Cuts the rows that a standby lacks into steps.
struct Steps<'a> {
    next: BaseStep,
    bytes: usize,
    send: &'a mut dyn FnMut(BaseStep) -> Result<()>,
}

impl<'a> Steps<'a> {
    fn new(
        first: BaseStep,
        database: &Database,
        send: &'a mut dyn FnMut(BaseStep) -> Result<()>,
    ) -> Self {
        let compact_revision = database.compact_revision().unwrap_or(0);
        Self { next: BaseStep { compact_revision, ..first }, bytes: 0, send }
    }

    fn merge(mut self, database: &Database, reader: Reader) -> Result<()> {
        let revision = reader.revision();
        let compacted = self.next.compact_revision;
        let record = reader.standby()?.unwrap_or_default();
        let is_whole = record.loading.is_none();
        ensure!(self.next.index >= record.position, OtherHistory);
        ensure!(revision == 1 || continues(database, &reader, is_whole)?, OtherHistory);
        if is_whole && self.next.index == record.position {
            return Ok(());
        }
        let vanished = if revision > 1 && compacted >= revision {
            vanished_keys(database, &reader, compacted)?
        } else {
            Vec::new()
        };
        // Its view would keep the engine's memory for the whole load.
        drop(reader);
        let main = compacted.min(revision + 1);
        let resumed = record.loading.filter(|_| main == revision);
        let first_sub = resumed.map_or(0, |it| it.last_sub.saturating_add(1)).max(OWN_SUB_FIRST);
        let deletions = (first_sub..u32::MAX).zip(vanished).map(|(sub, key)| {
            let value = KeyValue { key, ..KeyValue::default() }.encode_to_vec();
            BaseRow { key: deletion_bytes(main, sub).into(), value: value.into() }
        });
        let mut deletions = Some(deletions);
        self.read_first(database)?;
        database
            .rows(&[Bucket::Lease], |_, key, value| self.add(Bucket::Lease, row(key, value)))?;
        database.rows(&[Bucket::Key], |_, key, value| {
            let (found, _) = parse_revision(key)?;
            for deletion in deletions.take_if(|_| found > main).into_iter().flatten() {
                self.add(Bucket::Key, deletion)?;
            }
            // The state machine skips the changes of `revision` that it has.
            if found >= revision { self.add(Bucket::Key, row(key, value)) } else { Ok(()) }
        })?;
        deletions.into_iter().flatten().try_for_each(|it| self.add(Bucket::Key, it))?;
        self.next.is_last = true;
        self.flush()
    }

    /// Reads the rows that go into the first step.
    fn read_first(&mut self, database: &Database) -> Result<()> {
        let first = &mut self.next;
        let buckets = [Bucket::Alarm, Bucket::Auth, Bucket::AuthUsers, Bucket::AuthRoles];
        Ok(database.rows(&buckets, |bucket, key, value| {
            match bucket {
                Bucket::Alarm => first.alarms.push(Message::decode(key)?),
                Bucket::Auth => first.auth.push(row(key, value)),
                Bucket::AuthUsers => first.users.push(row(key, value)),
                Bucket::AuthRoles => first.roles.push(row(key, value)),
                Bucket::Key | Bucket::Lease => {}
            }
            self.bytes += key.len() + value.len();
            Ok(())
        })?)
    }

    fn add(&mut self, bucket: Bucket, row: BaseRow) -> Result<()> {
        if self.bytes + row.encoded_len() > STEP_BYTES && self.bytes > 0 {
            self.flush()?;
        }
        self.bytes += row.encoded_len();
        if bucket == Bucket::Key { &mut self.next.changes } else { &mut self.next.leases }
            .push(row);
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        let BaseStep { source_id, index, attempt, step, compact_revision, .. } = self.next;
        let next = BaseStep {
            source_id,
            index,
            attempt,
            step: step + 1,
            compact_revision,
            ..<_>::default()
        };
        self.bytes = 0;
        (self.send)(std::mem::replace(&mut self.next, next))
    }
}

fn row(key: &[u8], value: &[u8]) -> BaseRow {
    BaseRow { key: Bytes::copy_from_slice(key), value: Bytes::copy_from_slice(value) }
}

/// Whether the base reaches the standby's revision, and its last changes up to there are the
/// standby's. A history that has branched differs in those first. A restore that skips revisions
/// leaves no change that differs, but its mark, which a running source never writes.
fn continues(database: &Database, reader: &Reader, is_whole: bool) -> Result<bool> {
    let mut newest = database.compact_revision().unwrap_or(0);
    let mut last = VecDeque::new();
    let mut was_restored = false;
    database.rows(&[Bucket::Key], |_, key, value| {
        let (main, is_deletion) = parse_revision(key)?;
        newest = newest.max(main);
        if is_whole && main <= reader.revision() {
            last.truncate(COMPARED_CHANGES - 1);
            last.push_front((KeyValue::decode(value)?, is_deletion));
        } else if is_whole {
            was_restored |= KeyValue::decode(value)?.key.is_empty();
        }
        Ok(())
    })?;
    // The empty key marks skipped revisions.
    let mut seen = HashSet::from([Bytes::new()]);
    for (pair, is_deletion) in last.into_iter().filter(|it| seen.insert(it.0.key.clone())) {
        let request = RangeRequest { key: pair.key.clone(), ..RangeRequest::default() };
        if reader.range(&request)?.kvs.pop() != (!is_deletion).then_some(pair) {
            return Ok(false);
        }
    }
    Ok(newest >= reader.revision() && !was_restored)
}

/// The standby's keys of which the base has no change up to its compacted revision. Holds 16 bytes
/// for each key of the base.
fn vanished_keys(database: &Database, reader: &Reader, compacted: i64) -> Result<Vec<Bytes>> {
    let hashers = [RandomState::new(), RandomState::new()];
    let digest = |key: &[u8]| hashers.each_ref().map(|hasher| hasher.hash_one(key));
    let mut kept = HashSet::new();
    database.rows(&[Bucket::Key], |_, key, value| {
        if parse_revision(key)?.0 <= compacted {
            kept.insert(digest(&KeyValue::decode(value)?.key));
        }
        Ok(())
    })?;
    let everything = Bytes::from_static(&[0]);
    let mut request = RangeRequest {
        key: everything.clone(),
        range_end: everything,
        limit: KEYS_PER_PAGE,
        keys_only: true,
        ..RangeRequest::default()
    };
    let mut vanished = Vec::new();
    loop {
        let page = reader.range(&request)?;
        let Some(last) = page.kvs.last() else { return Ok(vanished) };
        request.key = [&last.key[..], &[0]].concat().into();
        let keys = page.kvs.into_iter().map(|pair| pair.key);
        vanished.extend(keys.filter(|key| !kept.contains(&digest(key))));
    }
}
