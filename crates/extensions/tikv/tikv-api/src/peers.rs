//! Calls between stores: deadlock detection at placement's leader, and requests for keys whose
//! region another store leads.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    fmt,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use bytes::Bytes;
use futures_util::{Stream, future::BoxFuture, stream::FuturesUnordered, task::AtomicWaker};
use parking_lot::Mutex;
use prost::Message;
use quorate_duties::DiskLevel;
use quorate_tikv_pd::PdListener;
use quorate_tikv_proto::{
    deadlock::WaitForEntry,
    kvrpcpb::{self, Deadlock},
    metapb,
};
use quorate_tikv_region::{RegionDescriptor, RegionId, StoreId, codec};
use quorate_tikv_store::{RegionRoute, StoreEvent};
use quorate_tikv_txn::{DeadlockDetector, KvMethod};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::{TikvStore, leader::ReadScope};

/// A lock wait times out after this long, so a later answer is of no use.
const DETECT_TIMEOUT_MS: u64 = 1_000;
/// Long enough for an election. A pass of garbage collection waits so long for a lost message.
const CALL_TIMEOUT_MS: u64 = 3_000;
/// Long enough for deleting a region's range.
const DESTROY_TIMEOUT_MS: u64 = 60_000;
/// Long enough for a large write on a busy store.
const RELAY_TIMEOUT_MS: u64 = 10_000;
/// The most calls that this store waits for, and the most that it serves. More get no answer.
const PEER_CALLS_MAX: usize = 16_384;
/// The largest reply to another store's request. It must fit into a frame of their connection.
pub(crate) const PEER_REPLY_BYTES_MAX: usize = 60 << 20;
pub(crate) const REPLY_TOO_LARGE: &str =
    "the response is too large to be forwarded: lower the limit";

/// The order of the variants is part of the format.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum PeerCall {
    /// Adds a `WaitForEntry`. Only a deadlock is answered.
    Detect {
        id: u64,
        edge: Bytes,
    },
    EndWait {
        edge: Bytes,
    },
    /// A request of `tikvpb.Tikv`, by its method's name.
    Request {
        id: u64,
        method: String,
        request: Bytes,
    },
    /// `None`: the outcome is unknown.
    Reply {
        id: u64,
        body: Option<Bytes>,
    },
    /// The sender's disk is full, or is so no longer. From feature level 5 on.
    Disk(DiskLevel),
    /// A follower asks its leader for a `ReadGrant`. From feature level 5 on.
    ReadGrant {
        id: u64,
        region: RegionId,
        version: u64,
        scope: ReadScope,
    },
}

/// Each call's deadline and caller, by the store that was asked and the call's id.
type OpenCalls = BTreeMap<(StoreId, u64), (u64, oneshot::Sender<Option<Bytes>>)>;

#[derive(Default)]
pub(crate) struct Peers {
    /// With the last id.
    calls: Mutex<(u64, OpenCalls)>,
    /// Requests of other stores that no tick has polled yet.
    arrived: Mutex<Vec<BoxFuture<'static, ()>>>,
    /// Wakes [`TikvStore::serve_peers`] when one arrives.
    arrival: AtomicWaker,
    serving: Mutex<FuturesUnordered<BoxFuture<'static, ()>>>,
    detector: Mutex<DeadlockDetector>,
}

impl fmt::Debug for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Peers")
    }
}

impl Peers {
    pub(crate) fn stop(&self) {
        self.arrived.lock().clear();
        self.serving.lock().clear();
    }
}

impl TikvStore {
    /// The cycle that this wait closes. Without one it ends only when the wait has.
    pub(crate) async fn detect_deadlock(&self, edge: &WaitForEntry) -> Option<Deadlock> {
        let edge = edge.encode_to_vec().into();
        let detect = |id| PeerCall::Detect { id, edge };
        Deadlock::decode(self.ask(self.agent.leader()?, DETECT_TIMEOUT_MS, detect).await?).ok()
    }

    pub(crate) fn end_wait(&self, edge: &WaitForEntry) {
        if let Some(leader) = self.agent.leader() {
            self.tell(leader, &PeerCall::EndWait { edge: edge.encode_to_vec().into() });
        }
    }

    /// Sends a request to the leader of the region that has the region key `key`. `None`: there is
    /// no such leader, or no answer.
    pub(crate) async fn call_leader<Request: Message, Response: Message + Default>(
        &self,
        key: &[u8],
        method: KvMethod,
        request: impl FnOnce(Option<kvrpcpb::Context>) -> Request,
    ) -> Option<(Arc<RegionDescriptor>, Response)> {
        let (region, leader) = self.agent.locate(key).await?;
        let request: Bytes = request(Some(context_of(&region))).encode_to_vec().into();
        let response = if leader == self.handle.store() {
            self.serve(method, request).await
        } else {
            let call = |id| PeerCall::Request { id, method: method.name().into(), request };
            let is_long = method == KvMethod::UnsafeDestroyRange;
            self.ask(leader, if is_long { DESTROY_TIMEOUT_MS } else { CALL_TIMEOUT_MS }, call).await
        };
        Some((region, Response::decode(response?).ok()?))
    }

