//! A region with its leader, driven as the crate's documentation describes, and requests for it.

mod bounds;
mod changes;
mod cleanup;
mod encoding;
mod latest;
mod leader;
mod model;
mod parts;
mod pipelined;
mod raw;
mod reads;
mod resolution;
mod scans;
mod shared;
mod traps;

use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_engine::{ALL_KEYS, Direction, Durability, Engine, MemoryEngine, Staged, Table};
use quorate_tikv_proto::kvrpcpb::{prewrite_request::PessimisticAction, *};

use crate::*;

const TS_LIMIT: u64 = 1 << 50;

/// A request whose response has a known type.
trait Call: Into<KvRequest> {
    type Response;
    fn unwrap(response: KvResponse) -> Self::Response;
}

macro_rules! calls {
    ($($variant:ident $request:ident $response:ident;)*) => {$(
        impl Call for $request {
            type Response = $response;
            fn unwrap(response: KvResponse) -> $response {
                let KvResponse::$variant(response) = response else { panic!("{response:?}") };
                response
            }
        }
    )*};
}

calls! {
    Get GetRequest GetResponse;
    BatchGet BatchGetRequest BatchGetResponse;
    Scan ScanRequest ScanResponse;
    ScanLock ScanLockRequest ScanLockResponse;
    Prewrite PrewriteRequest PrewriteResponse;
    Flush FlushRequest FlushResponse;
    BufferBatchGet BufferBatchGetRequest BufferBatchGetResponse;
    Commit CommitRequest CommitResponse;
    Cleanup CleanupRequest CleanupResponse;
    BatchRollback BatchRollbackRequest BatchRollbackResponse;
    ResolveLock ResolveLockRequest ResolveLockResponse;
    PessimisticLock PessimisticLockRequest PessimisticLockResponse;
    PessimisticRollback PessimisticRollbackRequest PessimisticRollbackResponse;
    CheckTxnStatus CheckTxnStatusRequest CheckTxnStatusResponse;
    CheckSecondaryLocks CheckSecondaryLocksRequest CheckSecondaryLocksResponse;
    TxnHeartBeat TxnHeartBeatRequest TxnHeartBeatResponse;
    MvccGetByKey MvccGetByKeyRequest MvccGetByKeyResponse;
    MvccGetByStartTs MvccGetByStartTsRequest MvccGetByStartTsResponse;
    RawGet RawGetRequest RawGetResponse;
    RawBatchGet RawBatchGetRequest RawBatchGetResponse;
    RawGetKeyTtl RawGetKeyTtlRequest RawGetKeyTtlResponse;
    RawPut RawPutRequest RawPutResponse;
    RawBatchPut RawBatchPutRequest RawBatchPutResponse;
    RawCas RawCasRequest RawCasResponse;
    RawScan RawScanRequest RawScanResponse;
    RawBatchScan RawBatchScanRequest RawBatchScanResponse;
    RawChecksum RawChecksumRequest RawChecksumResponse;
}

/// A command that the leader has proposed.
type Proposed = (TxnCommand, Option<MemoryLockId>);

struct Region {
    engine: MemoryEngine,
    range: KeySpan,
    manager: ConcurrencyManager,
    bugs: Injection,
    now_ms: u64,
    safe_point: u64,
    budget_bytes: usize,
    /// The entries applied so far.
    entries: usize,
}

impl Region {
    fn new() -> Self {
        Self::with(Injection::default())
    }

    fn with(bugs: Injection) -> Self {
        let mut manager = ConcurrencyManager::with(bugs);
        manager.sync(1);
        let engine = MemoryEngine::new();
        let range = KeySpan::default();
        let budget_bytes = 64 << 20;
        Self { engine, range, manager, bugs, now_ms: 0, safe_point: 0, budget_bytes, entries: 0 }
    }

    fn call<R: Call>(&mut self, request: R) -> R::Response {
        R::unwrap(self.send(request))
    }

    fn send(&mut self, request: impl Into<KvRequest>) -> KvResponse {
        match self.start(request) {
            Ok(proposed) => self.finish(proposed).response,
            Err(response) => *response,
        }
    }

