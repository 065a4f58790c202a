//! Wait queues: each waiter has a leased key under the queue's name, and the oldest key is the
//! holder.
//!
//! Locks and elections are such queues, on the server as in etcd's Go clients, so both kinds of
//! waiter can share one. The key's create revision orders the waiters, and is a fencing token: a
//! later holder has a greater one, so a protected resource can reject a stale holder. Source: etcd
//! `client/v3/concurrency`.

use std::{future::poll_fn, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_etcd_kv::auth::Right;
use quorate_etcd_proto::{
    etcdserverpb::{
        Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RangeResponse,
        RequestOp, ResponseHeader, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest,
        compare::{CompareResult, CompareTarget, TargetUnion},
        range_request::{SortOrder, SortTarget},
        request_op::Request,
        response_op::Response,
        watch_request::RequestUnion,
    },
    mvccpb::{Event, KeyValue, event::EventType},
};
use tokio::time::timeout;
use tokio_stream::{Once, Stream};

use super::{kv, lease, watch::WatchSession};
use crate::{backend::ServerError, front::Front};

/// The TTL of the lease granted to a waiter that has none (etcd: a session's), in seconds.
pub const WAITER_LEASE_SECONDS: i64 = 60;
/// The interval at which a waiter checks that there is a leader.
const LEADER_LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// The wait queue of one lock or election: the keys under its prefix, ordered by create revision.
#[derive(Clone, Debug)]
pub(super) struct WaitQueue {
    /// The prefix of all its keys.
    prefix: Bytes,
}

/// A waiter's key in a queue.
pub(super) struct Waiter {
    key: Bytes,
    /// The key's create revision.
    revision: i64,
    /// The revision of its last write, by the call that owns it now.
    written: i64,
}

/// A waiter that has reached the head of the queue.
pub(super) struct Held {
    pub(super) key: Bytes,
    /// Greater than that of all earlier holders.
    pub(super) revision: i64,
    pub(super) header: Option<ResponseHeader>,
}

impl WaitQueue {
    /// The queue of that name.
    pub(super) fn new(name: &[u8]) -> Self {
        Self { prefix: [name, b"/"].concat().into() }
    }

    /// Enqueues a key for a lease, or takes over the lease's existing key. The earlier call then
    /// loses the key, and does not delete it when it gives up. If the call ends while the write is
    /// under way, a task removes the key afterwards.
    pub(super) async fn join(
        &self,
        front: &Arc<Front>,
        lease: i64,
        value: Bytes,
    ) -> Result<Waiter, ServerError> {
        let queue = self.clone();
        let writer = Arc::clone(front);
        let write = Box::pin(async move { queue.write_key(&writer, lease, value).await });
        let _charge = front.connection.account.charge(size_of_val(&*write));
        let mut joining = Joining { front, queue: self, write: None };
        let waiter = joining.write.insert(write).await;
        joining.write = None;
        waiter
    }

    async fn write_key(
        &self,
        front: &Front,
        lease: i64,
        value: Bytes,
    ) -> Result<Waiter, ServerError> {
        let key = Bytes::from([&*self.prefix, format!("{lease:x}").as_bytes()].concat());
        let put = PutRequest { key: key.clone(), value, lease, ..PutRequest::default() };
        let put = operation(Request::RequestPut(put));
        let get = RangeRequest { key: key.clone(), ..RangeRequest::default() };
        let txn = TxnRequest {
            compare: vec![created_at(&key, 0)],
            success: vec![put.clone()],
            failure: vec![operation(Request::RequestRange(get)), put],
        };
        let answer = kv::txn(front, txn).await?;
        let written = answer.header.map_or(0, |header| header.revision);
        let revision = first_pair(&answer).map_or(written, |own| own.create_revision);
        Ok(Waiter { key, revision, written })
    }

    /// Waits until this waiter is at the head of the queue, and keeps its key.
    ///
    /// # Errors
    /// Its lease has ended meanwhile, or another call with the same lease has taken it over; this
    /// member is cut off from the others, which may advance the queue.
    pub(super) async fn wait(
        &self,
        front: &Arc<Front>,
        waiter: Waiter,
    ) -> Result<Held, ServerError> {
        let Waiter { key, revision, written } = waiter;
        // A key that existed before and is at the head may be held by an earlier call: never delete
        // it.
        let mut leaving = (revision == written).then(|| Leaving::new(front, &key, written));
        while let Some((last, since)) = self.last_before(front, revision).await? {
            leaving.get_or_insert_with(|| Leaving::new(front, &key, written));
            let mut events = Events::of(front, last, Bytes::new(), since + 1);
            while next_with_leader(front, &mut events).await?.r#type() != EventType::Delete {}
        }
        let own = RangeRequest { key: key.clone(), ..RangeRequest::default() };
        let own = kv::range(front, own).await?;
        if own.kvs.first().is_none_or(|pair| pair.mod_revision != written) {
            return Err(ServerError::SessionExpired);
        }
        // The range has checked the right to read. Holding the key is a write.
        front.permitted(|access| access.keys(Right::Write, &key, &[]))?;
        if let Some(leaving) = leaving {
            leaving.stay();
        }
        Ok(Held { key, revision, header: own.header })
    }

    /// The key directly ahead of the waiter created at `revision`, and the revision of this read.
    async fn last_before(
        &self,
        front: &Front,
        revision: i64,
    ) -> Result<Option<(Bytes, i64)>, ServerError> {
        let before =
            RangeRequest { max_create_revision: revision - 1, ..self.one(SortOrder::Descend) };
        let found = kv::range(front, before).await?;
        let since = found.header.map_or(0, |header| header.revision);
        Ok(found.kvs.into_iter().next().map(|last| (last.key, since)))
    }

    /// Reads the head of the queue.
    pub(super) async fn first(&self, front: &Front) -> Result<RangeResponse, ServerError> {
        kv::range(front, self.one(SortOrder::Ascend)).await
    }

    /// The queue's events from a revision on.
    pub(super) fn events(&self, front: &Arc<Front>, from: i64) -> Events {
        Events::of(front, self.prefix.clone(), self.end(), from)
    }

    /// A request for the oldest key, or the newest.
    fn one(&self, order: SortOrder) -> RangeRequest {
        RangeRequest {
            key: self.prefix.clone(),
            range_end: self.end(),
            limit: 1,
            sort_order: order.into(),
            sort_target: SortTarget::Create.into(),
            ..RangeRequest::default()
        }
    }

    /// The exclusive end of the prefix: its slash incremented.
    fn end(&self) -> Bytes {
        let name = self.prefix.strip_suffix(b"/").unwrap_or_default();
        [name, b"0"].concat().into()
    }
}

/// The lease that was asked for; a new one for 0.
pub(super) async fn lease_or_new(front: &Front, lease: i64) -> Result<i64, ServerError> {
    if lease != 0 {
        return Ok(lease);
    }
    Ok(lease::grant(front, LeaseGrantRequest { ttl: WAITER_LEASE_SECONDS, id: 0 }).await?.id)
}

/// A comparison that a key was created at `revision`; 0: that it does not exist.
pub(super) fn created_at(key: &Bytes, revision: i64) -> Compare {
    Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.clone(),
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
    }
}