    /// Has the store `to` answer an encoded request. `None`: the outcome is unknown.
    pub(crate) async fn relay(
        &self,
        to: StoreId,
        method: KvMethod,
        request: Bytes,
    ) -> Option<Bytes> {
        let call = |id| PeerCall::Request { id, method: method.name().into(), request };
        self.ask(to, RELAY_TIMEOUT_MS, call).await
    }

    fn receive(&self, from: StoreId, message: &[u8]) {
        let edge_of = |edge| WaitForEntry::decode(edge).ok();
        match codec::decode(message) {
            Ok(PeerCall::Detect { id, edge }) => {
                let detect = |edge| self.peers.detector.lock().detect(&edge, self.now_ms());
                if let Some(deadlock) = edge_of(edge).and_then(detect) {
                    self.tell(
                        from,
                        &PeerCall::Reply { id, body: Some(deadlock.encode_to_vec().into()) },
                    );
                }
            }
            Ok(PeerCall::EndWait { edge }) => {
                if let Some(edge) = edge_of(edge) {
                    self.peers.detector.lock().remove(&edge);
                }
            }
            Ok(PeerCall::Request { id, method, request }) => {
                let (Some(method), Some(store)) =
                    (KvMethod::from_name(&method), self.this.upgrade())
                else {
                    return self.tell(from, &PeerCall::Reply { id, body: None });
                };
                let mut arrived = self.peers.arrived.lock();
                if arrived.len() < PEER_CALLS_MAX {
                    arrived.push(Box::pin(async move {
                        let body = store.serve(method, request).await;
                        store.tell(from, &PeerCall::Reply { id, body });
                    }));
                }
                drop(arrived);
                self.peers.arrival.wake();
            }
            Ok(PeerCall::Reply { id, body }) => {
                let call = self.peers.calls.lock().1.remove(&(from, id));
                if let Some((_, caller)) = call {
                    drop(caller.send(body));
                }
            }
            Ok(PeerCall::Disk(level)) => self.handle.note_disk_level(from, level),
            Ok(PeerCall::ReadGrant { id, region, version, scope }) => {
                self.serve_grant(from, id, RegionRoute { region, version, term: None }, scope);
            }
            Err(error) => tracing::debug!(store = %from, %error, "a store's call can't be read"),
        }
    }

    pub(crate) fn tick_peers(&self) {
        let now_ms = self.now_ms();
        self.peers
            .calls
            .lock()
            .1
            .retain(|_, (deadline, caller)| *deadline > now_ms && !caller.is_closed());
        self.poll_requests(&mut Context::from_waker(Waker::noop()));
    }

    /// Serves other stores' requests as they arrive, and never ends. Without it, each step of such a
    /// request waits for a tick.
    pub fn serve_peers(&self) -> impl Future<Output = Infallible> {
        std::future::poll_fn(|context| {
            self.peers.arrival.register(context.waker());
            self.poll_requests(context);
            Poll::Pending
        })
    }

    fn poll_requests(&self, context: &mut Context<'_>) {
        let arrived = std::mem::take(&mut *self.peers.arrived.lock());
        let mut serving = self.peers.serving.lock();
        let room = PEER_CALLS_MAX.saturating_sub(serving.len());
        serving.extend(arrived.into_iter().take(room));
        while Pin::new(&mut *serving).poll_next(context) == Poll::Ready(Some(())) {}
    }

    async fn serve(&self, method: KvMethod, request: Bytes) -> Option<Bytes> {
        let request = method.decode(request).ok()?;
        let mut response = Box::pin(self.execute_in_region(method, request, None)).await.ok()?;
        if response.encoded_len() > PEER_REPLY_BYTES_MAX {
            response = method.refusal(REPLY_TOO_LARGE);
        }
        let mut encoded = Vec::with_capacity(response.encoded_len());
        response.encode(&mut encoded);
        Some(encoded.into())
    }

    pub(crate) async fn ask(
        &self,
        to: StoreId,
        timeout_ms: u64,
        call: impl FnOnce(u64) -> PeerCall,
    ) -> Option<Bytes> {
        let (caller, reply) = oneshot::channel();
        let id = {
            let (last, open) = &mut *self.peers.calls.lock();
            if open.len() >= PEER_CALLS_MAX {
                return None;
            }
            // From the wall clock, so that a reply to an earlier run answers no call of this one.
            *last = (*last + 1).max(self.agent.clock().unix_millis() << 16);
            open.insert((to, *last), (self.now_ms() + timeout_ms, caller));
            *last
        };
        self.tell(to, &call(id));
        reply.await.ok().flatten()
    }

    pub(crate) fn tell(&self, to: StoreId, call: &PeerCall) {
        self.agent.send(to, codec::encode(call).into());
    }
}

impl PdListener for TikvStore {
    fn observe(&self, events: &[StoreEvent]) {
        for event in events {
            if let StoreEvent::Message(from, message) = event {
                self.receive(*from, message);
            } else if let StoreEvent::Removed(region) = event {
                self.followers.forget(*region);
            }
        }
    }
}

pub(crate) fn context_of(region: &RegionDescriptor) -> kvrpcpb::Context {
    let epoch =
        metapb::RegionEpoch { conf_ver: region.epoch.conf_version, version: region.epoch.version };
    kvrpcpb::Context { region_id: region.id.0, region_epoch: Some(epoch), ..Default::default() }
}
