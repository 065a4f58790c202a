//! The description of a call for the request sampler: its size, its first key, and whether it
//! writes.

use std::any::Any;

use bytes::Bytes;
use quorate_etcd_kv::check;
use quorate_etcd_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest, request_op::Request,
};
use quorate_rpc::{
    grpc::MethodSpec,
    sampling::{SampledApi, TimedRequest},
};

use super::method::Method;
use crate::front::Front;

/// Starts timing a call. Streams and calls that wait for other clients have no meaningful latency,
/// and are left out.
pub(super) fn begin<'a>(
    front: &'a Front,
    method: Method,
    spec: &MethodSpec,
) -> Option<TimedRequest<'a>> {
    if spec.is_blocking || spec.is_response_stream() {
        return None;
    }
    let mut timed = front.connection.time_request(SampledApi::Etcd, method.names().1)?;
    timed.user = front.caller.as_ref().map(|caller| caller.user.as_str());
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
    Some(timed)
}

/// Records the key of a decoded request, if it has one.
pub(super) fn describe<M: Any>(timed: &mut TimedRequest<'_>, request: &M) {
    let request: &dyn Any = request;
    let key = if let Some(range) = request.downcast_ref::<RangeRequest>() {
        Some(&range.key)
    } else if let Some(put) = request.downcast_ref::<PutRequest>() {
        Some(&put.key)
    } else if let Some(txn) = request.downcast_ref::<TxnRequest>() {
        timed.is_write = !check::is_read_only(txn);
        first_key(txn)
    } else {
        request.downcast_ref::<DeleteRangeRequest>().map(|delete| &delete.key)
    };
    timed.key = key.cloned();
}

/// The key of the first operation, or else of the first comparison. Decoding has bounded the depth.
fn first_key(txn: &TxnRequest) -> Option<&Bytes> {
    let operation = txn.success.first().or(txn.failure.first());
    let key = operation.and_then(|operation| match operation.request.as_ref()? {
        Request::RequestRange(range) => Some(&range.key),
        Request::RequestPut(put) => Some(&put.key),
        Request::RequestDeleteRange(delete) => Some(&delete.key),
        Request::RequestTxn(nested) => first_key(nested),
    });
    key.or(txn.compare.first().map(|compare| &compare.key))
}
