//! Reads at a timestamp.

use std::{
    collections::BTreeMap,
    ops::Bound::{self, Excluded, Included},
};

use bytes::Bytes;
use prost::Message;
use quorate_engine::{Direction, Error, View};
use quorate_tikv_proto::kvrpcpb::{
    BatchGetRequest, BatchGetResponse, Context, GetRequest, GetResponse, IsolationLevel, KeyError,
    KvPair, Op, ScanRequest, ScanResponse, write_conflict::Reason,
};

use super::{
    TxnKey,
    records::{LockRecord, WriteRecord, lock_bytes},
    versions::Versions,
};
use crate::{
    Injection, KeySpan, TxnBug,
    failure::{Failure, Fallible, locked},
    query::Reading,
    tables::{LOCK, WRITE, row_key, scan_while, versioned},
};

/// The keys that a scan takes from a table at a time.
const CHUNK_KEYS: usize = 256;

/// After this many old versions of one key, a seek is cheaper than stepping over the rest.
const STEPS_BEFORE_SEEK: usize = 16;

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
    let (lock, versions) = (key.lock(reading.view)?, key.versions(reading.view)?);
    reading.work.charge(lock.as_ref().map_or(0, |lock| lock_bytes(lock, &lock.secondaries)))?;
    let lookup = Lookup { ts, key_only: false, needs_commit_ts };
    let pair = lookup.pair(reading, key.client, lock, &versions)?;
    pair.iter().try_for_each(|pair| charge(reading, pair))?;
    Ok(pair)
}

/// A stored lock is listed in key order and counts towards the limit.
pub(crate) fn scan(reading: &mut Reading<'_>, request: &ScanRequest) -> Fallible<ScanResponse> {
    let (span, direction) = scan_span(request);
    let mut rest = Some(span.intersection(reading.range));
    let lookup = Lookup { ts: request.version, key_only: request.key_only, needs_commit_ts: false };
    let (limit, sample_step) = (request.limit as usize, request.sample_step.max(1) as usize);
    let (mut pairs, mut visible, mut passed) = (Vec::new(), 0, 0);
    while let Some(span) = rest.take().filter(|_| pairs.len() < limit) {
        // Chunks grow while keys turn out to be invisible.
        let keys = (limit - pairs.len()).max(passed - visible).min(CHUNK_KEYS);
        let mut chunk = Chunk::load(reading.view, &span, direction, keys)?;
        rest = chunk.rest;
        while let Some((stored, (head, lock))) = match direction {
            Direction::Forward => chunk.rows.pop_first(),
            Direction::Reverse => chunk.rows.pop_last(),
        } {
            let key = TxnKey::from_stored(stored)?;
            let versions = Versions::with_head(reading.view, key.stored, head);
            passed += 1;
            let Some(pair) = lookup.pair(reading, key.client, lock, &versions)? else { continue };
            if visible % sample_step == 0 || pair.error.is_some() {
                charge(reading, &pair)?;
                pairs.push(pair);
            }
            visible += 1;
            if pairs.len() == limit {
                break;
            }
        }
    }
    Ok(ScanResponse { pairs, ..Default::default() })
}

/// The low and the high bound of a scan: a reverse scan starts at its high bound.
pub(crate) fn scan_bounds(request: &ScanRequest) -> (&Bytes, &Bytes) {
    let ScanRequest { start_key, end_key, reverse, .. } = request;
    if *reverse { (end_key, start_key) } else { (start_key, end_key) }
}

fn scan_span(request: &ScanRequest) -> (KeySpan, Direction) {
    let (low, high) = scan_bounds(request);
    (
        KeySpan::encoded(low, high),
        if request.reverse { Direction::Reverse } else { Direction::Forward },
    )
}

