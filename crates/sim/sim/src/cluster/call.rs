//! One request in flight: the request handler's own future, polled by the world.

use std::{
    future::Future,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll, Wake, Waker},
};

use quorate_check::revision::{Reply, Request};
use quorate_etcd_api::{
    Front,
    backend::ServerError,
    handle::{kv, lease, maintenance, upgrade},
};
use quorate_etcd_kv::{COMMAND_VERSION, auth::AuthChange};
use quorate_etcd_proto::{
    etcdserverpb as pb,
    inspect::{Quota, UpgradeFinalizeRequest},
};

use super::{
    wire,
    workloads::{landlord, warden},
};

/// A client's request.
#[derive(Clone, Debug)]
pub(super) enum Ask {
    /// A request for keys. Puts use this lease; 0 for none.
    Keys(Request, i64),
    /// Compacts the history before this revision.
    Compact(i64),
    /// Defragments the state's file. The client does not wait for the end, which has no time limit.
    Defragment,
    /// Raises the feature level to the newest. Members on redb migrate their states.
    Finalize,
    /// Grants a lease with this id and TTL in seconds.
    Grant(i64, i64),
    /// Renews a lease.
    Renew(i64),
    /// Asks for a lease's remaining TTL.
    TimeToLive(i64),
    /// Revokes a lease.
    Revoke(i64),
    /// A change of users or roles.
    Auth(AuthChange),
    /// Adds or replaces a quota.
    SetQuota(Quota),
    /// Removes the quota of this prefix, to see whether the feature level allows it.
    RemoveQuota(&'static str),
    /// A transaction of a user with few permissions, to see whether it is allowed.
    AsGuest(pb::TxnRequest),
}

/// The reply to a request.
#[derive(Clone, Debug)]
pub(super) enum Answer {
    Keys(Reply),
    /// The TTL in seconds; 0 if there is no such lease.
    Lease(i64),
    /// The remaining TTL in whole seconds; -1 if there is no such lease.
    Left(i64),
    Permitted(bool),
    Done,
}

impl Ask {
    /// Whether the answer shows everything that was acknowledged before.
    pub(super) fn is_linearizable(&self) -> bool {
        !matches!(
            self,
            Self::Keys(Request::Read { serializable: true, .. }, _)
                | Self::Defragment
                | Self::Finalize
        )
    }
}

type Outcome = Result<Answer, ServerError>;

/// A request that was sent and is not answered.
pub(super) struct Call {
    pub(super) ask: Ask,
    pub(super) invoke: u64,
    /// The time at which the client gives up.
    pub(super) give_up_at: u64,
    /// The last time that its member worked on a slice of it, possibly with more to do.
    pub(super) advanced_at: u64,
    answer: Pin<Box<dyn Future<Output = Outcome> + Send>>,
}

impl std::fmt::Debug for Call {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Call").field("ask", &self.ask).finish_non_exhaustive()
    }
}

impl Call {
    /// Sends the request.
    pub(super) fn begin(front: &Arc<Front>, ask: Ask, now: u64, give_up_at: u64) -> Self {
        let front = Arc::clone(front);
        let answer = Box::pin(serve(front, ask.clone()));
        Self { ask, invoke: now, give_up_at, advanced_at: now, answer }
    }

    /// Polls for the answer.
    pub(super) fn poll(&mut self, alarm: &Arc<Alarm>) -> Option<Outcome> {
        let waker = Waker::from(Arc::clone(alarm));
        match self.answer.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(outcome) => Some(outcome),
            Poll::Pending => None,
        }
    }
}

/// No lease has this id.
const NO_LEASE: i64 = 0;

/// A waker that sets a flag.
#[derive(Debug, Default)]
pub(super) struct Alarm(AtomicBool);

impl Alarm {
    /// Whether it was woken since the last call.
    pub(super) fn take(&self) -> bool {
        self.0.swap(false, SeqCst)
    }
}

impl Wake for Alarm {
    fn wake(self: Arc<Self>) {
        self.0.store(true, SeqCst);
    }
}

async fn serve(front: Arc<Front>, ask: Ask) -> Outcome {
    front.ready().await?;
    match ask {
        Ask::Auth(change) => warden::change(&front, change).await,
        Ask::SetQuota(quota) => landlord::set(&front, quota).await,
        Ask::RemoveQuota(prefix) => landlord::remove(&front, prefix).await,
        Ask::AsGuest(txn) => warden::as_guest(&front, txn).await,
        Ask::Keys(request, lease) => keys(&front, request, lease).await.map(Answer::Keys),
        Ask::Compact(revision) => {
            let request = pb::CompactionRequest { revision, physical: false };
            kv::compact(&front, request).await.map(|_| Answer::Done)
        }
        Ask::Defragment => {
            let call = pin!(maintenance::defragment(&front, pb::DefragmentRequest {}));
            let _ = call.poll(&mut Context::from_waker(Waker::noop()));
            Ok(Answer::Done)
        }
        Ask::Finalize => {
            let request = UpgradeFinalizeRequest { feature_level: COMMAND_VERSION.into() };
            upgrade::finalize(&front, request).await.map(|_| Answer::Done)
        }
        Ask::Grant(id, ttl) => {
            let request = pb::LeaseGrantRequest { id, ttl };
            lease::grant(&front, request).await.map(|response| Answer::Lease(response.ttl))
        }
        Ask::Renew(id) => {
            // Send two ids, because renewals queued on a client's stream are batched.
            let renewed = lease::keep_alive(&front, vec![NO_LEASE, id]).await?;
            Ok(Answer::Lease(renewed.last().map_or(0, |response| response.ttl)))
        }
        Ask::TimeToLive(id) => {
            let request = pb::LeaseTimeToLiveRequest { id, keys: false };
            lease::time_to_live(&front, request).await.map(|response| Answer::Left(response.ttl))
        }
        Ask::Revoke(id) => {
            let request = pb::LeaseRevokeRequest { id };
            lease::revoke(&front, request).await.map(|_| Answer::Done)
        }
    }
}

async fn keys(front: &Front, request: Request, lease: i64) -> Result<Reply, ServerError> {
    match request {
        Request::Read { range, at, serializable } => {
            let response = kv::range(front, wire::range(&range, at, serializable)).await?;
            Ok(wire::range_reply(&response))
        }
        Request::Txn(txn) => {
            let response = kv::txn(front, wire::txn(&txn, lease)).await?;
            Ok(wire::txn_reply(&response))
        }
    }
}

/// Whether an error guarantees that the request has no effect, now or later.
pub(super) fn is_definite(error: &ServerError) -> bool {
    matches!(
        error,
        ServerError::Request(_)
            | ServerError::TooManyRequests
            | ServerError::RequestTooLarge
            | ServerError::ReadsTooMuch(_)
            | ServerError::NoLeader
            | ServerError::CatchingUp(_)
            | ServerError::RestoreUnfinished(_)
    )
}
