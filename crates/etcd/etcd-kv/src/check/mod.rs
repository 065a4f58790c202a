//! etcd's request validation, which precedes all other processing. Pure: the result depends only on
//! the request.
//!
//! The API layer validates before it proposes or reads. The store validates every command again, so
//! that no log entry, however it got there, can break the key space.
//!
//! Source: etcd `server/etcdserver/api/v3rpc/key.go`.

pub(crate) mod coverage;
mod overlap;

use bytes::Bytes;
use quorate_etcd_proto::etcdserverpb::{self as pb, range_request, request_op::Request};

use crate::{Command, LEASE_TTL_MAX_SECONDS, RequestError};

/// A key, and the end of its range if the request can have one.
pub type Keys<'a> = (&'a Bytes, Option<&'a Bytes>);

/// The key of the first operation, or else of the first comparison. Decoding has bounded the depth.
pub fn first_keys(txn: &pb::TxnRequest) -> Option<Keys<'_>> {
    let operation = txn.success.first().or(txn.failure.first());
    let keys = operation.and_then(|operation| match operation.request.as_ref()? {
        Request::RequestRange(range) => Some((&range.key, Some(&range.range_end))),
        Request::RequestPut(put) => Some((&put.key, None)),
        Request::RequestDeleteRange(delete) => Some((&delete.key, Some(&delete.range_end))),
        Request::RequestTxn(nested) => first_keys(nested),
    });
    keys.or(txn.compare.first().map(|compare| (&compare.key, Some(&compare.range_end))))
}

/// Validates the request in a command of the log, whose number of operations has no limit.
#[expect(clippy::wildcard_enum_match_arm, reason = "etcd validates no other request")]
pub(crate) fn command(command: &Command) -> Result<(), RequestError> {
    match command {
        Command::Put(request) => put(request),
        Command::DeleteRange(request) => delete_range(request),
        Command::Txn(request) => txn(request, usize::MAX),
        Command::LeaseGrant(request) => lease_grant(request),
        _ => Ok(()),
    }
}

/// Validates a range request.
///
/// # Errors
/// [`RequestError::EmptyKey`], [`RequestError::InvalidSortOption`].
pub fn range(request: &pb::RangeRequest) -> Result<(), RequestError> {
    key(&request.key)?;
    range_request::SortOrder::try_from(request.sort_order)
        .and(range_request::SortTarget::try_from(request.sort_target))
        .map(|_| ())
        .map_err(|_| RequestError::InvalidSortOption)
}

/// Validates a streamed range: as [`range()`], and it must be unsorted or in key order, without
/// revision filters.
///
/// # Errors
/// As [`range()`], and [`RequestError::StreamUnsupported`].
pub fn range_stream(request: &pb::RangeRequest) -> Result<(), RequestError> {
    range(request)?;
    let sorted = !is_default_ordering(request);
    let filtered = request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0;
    if sorted || filtered { Err(RequestError::StreamUnsupported) } else { Ok(()) }
}

/// Whether a range asks for no order, or for ascending key order (etcd
/// `server/etcdserver/txn/range.go`).
pub fn is_default_ordering(request: &pb::RangeRequest) -> bool {
    use range_request::{SortOrder, SortTarget};
    let by_key = request.sort_target == i32::from(SortTarget::Key);
    request.sort_order == i32::from(SortOrder::None)
        || (by_key && request.sort_order == i32::from(SortOrder::Ascend))
}

