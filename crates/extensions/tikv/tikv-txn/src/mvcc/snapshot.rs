//! Reads at a timestamp.

use bytes::Bytes;
use prost::Message;
use quorate_tikv_proto::kvrpcpb::{
    BatchGetRequest, BatchGetResponse, Context, GetRequest, GetResponse, IsolationLevel, KeyError,
    KvPair, Op, ScanRequest, write_conflict::Reason,
};

use super::{
    TxnKey,
    records::{LockRecord, lock_bytes},
    versions::Versions,
};
use crate::{
    Injection, TxnBug,
    failure::{Fallible, locked},
    query::Reading,
};

/// The error of a read at `ts` that is blocked by `lock` on `key`.
pub(crate) fn lock_conflict(
    lock: &LockRecord,
    key: &Bytes,
    ts: u64,
    context: &Context,
    bugs: Injection,
) -> Option<KeyError> {
    let is_harmless = !lock.is_change() && !bugs.makes(TxnBug::EmptyLockBlocksRead);
    if is_harmless || context.resolved_locks.binary_search(&lock.start_ts).is_ok() {
        return None;
    }
    match context.isolation_level() {
        IsolationLevel::Rc => None,
        IsolationLevel::RcCheckTs => {
            Some(lock.committed(0).conflict(ts, key, &lock.primary, Reason::RcCheckTs))
        }
        IsolationLevel::Si => {
            let commits_later = lock.start_ts > ts || lock.min_commit_ts > ts;
            // A locked primary proves that the transaction is uncommitted, except in async commit.
            let is_async = lock.use_async_commit && !bugs.makes(TxnBug::LatestReadPassesAsyncLock);
            let reads_latest = ts == u64::MAX && *key == lock.primary && !is_async;
            (!commits_later && !reads_latest).then(|| locked(lock.info(key)))
        }
    }
}

pub(crate) fn get(reading: &mut Reading<'_>, request: &GetRequest) -> Fallible<GetResponse> {
    let Some(pair) = point(reading, &request.key, request.version, request.need_commit_ts)? else {
        return Ok(GetResponse { not_found: true, ..Default::default() });
    };
    let KvPair { error, value, commit_ts, .. } = pair;
    Ok(GetResponse { error, value, commit_ts, ..Default::default() })
}

pub(crate) fn batch_get(
    reading: &mut Reading<'_>,
    request: &BatchGetRequest,
) -> Fallible<BatchGetResponse> {
    let mut pairs = Vec::new();
    for key in &request.keys {
        pairs.extend(point(reading, key, request.version, request.need_commit_ts)?);
    }
    Ok(BatchGetResponse { pairs, ..Default::default() })
}

fn point(
    reading: &mut Reading<'_>,
    key: &Bytes,
    ts: u64,
    needs_commit_ts: bool,
) -> Fallible<Option<KvPair>> {
    let key = TxnKey::new(reading.range, key)?;
    let lock = key.lock(reading.view)?;
    let versions = key.versions(reading.view)?;
    reading.work.charge(lock.as_ref().map_or(0, |lock| lock_bytes(lock, &lock.secondaries)))?;
    let lookup = Lookup { ts, key_only: false, needs_commit_ts };
    let pair = lookup.pair(reading, key.client, lock, &versions)?;
    pair.iter().try_for_each(|pair| charge(reading, pair))?;
    Ok(pair)
}

/// The low and the high bound of a scan: a reverse scan starts at its high bound.
pub(crate) fn scan_bounds(request: &ScanRequest) -> (&Bytes, &Bytes) {
    let ScanRequest { start_key, end_key, reverse, .. } = request;
    if *reverse { (end_key, start_key) } else { (start_key, end_key) }
}

pub(super) fn charge(reading: &mut Reading<'_>, pair: &KvPair) -> Fallible<()> {
    let error_bytes = pair.error.as_ref().map_or(0, |it| size_of::<KeyError>() + it.encoded_len());
    let lock = pair.error.as_ref().and_then(|error| error.locked.as_ref());
    let listed_bytes = lock.map_or(0, |lock| size_of_val(&*lock.secondaries));
    reading.budget.charge(pair.key.len() + pair.value.len() + error_bytes + listed_bytes)
}

pub(super) struct Lookup {
    pub(super) ts: u64,
    pub(super) key_only: bool,
    pub(super) needs_commit_ts: bool,
}

impl Lookup {
    /// The value of a key, or the error that hides it.
    pub(super) fn pair(
        &self,
        reading: &Reading<'_>,
        key: Bytes,
        lock: Option<LockRecord>,
        versions: &Versions<'_>,
    ) -> Fallible<Option<KvPair>> {
        let context = reading.context;
        let failed = |error, key| KvPair { error: Some(Box::new(error)), key, ..KvPair::default() };
        let mut change = None;
        if let Some(lock) = lock
            && let Some(error) = lock_conflict(&lock, &key, self.ts, context, reading.bugs)
        {
            // The client knows that these transactions committed at or below its timestamp.
            let is_committed = context.committed_locks.binary_search(&lock.start_ts).is_ok();
            if !is_committed || self.needs_commit_ts || error.locked.is_none() {
                return Ok(Some(failed(error, key)));
            }
            change = Some(lock.committed(0));
        } else if context.isolation_level() == IsolationLevel::RcCheckTs
            && let Some(newer) = versions.change_at(u64::MAX)?.filter(|it| it.commit_ts > self.ts)
        {
            let error = newer.conflict(self.ts, &key, &Bytes::new(), Reason::RcCheckTs);
            return Ok(Some(failed(error, key)));
        }
        if change.is_none() {
            change = versions.change_at(self.ts)?;
        }
        let Some(put) = change.filter(|it| it.kind() == Op::Put) else { return Ok(None) };
        let commit_ts = if self.needs_commit_ts { put.commit_ts } else { 0 };
        let value = if self.key_only {
            Bytes::new()
        } else {
            versions.value(put.start_ts, put.short_value)?
        };
        Ok(Some(KvPair { error: None, key, value, commit_ts }))
    }
}
