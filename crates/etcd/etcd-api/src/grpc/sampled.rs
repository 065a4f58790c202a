//! The description of a call for the log, the list of clients and the request sampler: its user, its
//! size, its first key, and whether it writes.

use std::any::Any;

use quorate_etcd_common::methods::Method;
use quorate_etcd_kv::check::{self, Keys};
use quorate_etcd_proto::{
    etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest},
    inspect::{HistoryRequest, UsageRequest},
    v3electionpb::{CampaignRequest, LeaderRequest, ProclaimRequest, ResignRequest},
    v3lockpb::{LockRequest, UnlockRequest},
};
use quorate_rpc::{
    Status,
    grpc::{CallReply, GrpcCall},
    sampling::{SampledApi, TimedRequest},
};

use crate::{errors::refusal_kind, front::Front};

/// Starts timing a call. Streams and calls that wait for other clients have no meaningful latency,
/// and are not sampled.
pub(super) fn begin<'a>(front: &'a Front, method: Method, call: &GrpcCall) -> TimedRequest<'a> {
    let spec = call.method();
    let mut timed = front.connection.time_request(SampledApi::Etcd, spec.log_name(), call.begun);
    timed.user = front.user();
    timed.may_wait = spec.is_blocking || spec.is_response_stream();
    timed.is_sampled = !timed.may_wait;
    timed.is_write = matches!(
        method,
        Method::Put
            | Method::DeleteRange
            | Method::Compact
            | Method::LeaseGrant
            | Method::LeaseRevoke
            | Method::Unlock
            | Method::Proclaim
            | Method::Resign
    );
    timed
}

/// Ends the timing, and reports a refusal unless the audit log does.
pub(super) fn end(
    front: &Front,
    method: Method,
    timed: TimedRequest<'_>,
    answer: &Result<CallReply, Status>,
) {
    let status = match answer {
        Ok(reply) => return timed.succeed(reply.message_bytes()),
        Err(status) => status,
    };
    if let Some(kind) = refusal_kind(status).filter(|_| !method.is_audited()) {
        front.connection.report_refusal(kind, timed.facts(), status.message());
    }
    timed.fail(status.message());
}

/// Records the key of a decoded request, if it has one.
pub(super) fn describe<M: Any>(front: &Front, timed: &mut TimedRequest<'_>, request: &M) {
    let request: &dyn Any = request;
    let keys = if let Some(range) = request.downcast_ref::<RangeRequest>() {
        Some((&range.key, Some(&range.range_end)))
    } else if let Some(put) = request.downcast_ref::<PutRequest>() {
        Some((&put.key, None))
    } else if let Some(txn) = request.downcast_ref::<TxnRequest>() {
        timed.is_write = !check::is_read_only(txn);
        denied_keys(front, txn).or_else(|| check::first_keys(txn))
    } else {
        rare_keys(request)
    };
    if let Some((key, range_end)) = keys {
        timed.key = Some(key.clone());
        timed.range_end = range_end.filter(|end| !end.is_empty()).cloned();
    }
}

/// They are found beforehand, since a proposal takes its request with it.
fn denied_keys<'t>(front: &Front, txn: &'t TxnRequest) -> Option<Keys<'t>> {
    let caller = front.caller.as_ref()?;
    front.backend.reader().access(Some(caller)).ok()?.denied_keys(txn)
}

/// A lock and an election count by their name.
fn rare_keys(request: &dyn Any) -> Option<Keys<'_>> {
    if let Some(delete) = request.downcast_ref::<DeleteRangeRequest>() {
        return Some((&delete.key, Some(&delete.range_end)));
    }
    if let Some(history) = request.downcast_ref::<HistoryRequest>() {
        return Some((&history.key, Some(&history.range_end)));
    }
    let key = (request.downcast_ref::<UsageRequest>().map(|it| &it.prefix))
        .or_else(|| request.downcast_ref::<LockRequest>().map(|it| &it.name))
        .or_else(|| request.downcast_ref::<UnlockRequest>().map(|it| &it.key))
        .or_else(|| request.downcast_ref::<CampaignRequest>().map(|it| &it.name))
        .or_else(|| request.downcast_ref::<LeaderRequest>().map(|it| &it.name))
        .or_else(|| Some(&request.downcast_ref::<ProclaimRequest>()?.leader.as_ref()?.key))
        .or_else(|| Some(&request.downcast_ref::<ResignRequest>()?.leader.as_ref()?.key));
    Some((key?, None))
}