    /// Proposes a write, or answers.
    fn start(&mut self, request: impl Into<KvRequest>) -> Result<Proposed, Box<KvResponse>> {
        match check(request.into(), self.now_ms)? {
            CheckedRequest::Read(query) => {
                self.manager.admit_read(&query, TS_LIMIT)?;
                let view = self.engine.view().unwrap();
                query.check_safe_point(self.safe_point)?;
                let Self { bugs, now_ms, budget_bytes, .. } = *self;
                let reply = read_with(
                    bugs,
                    &query,
                    &self.range,
                    &*view,
                    now_ms,
                    ReadBudget::of(budget_bytes),
                );
                Err(Box::new(reply.unwrap().response))
            }
            CheckedRequest::Write(mut command) => {
                command.check_safe_point(self.safe_point)?;
                let id = self.manager.admit_write(&mut command, TS_LIMIT)?;
                Ok((command, id))
            }
        }
    }

    /// Applies all parts of a command.
    fn finish(&mut self, proposed: Proposed) -> TxnReply {
        let (command, id) = proposed;
        let mut reply = self.apply(&command);
        if let Some(id) = id {
            self.manager.release(id);
        }
        while let Some(next) = reply.next {
            reply = self.apply(&next);
        }
        reply
    }

    fn apply(&mut self, command: &TxnCommand) -> TxnReply {
        let logged = TxnCommand::decode(command.encode().into()).unwrap();
        let mut state = Staged::new(self.engine.view().unwrap());
        let reply = apply_with(self.bugs, &logged, &self.range, &mut state).unwrap();
        self.engine.commit(state.into_batch(), Durability::Relaxed).unwrap();
        self.entries += 1;
        reply
    }

    fn garbage(&self) -> GarbageReport {
        let view = self.engine.view().unwrap();
        find_garbage(&self.range, &*view, self.safe_point, self.now_ms).unwrap()
    }

    fn collect(&mut self, safe_point: u64) {
        self.safe_point = safe_point;
        for command in self.garbage().commands {
            self.finish((command, None));
        }
        assert_eq!(self.garbage().commands, []);
    }

