//! Keeps async and one-phase commits above every read that could have missed them.
//!
//! The server computes their commit timestamp from `max_ts`, the greatest timestamp read so far. A
//! read either comes first and raises `max_ts`, or finds the prewrite's lock: here until the
//! prewrite is applied, then in the view.

use std::{collections::BTreeMap, slice};

use bytes::Bytes;
use quorate_tikv_proto::{
    LOGICAL_BITS, errorpb,
    kvrpcpb::{Context, KeyError, Op, PrewriteRequest},
};

use crate::{
    Injection, KvMethod, KvRequest, KvResponse, Query, TxnBug, TxnCommand,
    mvcc::{
        prewrite::min_commit_ts,
        records::LockRecord,
        snapshot::{lock_conflict, scan_bounds},
    },
};

/// The keys of a region's prewrites in flight. One prewrite of any size is always admitted.
const MEMORY_LOCKS_MAX: usize = 65_536;

/// The lead over the limit that a timestamp may have if it only names a pessimistic lock: 60 s.
const LOCK_LEAD_MAX: u64 = 60_000 << LOGICAL_BITS;

/// The most that such a lock's other timestamps may be above its start: 500 ms.
const LOCK_SPREAD_MAX: u64 = 500 << LOGICAL_BITS;

/// Names the locks in memory of one prewrite.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemoryLockId(u64);

/// One region's `max_ts` and locks in memory, during one leadership.
#[derive(Debug, Default)]
pub struct ConcurrencyManager {
    max_ts: u64,
    is_synced: bool,
    next_id: u64,
    /// Several prewrites of one key may be in flight: only the log orders them.
    keys: BTreeMap<(Bytes, MemoryLockId), Op>,
    prewrites: BTreeMap<MemoryLockId, (LockRecord, Vec<Bytes>)>,
    bugs: Injection,
}

type Admission<T> = Result<T, Box<KvResponse>>;

impl ConcurrencyManager {
    /// A manager that is not [synced](Self::sync).
    pub fn new() -> Self {
        Self::default()
    }

    /// As [`Self::new`], with an injected bug.
    pub fn with(bugs: Injection) -> Self {
        Self { bugs, ..Self::default() }
    }

    /// The greatest timestamp that may have been read.
    pub fn max_ts(&self) -> u64 {
        self.max_ts
    }

    /// Whether `max_ts` covers the reads of earlier leaders.
    pub fn is_synced(&self) -> bool {
        self.is_synced || self.bugs.makes(TxnBug::StaleMaxTs)
    }

    /// Takes a timestamp that was requested after the election, or after the last
    /// [`Self::invalidate`].
    pub fn sync(&mut self, fresh_ts: u64) {
        self.max_ts = self.max_ts.max(fresh_ts);
        self.is_synced = true;
    }

    /// Takes a timestamp at which the whole store was read.
    pub fn raise(&mut self, read_ts: u64) {
        self.max_ts = self.max_ts.max(read_ts);
    }

    /// Notes that the region took over keys that another leader has served.
    pub fn invalidate(&mut self) {
        self.is_synced = false;
    }

    /// Raises `max_ts` for `query`, and checks it against the prewrites in flight.
    ///
    /// `ts_limit` is the greatest timestamp that a client can have: the newest known one, plus an
    /// allowance for the time since. A greater one would push later commits into the future.
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other read has a timestamp")]
    pub fn admit_read(&mut self, query: &Query, ts_limit: u64) -> Admission<()> {
        let context = &query.context;
        let method = query.request.method();
        let (ts, keys, range): (_, &[Bytes], _) = match &query.request {
            KvRequest::Get(get) => (get.version, slice::from_ref(&get.key), None),
            KvRequest::BatchGet(get) => (get.version, &get.keys, None),
            KvRequest::Scan(scan) => (scan.version, &[], Some(scan_bounds(scan))),
            KvRequest::ScanLock(it) => (it.max_version, &[], Some((&it.start_key, &it.end_key))),
            _ => return Ok(()),
        };
        self.check_limit(method, finite(ts), ts_limit)?;
        if !self.bugs.makes(TxnBug::ReadLeavesMaxTs) {
            self.max_ts = self.max_ts.max(finite(ts));
        }
        let error = match range {
            Some((low, high)) => {
                self.conflict(low, |key| high.is_empty() || key < high, ts, context)
            }
            None => keys.iter().find_map(|key| self.conflict(key, |it| it == key, ts, context)),
        };
        error.map_or(Ok(()), |error| Err(Box::new(method.key_error(error))))
    }

