//! Server-side elections: the client at the head of a wait queue is the leader, and publishes a
//! value that others can read.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use quorate_etcd_proto::{
    etcdserverpb::{PutRequest, ResponseHeader, TxnRequest, request_op::Request},
    mvccpb::{KeyValue, event::EventType},
    v3electionpb::{
        CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse,
        ProclaimRequest, ProclaimResponse, ResignRequest, ResignResponse,
    },
};
use tokio_stream::Stream;

use super::{
    kv,
    wait_queue::{self, WaitQueue, created_at, operation},
};
use crate::{admission::long_work::Paced, backend::ServerError, front::Front};

/// Waits to become the leader, which lasts until the client resigns or its lease ends. A client
/// that stops waiting leaves the queue.
///
/// # Errors
/// Those of a transaction and of a watch; [`ServerError::SessionExpired`] when the lease ended
/// while it waited.
pub async fn campaign(
    front: &Arc<Front>,
    request: CampaignRequest,
) -> Result<CampaignResponse, ServerError> {
    let CampaignRequest { name, lease, value } = request;
    let lease = wait_queue::lease_or_new(front, lease).await?;
    let queue = WaitQueue::new(&name);
    let waiter = queue.join(front, lease, value).await?;
    let held = queue.wait(front, waiter).await?;
    let leader = LeaderKey { name, key: held.key, rev: held.revision, lease };
    Ok(CampaignResponse { header: held.header, leader: Some(leader) })
}

/// Lets the leader publish a new value.
///
/// # Errors
/// Those of a transaction; [`ServerError::NotElected`].
pub async fn proclaim(
    front: &Front,
    request: ProclaimRequest,
) -> Result<ProclaimResponse, ServerError> {
    let key = request.leader.ok_or(ServerError::NoLeaderKey)?;
    Ok(ProclaimResponse { header: say(front, &key, request.value).await? })
}

async fn say(
    front: &Front,
    own: &LeaderKey,
    value: Bytes,
) -> Result<Option<ResponseHeader>, ServerError> {
    let key = own.key.clone();
    let lease = own.lease;
    let put = PutRequest { key, value, lease, ..PutRequest::default() };
    let txn = TxnRequest {
        compare: vec![created_at(&own.key, own.rev)],
        success: vec![operation(Request::RequestPut(put))],
        failure: Vec::new(),
    };
    let answer = kv::txn(front, txn).await?;
    if answer.succeeded { Ok(answer.header) } else { Err(ServerError::NotElected) }
}

/// Returns the leader's key and value.
///
/// # Errors
/// Those of a range; [`ServerError::NobodyElected`].
pub async fn leader(front: &Front, request: LeaderRequest) -> Result<LeaderResponse, ServerError> {
    let found = WaitQueue::new(&request.name).first(front).await?;
    let kv = found.kvs.into_iter().next().ok_or(ServerError::NobodyElected)?;
    Ok(LeaderResponse { header: found.header, kv: Some(kv) })
}

/// Gives up leadership; it succeeds if the client is no longer the leader.
///
/// # Errors
/// Those of a transaction.
pub async fn resign(front: &Front, request: ResignRequest) -> Result<ResignResponse, ServerError> {
    let LeaderKey { key, rev, .. } = request.leader.ok_or(ServerError::NoLeaderKey)?;
    Ok(ResignResponse { header: wait_queue::leave(front, &key, rev).await? })
}

/// Streams the current leader and later ones, with their values. A slow client skips to the latest.
pub fn observe(front: &Arc<Front>, request: &LeaderRequest) -> ObservedLeaders {
    let queue = WaitQueue::new(&request.name);
    let front = Arc::clone(front);
    let seen = None;
    ObservedLeaders { next: Box::pin(next(front, queue, seen)) }
}

/// The stream of an election's successive leaders.
pub struct ObservedLeaders {
    next: Pin<Box<dyn Future<Output = Result<Seen, ServerError>> + Send>>,
}

impl std::fmt::Debug for ObservedLeaders {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ObservedLeaders").finish_non_exhaustive()
    }
}

/// The last observed leader, with the state needed to observe the next.
struct Seen {
    front: Arc<Front>,
    queue: WaitQueue,
    header: Option<ResponseHeader>,
    pair: KeyValue,
}

/// Waits until the leader or its value differs from `seen`.
async fn next(
    front: Arc<Front>,
    queue: WaitQueue,
    seen: Option<KeyValue>,
) -> Result<Seen, ServerError> {
    loop {
        let found = queue.first(&front).await?;
        let header = found.header;
        let now = found.kvs.into_iter().next();
        let is_vacant = now.is_none();
        let is_new = |pair: &KeyValue| {
            let marks = |pair: &KeyValue| (pair.create_revision, pair.mod_revision);
            seen.as_ref().is_none_or(|seen| marks(seen) != marks(pair))
        };
        if let Some(pair) = now.filter(is_new) {
            return Ok(Seen { front, queue, header, pair });
        }
        let since = header.map_or(0, |header| header.revision);
        let mut events = queue.events(&front, since + 1);
        loop {
            let event = events.next().await?;
            // Keys of waiting candidates change nothing, unless there is no leader.
            let says_leader = |seen: &KeyValue| {
                let of = event.kv.as_ref().map(|pair| &pair.key);
                event.r#type() == EventType::Delete || of == Some(&seen.key)
            };
            if is_vacant || seen.as_ref().is_none_or(says_leader) {
                break;
            }
        }
    }
}

impl Paced for ObservedLeaders {}

impl Stream for ObservedLeaders {
    type Item = Result<LeaderResponse, ServerError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let seen = match self.next.as_mut().poll(cx) {
            Poll::Pending => return Poll::Pending,
            Poll::Ready(Ok(seen)) => seen,
            Poll::Ready(Err(error)) => return Poll::Ready(Some(Err(error))),
        };
        let Seen { front, queue, header, pair } = seen;
        self.next = Box::pin(next(front, queue, Some(pair.clone())));
        Poll::Ready(Some(Ok(LeaderResponse { header, kv: Some(pair) })))
    }
}