    fn rows(&self, table: Table) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut rows = Vec::new();
        let visit = &mut |key: &[u8], value: &[u8]| {
            rows.push((key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        };
        self.engine.view().unwrap().scan(table, ALL_KEYS, Direction::Forward, visit).unwrap();
        rows
    }

    fn dump(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        TABLES.iter().flat_map(|table| self.rows(*table)).collect()
    }

    /// Prewrites without an error.
    #[track_caller]
    fn prewritten(&mut self, request: PrewriteRequest) -> PrewriteResponse {
        let response = self.call(request);
        assert_eq!((&response.region_error, &response.errors[..]), (&None, &[][..]));
        response
    }

    #[track_caller]
    fn refused(&mut self, request: PrewriteRequest) -> KeyError {
        let before = self.dump();
        let error = self.call(request).errors.remove(0);
        assert_eq!(self.dump(), before);
        error
    }

    #[track_caller]
    fn write(&mut self, mutation: Mutation, start_ts: u64, commit_ts: u64) {
        let keys = vec![mutation.key.clone()];
        self.prewritten(prewrite(start_ts, vec![mutation]));
        assert_eq!(
            self.call(CommitRequest { keys, ..commit("", start_ts, commit_ts) }).error,
            None
        );
    }

    /// The value, `-` for none, or `locked`.
    #[track_caller]
    fn get(&mut self, key: &str, ts: u64) -> String {
        let response = self.call(get(key, ts));
        match response.error {
            Some(error) if error.locked.is_some() => "locked".to_owned(),
            Some(error) => panic!("{error:?}"),
            None if response.not_found => "-".to_owned(),
            None => text(&response.value),
        }
    }

    /// Kind and commit timestamp of each record, newest first.
    fn records(&mut self, key: &str) -> Vec<(Op, u64)> {
        let info = self.call(MvccGetByKeyRequest { context: None, key: b(key) }).info.unwrap();
        info.writes.iter().map(|write| (write.r#type(), write.commit_ts)).collect()
    }
}

fn b(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// `key=value` or `key!` for an error, with spaces between.
fn show(pairs: &[KvPair]) -> String {
    let show = |pair: &KvPair| match pair.error {
        Some(_) => format!("{}!", text(&pair.key)),
        None => format!("{}={}", text(&pair.key), text(&pair.value)),
    };
    pairs.iter().map(show).collect::<Vec<_>>().join(" ")
}

fn mutation(op: Op, key: &str) -> Mutation {
    Mutation { op: op.into(), key: b(key), ..Default::default() }
}

fn put(key: &str, value: &str) -> Mutation {
    Mutation { value: b(value), ..mutation(Op::Put, key) }
}

fn get(key: &str, version: u64) -> GetRequest {
    GetRequest { key: b(key), version, ..Default::default() }
}

fn scan(start: &str, end: &str, version: u64, limit: u32) -> ScanRequest {
    ScanRequest { start_key: b(start), end_key: b(end), version, limit, ..Default::default() }
}

/// The first key is the primary.
fn prewrite(start_version: u64, mutations: Vec<Mutation>) -> PrewriteRequest {
    let primary_lock = mutations[0].key.clone();
    PrewriteRequest { start_version, mutations, primary_lock, lock_ttl: 100, ..Default::default() }
}

fn asynchronous(request: PrewriteRequest) -> PrewriteRequest {
    PrewriteRequest { use_async_commit: true, ..request }
}

fn one_phase(request: PrewriteRequest) -> PrewriteRequest {
    PrewriteRequest { try_one_pc: true, ..request }
}

fn pessimistic(for_update_ts: u64, request: PrewriteRequest) -> PrewriteRequest {
    let action = PessimisticAction::DoPessimisticCheck.into();
    let pessimistic_actions = vec![action; request.mutations.len()];
    PrewriteRequest { for_update_ts, pessimistic_actions, ..request }
}

fn lock(key: &str, start_version: u64, for_update_ts: u64) -> PessimisticLockRequest {
    PessimisticLockRequest {
        mutations: vec![mutation(Op::PessimisticLock, key)],
        primary_lock: b(key),
        start_version,
        for_update_ts,
        lock_ttl: 100,
        ..Default::default()
    }
}

/// The first key is the primary.
fn flush(start_ts: u64, generation: u64, mutations: Vec<Mutation>) -> FlushRequest {
    let primary_key = mutations[0].key.clone();
    FlushRequest {
        mutations,
        primary_key,
        start_ts,
        generation,
        lock_ttl: 100,
        ..Default::default()
    }
}

fn share(key: &str, start_ts: u64, for_update_ts: u64) -> PessimisticLockRequest {
    let mutations = vec![mutation(Op::SharedPessimisticLock, key)];
    PessimisticLockRequest { mutations, ..lock("primary", start_ts, for_update_ts) }
}

fn prewrite_shared(key: &str, start_ts: u64) -> PrewriteRequest {
    let request = prewrite(start_ts, vec![mutation(Op::SharedLock, key)]);
    PrewriteRequest { primary_lock: b("primary"), ..pessimistic(start_ts, request) }
}

fn unlock(key: &str, start_version: u64, for_update_ts: u64) -> PessimisticRollbackRequest {
    PessimisticRollbackRequest { context: None, start_version, for_update_ts, keys: vec![b(key)] }
}

fn commit(key: &str, start_version: u64, commit_version: u64) -> CommitRequest {
    CommitRequest { context: None, start_version, keys: vec![b(key)], commit_version }
}

fn rollback(key: &str, start_version: u64) -> BatchRollbackRequest {
    BatchRollbackRequest { context: None, start_version, keys: vec![b(key)] }
}

fn resolve(start_version: u64, commit_version: u64) -> ResolveLockRequest {
    ResolveLockRequest { start_version, commit_version, ..Default::default() }
}

/// Asks at a time at which every lock has expired.
fn expire(key: &str, lock_ts: u64) -> CheckTxnStatusRequest {
    CheckTxnStatusRequest {
        primary_key: b(key),
        lock_ts,
        current_ts: u64::MAX,
        rollback_if_not_exist: true,
        verify_is_primary: true,
        ..Default::default()
    }
}

/// Asks for a reader at `ts`.
fn push(key: &str, lock_ts: u64, ts: u64) -> CheckTxnStatusRequest {
    let request = expire(key, lock_ts);
    CheckTxnStatusRequest {
        caller_start_ts: ts,
        current_ts: ts,
        rollback_if_not_exist: false,
        ..request
    }
}

fn secondaries(keys: &[&str], start_version: u64) -> CheckSecondaryLocksRequest {
    let keys = keys.iter().copied().map(b).collect();
    CheckSecondaryLocksRequest { context: None, keys, start_version }
}