    /// Raises `max_ts` to `fresh_ts`, which placement has given out. Returns a timestamp for which
    /// any later view has each commit at or below it, or that commit's lock.
    pub fn resolve(&mut self, fresh_ts: u64) -> u64 {
        if !self.bugs.makes(TxnBug::ResolvedTsLeavesMaxTs) {
            self.max_ts = self.max_ts.max(fresh_ts);
        }
        let in_flight = self.prewrites.values().map(|(lock, _)| lock.min_commit_ts);
        in_flight.fold(fresh_ts, |resolved, commit_ts| resolved.min(commit_ts.saturating_sub(1)))
    }

    /// Checks the timestamps of `command` against `ts_limit`, as [`Self::admit_read`] does. If it
    /// [needs `max_ts`](TxnCommand::needs_max_ts), locks its keys and stamps it, in one step.
    pub fn admit_write(
        &mut self,
        command: &mut TxnCommand,
        ts_limit: u64,
    ) -> Admission<Option<MemoryLockId>> {
        let method = command.request.method();
        let (read_ts, written_ts) = timestamps(&command.request);
        let newest = read_ts.max(written_ts);
        let is_ahead = newest > ts_limit && newest - ts_limit <= LOCK_LEAD_MAX;
        if !(is_ahead && may_be_ahead(&command.request, ts_limit)) {
            self.check_limit(method, newest, ts_limit)?;
            self.max_ts = self.max_ts.max(read_ts);
        }
        if let Some(error) = self.unlocked_read_conflict(&command.request) {
            return Err(Box::new(method.key_error(error)));
        }
        let needs_max_ts = command.needs_max_ts();
        let KvRequest::Prewrite(request) = &command.request else { return Ok(None) };
        if !needs_max_ts {
            return Ok(None);
        }
        if !self.is_synced() {
            return Err(Box::new(method.region_error(errorpb::Error {
                message: "the new leader has no fresh timestamp yet".to_owned(),
                max_timestamp_not_synced: Some(errorpb::MaxTimestampNotSynced {}),
                ..errorpb::Error::default()
            })));
        }
        if !self.keys.is_empty() && self.keys.len() + request.mutations.len() > MEMORY_LOCKS_MAX {
            let reason = format!("more than {MEMORY_LOCKS_MAX} keys are being prewritten");
            return Err(Box::new(method.region_error(errorpb::Error {
                message: reason.clone(),
                server_is_busy: Some(errorpb::ServerIsBusy { reason, ..Default::default() }),
                ..errorpb::Error::default()
            })));
        }
        command.header.max_ts = self.max_ts;
        Ok(Some(self.lock(request)))
    }

    /// Removes the locks of a prewrite whose result is visible, or that can never be applied.
    pub fn release(&mut self, id: MemoryLockId) {
        for key in self.prewrites.remove(&id).into_iter().flat_map(|(_, keys)| keys) {
            self.keys.remove(&(key, id));
        }
    }

    fn lock(&mut self, request: &PrewriteRequest) -> MemoryLockId {
        let id = MemoryLockId(self.next_id);
        self.next_id += 1;
        let mut keys = Vec::new();
        for mutation in &request.mutations {
            let op = if mutation.op() == Op::Insert { Op::Put } else { mutation.op() };
            if matches!(op, Op::Put | Op::Del) && !self.bugs.makes(TxnBug::NoMemoryLock) {
                self.keys.insert((mutation.key.clone(), id), op);
                keys.push(mutation.key.clone());
            }
        }
        let lock = LockRecord {
            start_ts: request.start_version,
            primary: request.primary_lock.clone(),
            ttl_ms: request.lock_ttl,
            for_update_ts: request.for_update_ts,
            min_commit_ts: min_commit_ts(request, self.max_ts),
            txn_size: request.txn_size,
            // Also of a one-phase commit: a read at the greatest timestamp must not pass it.
            use_async_commit: true,
            ..LockRecord::default()
        };
        self.prewrites.insert(id, (lock, keys));
        id
    }

    /// The first lock from `low` on, while keys are `within`, that blocks a read at `ts`.
    fn conflict(
        &self,
        low: &Bytes,
        within: impl Fn(&Bytes) -> bool,
        ts: u64,
        context: &Context,
    ) -> Option<KeyError> {
        if self.keys.is_empty() {
            return None;
        }
        let locks = self.keys.range((low.clone(), MemoryLockId(0))..);
        locks.take_while(|((key, _), _)| within(key)).find_map(|((key, id), op)| {
            let lock = LockRecord { kind: (*op).into(), ..self.prewrites.get(id)?.0.clone() };
            lock_conflict(&lock, key, ts, context, self.bugs)
        })
    }