fn charge(reading: &mut Reading<'_>, pair: &KvPair) -> Fallible<()> {
    let error_bytes = pair.error.as_ref().map_or(0, |it| size_of::<KeyError>() + it.encoded_len());
    let lock = pair.error.as_ref().and_then(|error| error.locked.as_ref());
    let listed_bytes = lock.map_or(0, |lock| size_of_val(&*lock.secondaries));
    reading.budget.charge(pair.key.len() + pair.value.len() + error_bytes + listed_bytes)
}

struct Lookup {
    ts: u64,
    key_only: bool,
    needs_commit_ts: bool,
}

impl Lookup {
    /// The value of a key, or the error that hides it.
    fn pair(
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

/// The next keys of a scan, with their newest records and locks.
struct Chunk {
    rows: BTreeMap<Bytes, (Option<WriteRecord>, Option<LockRecord>)>,
    /// The unread part of the span.
    rest: Option<KeySpan>,
}

impl Chunk {
    /// The lock table is mostly tombstones, so it is scanned only as far as the records reach.
    fn load(view: &dyn View, span: &KeySpan, direction: Direction, keys: usize) -> Fallible<Self> {
        let mut rows = BTreeMap::<Bytes, (Option<WriteRecord>, Option<LockRecord>)>::new();
        let (mut covered, mut rest) = (span.clone(), None);
        let mut heads = heads(view, span, direction, keys)?;
        if let Some((last, _)) = heads.get(keys - 1) {
            let (before, after) = split_after(span, last, direction);
            (covered, rest) = (before, Some(after));
        }
        scan_while(view, LOCK, covered.bounds(), direction, |key, row| {
            rows.insert(Bytes::copy_from_slice(key), (None, Some(LockRecord::parse(row)?)));
            if rows.len() == CHUNK_KEYS {
                let (before, after) = split_after(span, key, direction);
                heads.retain(|(key, _)| before.contains(key));
                rest = Some(after);
            }
            Ok::<_, Failure>(rows.len() < CHUNK_KEYS)
        })?;
        for (key, head) in heads {
            rows.entry(key).or_default().0 = Some(head);
        }
        Ok(Self { rows, rest })
    }
}

/// The part of `span` up to and with all rows of `key`, in `direction`, and the part after it.
fn split_after(span: &KeySpan, key: &[u8], direction: Direction) -> (KeySpan, KeySpan) {
    let cut = Bytes::from(match direction {
        Direction::Forward => [&versioned(key, 0)[..], &[0]].concat(),
        Direction::Reverse => key.to_vec(),
    });
    let low = KeySpan::new(span.start.clone(), cut.clone());
    let high = KeySpan::new(cut, span.end.clone());
    match direction {
        Direction::Forward => (low, high),
        Direction::Reverse => (high, low),
    }
}

/// The newest records of the first `keys` keys in `span`.
fn heads(
    view: &dyn View,
    span: &KeySpan,
    direction: Direction,
    keys: usize,
) -> Result<Vec<(Bytes, WriteRecord)>, Error> {
    let mut heads = Vec::new();
    let mut seek: Option<Vec<u8>> = None;
    loop {
        let from = seek.take();
        let (low, high) = span.bounds();
        let bounds: (Bound<&[u8]>, Bound<&[u8]>) = match (&from, direction) {
            (None, _) => (low, high),
            (Some(oldest), Direction::Forward) => (Excluded(oldest), high),
            (Some(head), Direction::Reverse) => (low, Included(head)),
        };
        let mut steps = 0;
        scan_while(view, WRITE, bounds, direction, |stored, row| {
            let key = row_key(WRITE, stored);
            if key.len() == stored.len() {
                steps = 0;
                heads.push((Bytes::copy_from_slice(key), WriteRecord::parse(row)?));
                return Ok::<_, Error>(heads.len() < keys);
            }
            steps += 1;
            if steps == STEPS_BEFORE_SEEK {
                seek = Some(match direction {
                    Direction::Forward => versioned(key, 0),
                    Direction::Reverse => key.to_vec(),
                });
            }
            Ok(seek.is_none())
        })?;
        if seek.is_none() {
            return Ok(heads);
        }
    }
}