/// Validates a put.
///
/// # Errors
/// [`RequestError::EmptyKey`], [`RequestError::ValueProvided`], [`RequestError::LeaseProvided`].
pub fn put(request: &pb::PutRequest) -> Result<(), RequestError> {
    key(&request.key)?;
    if request.ignore_value && !request.value.is_empty() {
        return Err(RequestError::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(RequestError::LeaseProvided);
    }
    Ok(())
}

/// Validates a delete.
///
/// # Errors
/// [`RequestError::EmptyKey`].
pub fn delete_range(request: &pb::DeleteRangeRequest) -> Result<(), RequestError> {
    key(&request.key)
}

/// The maximum nesting depth of transactions, counting the outermost. It keeps a command within the
/// decoder's recursion limit of 100 messages; etcd's only bound is the number of operations.
pub const TXN_DEPTH_MAX: usize = 40;

/// Validates a transaction: every list has at most `ops_max` operations, and nested lists at most
/// the remainder; nesting is within [`TXN_DEPTH_MAX`]; every operation is valid; and no key is
/// written twice.
///
/// # Errors
/// [`RequestError::TooManyOps`], also for too deep a nesting; [`RequestError::DuplicateKey`];
/// [`RequestError::KeyNotFound`] for an empty operation; and those of its operations.
pub fn txn(request: &pb::TxnRequest, ops_max: usize) -> Result<(), RequestError> {
    txn_ops(request, ops_max, TXN_DEPTH_MAX)?;
    overlap::check(request)
}

/// Validates a lease grant. An id of 0 asks the server to choose one.
///
/// # Errors
/// [`RequestError::LeaseTtlTooLarge`].
pub fn lease_grant(request: &pb::LeaseGrantRequest) -> Result<(), RequestError> {
    if request.ttl > LEASE_TTL_MAX_SECONDS { Err(RequestError::LeaseTtlTooLarge) } else { Ok(()) }
}

/// Whether a transaction can be answered without the log: it holds nothing but ranges. A nested
/// transaction always goes through the log (etcd-semantics#txn-nested-is-logged).
pub fn is_read_only(request: &pb::TxnRequest) -> bool {
    ops(request).all(|op| matches!(op.request, Some(Request::RequestRange(_))))
}

/// Whether a read-only transaction may be served from a stale state: it has at least one range, and
/// all are serializable.
///
/// etcd also treats a transaction with only comparisons as serializable, and may give a stale
/// answer (etcd-semantics#txn-comparisons-alone); here it is not serializable.
pub fn is_serializable(request: &pb::TxnRequest) -> bool {
    let serializable = |op: &pb::RequestOp| match &op.request {
        Some(Request::RequestRange(range)) => range.serializable,
        Some(Request::RequestPut(_) | Request::RequestDeleteRange(_) | Request::RequestTxn(_))
        | None => false,
    };
    ops(request).next().is_some() && ops(request).all(serializable)
}

/// Whether a transaction may take space: it holds a put, at any depth.
pub fn takes_space(request: &pb::TxnRequest) -> bool {
    ops(request).any(|op| match &op.request {
        Some(Request::RequestPut(_)) => true,
        Some(Request::RequestTxn(nested)) => takes_space(nested),
        Some(Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => false,
    })
}

fn ops(request: &pb::TxnRequest) -> impl Iterator<Item = &pb::RequestOp> {
    request.success.iter().chain(&request.failure)
}

fn key(key: &[u8]) -> Result<(), RequestError> {
    if key.is_empty() { Err(RequestError::EmptyKey) } else { Ok(()) }
}

fn txn_ops(request: &pb::TxnRequest, ops_max: usize, depth_max: usize) -> Result<(), RequestError> {
    let depth_left = depth_max.checked_sub(1).ok_or(RequestError::TooManyOps)?;
    let longest = request.compare.len().max(request.success.len()).max(request.failure.len());
    let left = ops_max.checked_sub(longest).ok_or(RequestError::TooManyOps)?;
    for compare in &request.compare {
        key(&compare.key)?;
    }
    ops(request).try_for_each(|op| request_op(op, left, depth_left))
}

fn request_op(op: &pb::RequestOp, ops_left: usize, depth_left: usize) -> Result<(), RequestError> {
    match &op.request {
        Some(Request::RequestRange(request)) => range(request),
        Some(Request::RequestPut(request)) => put(request),
        Some(Request::RequestDeleteRange(request)) => delete_range(request),
        Some(Request::RequestTxn(request)) => txn_ops(request, ops_left, depth_left),
        None => Err(RequestError::KeyNotFound),
    }
}