    /// Some writes read a key without locking it. A prewrite in flight may follow them in the log
    /// with an older `max_ts`, so they are checked like reads.
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other write reads without a lock")]
    fn unlocked_read_conflict(&self, request: &KvRequest) -> Option<KeyError> {
        let (ts, start_ts, mutations, reads_all) = match request {
            KvRequest::Prewrite(it) => (it.start_version, it.start_version, &it.mutations, false),
            KvRequest::Flush(it) => (it.start_ts, it.start_ts, &it.mutations, false),
            KvRequest::PessimisticLock(it) if it.lock_only_if_exists => {
                (it.for_update_ts, it.start_version, &it.mutations, true)
            }
            _ => return None,
        };
        mutations.iter().filter(|it| reads_all || it.op() == Op::CheckNotExists).find_map(|it| {
            let context = Context { resolved_locks: vec![start_ts], ..Context::default() };
            self.conflict(&it.key, |key| *key == it.key, ts, &context)
        })
    }

    fn check_limit(&self, method: KvMethod, ts: u64, ts_limit: u64) -> Admission<()> {
        if ts <= ts_limit || self.bugs.makes(TxnBug::TimestampLimitIgnored) {
            return Ok(());
        }
        Err(Box::new(method.refusal(format_args!(
            "InvalidMaxTsUpdate: timestamp {ts} is in the future; the limit is {ts_limit}"
        ))))
    }
}

impl Query {
    /// The timestamp that [`ConcurrencyManager::admit_read`] checks against its limit.
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other read has a timestamp")]
    pub fn timestamp(&self) -> u64 {
        finite(match &self.request {
            KvRequest::Get(get) => get.version,
            KvRequest::BatchGet(get) => get.version,
            KvRequest::Scan(scan) => scan.version,
            KvRequest::ScanLock(scan) => scan.max_version,
            _ => 0,
        })
    }
}

impl TxnCommand {
    /// The timestamp that [`ConcurrencyManager::admit_write`] checks against its limit.
    pub fn timestamp(&self) -> u64 {
        let (read_ts, written_ts) = timestamps(&self.request);
        read_ts.max(written_ts)
    }
}

/// The greatest timestamp means "the latest", and is not a point in time.
fn finite(ts: u64) -> u64 {
    if ts == u64::MAX { 0 } else { ts }
}

/// Whether the request takes a pessimistic lock without reading, or asks about one. It then neither
/// needs `max_ts` raised nor leaves a record, so a timestamp that is ahead harms no other key.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others read or leave records")]
fn may_be_ahead(request: &KvRequest, ts_limit: u64) -> bool {
    match request {
        KvRequest::PessimisticLock(it) => {
            // Its prewrite must wait for `start_version`, and may then commit at the lock's bounds.
            let bound = it.for_update_ts.max(it.min_commit_ts);
            bound.saturating_sub(it.start_version) <= LOCK_SPREAD_MAX
                && !it.return_values
                && !it.check_existence
        }
        KvRequest::CheckTxnStatus(it) => {
            it.resolving_pessimistic_lock
                && finite(it.caller_start_ts).max(finite(it.current_ts)) <= ts_limit
        }
        _ => false,
    }
}

/// The greatest timestamp at which a write reads, and the greatest that it may store. A record in
/// the future would be a write conflict for every transaction until then.
#[expect(clippy::wildcard_enum_match_arm, reason = "no other write stores a timestamp")]
fn timestamps(request: &KvRequest) -> (u64, u64) {
    match request {
        KvRequest::Prewrite(it) => {
            (it.start_version.max(it.for_update_ts), it.min_commit_ts.saturating_sub(1))
        }
        KvRequest::PessimisticLock(it) => {
            (it.start_version.max(it.for_update_ts), it.min_commit_ts.saturating_sub(1))
        }
        KvRequest::CheckTxnStatus(it) => {
            (it.lock_ts.max(finite(it.caller_start_ts)).max(finite(it.current_ts)), 0)
        }
        KvRequest::Flush(it) => (it.start_ts, it.min_commit_ts.saturating_sub(1)),
        KvRequest::TxnHeartBeat(it) => (0, it.min_commit_ts.saturating_sub(1)),
        KvRequest::CheckSecondaryLocks(it) => (it.start_version, 0),
        KvRequest::Cleanup(it) => (it.start_version, 0),
        KvRequest::BatchRollback(it) => (0, it.start_version),
        // A computed commit timestamp is one above a timestamp that passed the limit.
        KvRequest::Commit(it) => (0, it.commit_version.saturating_sub(1)),
        KvRequest::ResolveLock(it) => {
            let commits = it.txn_infos.iter().map(|info| info.status);
            (0, commits.fold(it.commit_version, u64::max).saturating_sub(1).max(it.start_version))
        }
        _ => (0, 0),
    }
}