pub(super) fn operation(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// The first pair that the first operation found.
fn first_pair(answer: &TxnResponse) -> Option<KeyValue> {
    match answer.responses.first()?.response.as_ref()? {
        Response::ResponseRange(range) => range.kvs.first().cloned(),
        Response::ResponsePut(_) | Response::ResponseDeleteRange(_) | Response::ResponseTxn(_) => {
            None
        }
    }
}

/// Events of keys, one after the other.
pub(super) struct Events {
    session: WatchSession<Once<Result<WatchRequest, ServerError>>>,
    waiting: std::vec::IntoIter<Event>,
}

impl Events {
    fn of(front: &Arc<Front>, key: Bytes, range_end: Bytes, start_revision: i64) -> Self {
        let create =
            WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let session = WatchSession::new(front, tokio_stream::once(Ok(request)));
        Self { session, waiting: Vec::new().into_iter() }
    }

    /// The next event. Cancel-safe.
    pub(super) async fn next(&mut self) -> Result<Event, ServerError> {
        loop {
            if let Some(event) = self.waiting.next() {
                return Ok(event);
            }
            let answer = poll_fn(|cx| Pin::new(&mut self.session).poll_next(cx)).await;
            let answer = answer.unwrap_or(Err(ServerError::Stopped))?;
            if answer.canceled {
                // Its history is compacted: the client must retry.
                return Err(ServerError::LeaderChanged);
            }
            self.waiting = answer.events.into_iter();
        }
    }
}

/// The next event. Fails if this member has had no leader for long, since the others may have
/// applied the event already.
async fn next_with_leader(front: &Front, events: &mut Events) -> Result<Event, ServerError> {
    loop {
        if let Ok(next) = timeout(LEADER_LOOK_INTERVAL, events.next()).await {
            return next;
        }
        let leaderless = front.backend.leaderless_for();
        if leaderless.is_some_and(|since| since > 3 * front.settings.election_timeout) {
            return Err(ServerError::NoLeader);
        }
    }
}

type KeyWrite = Pin<Box<dyn Future<Output = Result<Waiter, ServerError>> + Send>>;

/// The write of a waiter's key. A proposal can't be withdrawn, so when the call is dropped, as at
/// its deadline, a task awaits the write and deletes the key.
struct Joining<'a> {
    front: &'a Arc<Front>,
    queue: &'a WaitQueue,
    /// `None` once it has ended.
    write: Option<KeyWrite>,
}

