//! The handlers of etcd's KV service: decide whether a request goes through the Raft log.
//!
//! This is part of step 1 of "One write" in `ARCHITECTURE.md`. A handler runs on a serving thread,
//! with a request that gRPC or the JSON gateway has decoded.
//!
//! - A put, a delete, a compaction and a transaction that may write are proposed, through
//!   `Front::propose`. The handler resumes when this member has applied the entry.
//! - A range and a read-only transaction bypass the log. A linearizable one first waits at a read
//!   barrier, until this member has applied every write that was acknowledged before the request
//!   (Raft thesis, section 6.4). A serializable one may see an older state.
//!
//! A handler first checks what the request alone decides, such as an empty key, so that a malformed
//! request costs no log entry. Conditions on the state, such as whether a lease exists, are decided
//! when the entry is applied, because earlier entries may still change them.

use std::time::Instant;

use quorate_etcd_kv::{
    Operations,
    auth::{Access, Right},
    check,
};
use quorate_etcd_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};

use crate::{
    admission::long_work::{Pairs, PermittedResponse, RangeInto, RangeParts},
    backend::ServerError,
    front::{Front, layers, proposed, proposed_with_permit},
    metrics::success,
    sites::KeyRead,
};

/// Reads a range of keys. A linearizable read waits at a read barrier first.
///
/// # Errors
/// Those of [`check::range`], of a read barrier and of the read; [`ServerError::TooManyRequests`]
/// when too many long reads wait.
pub async fn range(front: &Front, request: RangeRequest) -> Result<RangeResponse, ServerError> {
    let RangeParts { end, pairs: kvs, .. } = range_into(front, request, usize::MAX).await?.response;
    Ok(RangeResponse { kvs, ..end })
}

/// As [`range`], but writes the pairs to the sink `P` as they are read.
pub(crate) async fn range_into<P: Pairs>(
    front: &Front,
    request: RangeRequest,
    kept_bytes_max: usize,
) -> Result<PermittedResponse<RangeParts<P>>, ServerError> {
    check::range(&request)?;
    let timer = front.metrics.time_request("Range");
    let wanted = |access: Access<'_>| access.keys(Right::Read, &request.key, &request.range_end);
    let ticket = front
        .wait_until_keys_readable(request.serializable, KeyRead::Range(&request), wanted)
        .await?;
    let read_begun = Instant::now();
    let _span = front.span("kv.read");
    let begin = || {
        // The permission is checked after the barrier, in the state that is read. An earlier check
        // could miss a revocation that was acknowledged before this request.
        let reader = front.permitted(wanted)?;
        Ok(RangeInto::new(reader.long_range(&request)?, kept_bytes_max))
    };
    let found = front.short_or_long(begin).await;
    front.metrics.range_seconds.feed([success(&found)], |it| it.observe(read_begun.elapsed()));
    let mut found = timer.end(found)?;
    layers::confirm(ticket).await?;
    front.complete(&mut found.response.end.header);
    Ok(found)
}

/// Sets a key. Returns when the write is committed, and applied on this member.
///
/// # Errors
/// Those of [`check::put`] and of a proposal.
pub async fn put(front: &Front, request: PutRequest) -> Result<PutResponse, ServerError> {
    check::put(&request)?;
    Ok(proposed!(front, Put, request))
}

/// Deletes a range of keys.
///
/// # Errors
/// Those of [`check::delete_range`] and of a proposal.
pub async fn delete_range(
    front: &Front,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, ServerError> {
    Ok(delete_range_with_permit(front, request).await?.response)
}

/// As [`delete_range`], but also returns the memory permit of a large response.
pub(crate) async fn delete_range_with_permit(
    front: &Front,
    request: DeleteRangeRequest,
) -> Result<PermittedResponse<DeleteRangeResponse>, ServerError> {
    check::delete_range(&request)?;
    Ok(proposed_with_permit!(front, DeleteRange, request))
}

/// Runs a transaction: as a read if it has only ranges, and otherwise through the log.
///
/// # Errors
/// Those of [`check::txn`], of a read barrier and read, or of a proposal.
pub async fn txn(front: &Front, request: TxnRequest) -> Result<TxnResponse, ServerError> {
    Ok(txn_with_permit(front, request).await?.response)
}

/// As [`txn`], but also returns the memory permit of a large response.
pub(crate) async fn txn_with_permit(
    front: &Front,
    request: TxnRequest,
) -> Result<PermittedResponse<TxnResponse>, ServerError> {
    check::txn(&request, front.settings.max_txn_ops)?;
    // Both branches must be free of writes, since the comparisons have not chosen one yet.
    if check::is_read_only(&request) {
        let timer = front.metrics.time_request("ReadonlyTxn");
        let wanted = |access: Access<'_>| access.txn(&request);
        let ticket = front
            .wait_until_keys_readable(
                check::is_serializable(&request),
                KeyRead::Txn(&request),
                wanted,
            )
            .await?;
        let _span = front.span("kv.read");
        let begin = || front.permitted(wanted)?.long_txn(&request);
        let mut found = timer.end(front.short_or_long(begin).await)?;
        front.metrics.count_operations(Operations::of_read(&request, &found.response));
        layers::confirm(ticket).await?;
        front.complete(&mut found.response.header);
        return Ok(found);
    }
    Ok(proposed_with_permit!(front, Txn, request))
}

/// Discards history below a revision. A physical compaction is answered once this member has
/// removed the data. A protected [retention](super::retention) lowers the revision.
///
/// # Errors
/// Those of a proposal.
pub async fn compact(
    front: &Front,
    request: CompactionRequest,
) -> Result<CompactionResponse, ServerError> {
    front.audit(format_args!("compact {}", request.revision));
    let Some(revision) = Box::pin(super::retention::clamp(front, request.revision)).await? else {
        return Ok(CompactionResponse { header: Some(front.header()) });
    };
    let request = CompactionRequest { revision, ..request };
    let response = proposed!(front, Compaction, request);
    if request.physical {
        // The compaction is applied, so a failure of this wait must not look like a refusal.
        front.backend.purged(request.revision).await.map_err(ServerError::after_apply)?;
    }
    Ok(response)
}
