//! Server-side locks, for clients without a lock library: a named wait queue.

use std::sync::Arc;

use bytes::Bytes;
use quorate_etcd_proto::{
    etcdserverpb::DeleteRangeRequest,
    v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse},
};

use super::{
    kv,
    wait_queue::{self, WaitQueue},
};
use crate::{backend::ServerError, front::Front};

/// Waits for a lock, and holds it until its key is deleted or its lease ends. A client that stops
/// waiting leaves the queue.
///
/// # Errors
/// Those of a transaction and of a watch; [`ServerError::SessionExpired`] when the lease ended
/// while it waited.
pub async fn lock(front: &Arc<Front>, request: LockRequest) -> Result<LockResponse, ServerError> {
    let lease = wait_queue::lease_or_new(front, request.lease).await?;
    let queue = WaitQueue::new(&request.name);
    let waiter = queue.join(front, lease, Bytes::new()).await?;
    let held = queue.wait(front, waiter).await?;
    Ok(LockResponse { header: held.header, key: held.key, create_revision: held.revision })
}

/// Releases a lock.
///
/// # Errors
/// Those of a deletion.
pub async fn unlock(front: &Front, request: UnlockRequest) -> Result<UnlockResponse, ServerError> {
    let delete = DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() };
    Ok(UnlockResponse { header: kv::delete_range(front, delete).await?.header })
}