impl Drop for Joining<'_> {
    fn drop(&mut self) {
        let Some(write) = self.write.take() else { return };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let front = Arc::clone(self.front);
        let queue = self.queue.clone();
        runtime.spawn(async move {
            let Ok(Waiter { key, revision, written }) = write.await else { return };
            // An older key at the head of the queue may be held by an earlier call.
            if revision == written
                || matches!(queue.last_before(&front, revision).await, Ok(Some(_)))
            {
                drop(Leaving::new(&front, &key, written));
            }
        });
    }
}

/// Deletes a waiter's key on drop unless it is kept: the client may have left, and the others
/// should not wait for its lease to expire. A call that has taken the key over meanwhile has
/// rewritten it, and keeps it. So does a call that a stop cuts: its client is still waiting.
struct Leaving {
    front: Arc<Front>,
    key: Bytes,
    /// Zero: the key is kept.
    written: i64,
}

impl Leaving {
    fn new(front: &Arc<Front>, key: &Bytes, written: i64) -> Self {
        Self { front: Arc::clone(front), key: key.clone(), written }
    }

    fn stay(mut self) {
        self.written = 0;
    }
}

impl Drop for Leaving {
    fn drop(&mut self) {
        // Without a runtime, the key stays until its lease expires.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        if self.written > 0 && !self.front.connection.is_stopping() {
            let front = Arc::clone(&self.front);
            let key = self.key.clone();
            let unchanged = Compare {
                target: CompareTarget::Mod.into(),
                target_union: Some(TargetUnion::ModRevision(self.written)),
                ..created_at(&key, 0)
            };
            runtime.spawn(async move {
                if let Err(error) = delete_if(&front, key, unchanged).await {
                    tracing::debug!(%error, "failed to delete a waiter's key; it stays until its lease expires");
                }
            });
        }
    }
}

/// Deletes the key that was created at `revision`, if it still exists.
pub(super) async fn leave(
    front: &Front,
    key: &Bytes,
    revision: i64,
) -> Result<Option<ResponseHeader>, ServerError> {
    delete_if(front, key.clone(), created_at(key, revision)).await
}

async fn delete_if(
    front: &Front,
    key: Bytes,
    condition: Compare,
) -> Result<Option<ResponseHeader>, ServerError> {
    let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
    let txn = TxnRequest {
        compare: vec![condition],
        success: vec![operation(Request::RequestDeleteRange(delete))],
        failure: Vec::new(),
    };
    Ok(kv::txn(front, txn).await?.header)
}
