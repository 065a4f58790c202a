//! A read, and its evaluation on a view.

use quorate_engine::{Error, View};
use quorate_tikv_proto::kvrpcpb::{ApiVersion, Context};

use crate::{
    Injection, KeySpan, KvRequest, KvResponse,
    cleanup::garbage,
    failure::{Failure, Fallible, ResponseBudget, WorkBudget, abort},
    mvcc::{inspect, pipelined, scan, snapshot},
    raw,
};

/// The bytes that a read may scan, as a multiple of its response budget.
const WORK_PER_RESPONSE_BYTE: usize = 8;

/// A checked request that changes nothing.
#[derive(Clone, Debug)]
pub struct Query {
    pub(crate) request: KvRequest,
    /// With `resolved_locks` and `committed_locks` sorted.
    pub(crate) context: Context,
}

/// What a query may take.
#[derive(Clone, Copy, Debug)]
pub struct ReadBudget {
    /// The memory of its response.
    pub response_bytes: usize,
    /// The bytes that it passes over.
    pub work_bytes: usize,
}

impl ReadBudget {
    /// The usual budget for a response of this size.
    pub fn of(response_bytes: usize) -> Self {
        Self { response_bytes, work_bytes: response_bytes.saturating_mul(WORK_PER_RESPONSE_BYTE) }
    }
}

/// The result of a query.
#[derive(Clone, Debug)]
pub struct QueryReply {
    /// The client's answer.
    pub response: KvResponse,
    /// The response is an error that a larger budget may avoid.
    pub is_over_budget: bool,
}

impl Query {
    pub(crate) fn new(request: KvRequest, mut context: Context) -> Self {
        context.resolved_locks.sort_unstable();
        context.committed_locks.sort_unstable();
        Self { request, context }
    }

    /// The client's request, without its context.
    pub fn request(&self) -> &KvRequest {
        &self.request
    }

    /// Refuses a snapshot below `safe_point`, whose versions may have been collected.
    #[expect(clippy::wildcard_enum_match_arm, reason = "no other request reads a snapshot")]
    pub fn check_safe_point(&self, safe_point: u64) -> Result<(), Box<KvResponse>> {
        let ts = match &self.request {
            KvRequest::Get(get) => get.version,
            KvRequest::BatchGet(get) => get.version,
            KvRequest::BufferBatchGet(get) => get.version,
            KvRequest::Scan(scan) => scan.version,
            _ => return Ok(()),
        };
        garbage::retained(self.request.method(), ts, safe_point)
    }
}

/// Answers `query` from the region `range` of `view`. `now_ms` is the Unix time, for TTLs.
///
/// A response that would take more than about `budget_bytes` of memory is an error. It is never
/// shortened, because clients take a short answer for the end of the region.
///
/// # Errors
/// Only the engine's.
pub fn read(
    query: &Query,
    range: &KeySpan,
    view: &dyn View,
    now_ms: u64,
    budget_bytes: usize,
) -> Result<QueryReply, Error> {
    read_with(Injection::default(), query, range, view, now_ms, ReadBudget::of(budget_bytes))
}

/// As [`read`], with an injected bug.
pub fn read_with(
    bugs: Injection,
    query: &Query,
    range: &KeySpan,
    view: &dyn View,
    now_ms: u64,
    budget: ReadBudget,
) -> Result<QueryReply, Error> {
    let work = WorkBudget::new(budget.work_bytes);
    let budget = ResponseBudget::new(budget.response_bytes);
    let mut reading = Reading { view, range, context: &query.context, now_ms, bugs, budget, work };
    let result = reading.evaluate(&query.request);
    let is_over_budget = matches!(result, Err(Failure::OverBudget(_) | Failure::OverWork(_)));
    let response = result.or_else(|failure| failure.respond(query.request.method()))?;
    Ok(QueryReply { response, is_over_budget })
}

/// One query being evaluated.
pub(crate) struct Reading<'a> {
    pub(crate) view: &'a dyn View,
    pub(crate) range: &'a KeySpan,
    pub(crate) context: &'a Context,
    pub(crate) now_ms: u64,
    pub(crate) bugs: Injection,
    pub(crate) budget: ResponseBudget,
    pub(crate) work: WorkBudget,
}

impl Reading<'_> {
    pub(crate) fn is_v2(&self) -> bool {
        self.context.api_version() == ApiVersion::V2
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others are writes")]
    fn evaluate(&mut self, request: &KvRequest) -> Fallible<KvResponse> {
        Ok(match request {
            KvRequest::Get(it) => snapshot::get(self, it)?.into(),
            KvRequest::BatchGet(it) => snapshot::batch_get(self, it)?.into(),
            KvRequest::Scan(it) => scan::scan(self, it)?.into(),
            KvRequest::ScanLock(it) => inspect::scan_locks(self, it)?.into(),
            KvRequest::BufferBatchGet(it) => pipelined::buffered(self, it)?.into(),
            KvRequest::MvccGetByKey(it) => inspect::by_key(self, &it.key)?.into(),
            KvRequest::MvccGetByStartTs(it) => inspect::by_start_ts(self, it.start_ts)?.into(),
            KvRequest::RawGet(it) => raw::get(self, it)?.into(),
            KvRequest::RawBatchGet(it) => raw::batch_get(self, it)?.into(),
            KvRequest::RawGetKeyTtl(it) => raw::ttl(self, it)?.into(),
            KvRequest::RawScan(it) => raw::scan(self, it)?.into(),
            KvRequest::RawBatchScan(it) => raw::batch_scan(self, it)?.into(),
            KvRequest::RawChecksum(it) => raw::checksum(self, it)?.into(),
            _ => return Err(abort("a write is no query").into()),
        })
    }
}
