//! A small client: routing with a cache, snapshot reads, and the resolution of others' locks.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    sync::Arc,
};

use bytes::Bytes;
use prost::Message;
use quorate_tikv_proto::kvrpcpb::{
    Action, CheckSecondaryLocksRequest, CheckSecondaryLocksResponse, CheckTxnStatusRequest,
    CheckTxnStatusResponse, Context, GetRequest, GetResponse, LockInfo, Op,
    PessimisticRollbackRequest, PessimisticRollbackResponse, ResolveLockRequest,
    ResolveLockResponse, ScanRequest, ScanResponse,
};
use quorate_tikv_region::{RegionDescriptor, StoreId};
use quorate_tikv_store::RegionOrder;
use quorate_tikv_txn::{KvRequest, KvResponse, memcomparable};

use super::cluster::{Cluster, STORES};
use crate::{TikvStore, peers::context_of};

/// The number of attempts of a step before the client gives up.
pub(super) const ATTEMPTS: u64 = 12;

/// A region and the store of its leader.
pub(super) type Location = (Arc<RegionDescriptor>, StoreId);

pub(super) struct Client {
    pub(super) cluster: Rc<Cluster>,
    /// A lookup that names this store is repeated.
    pub(super) avoided: Cell<Option<StoreId>>,
    /// Whether it sends most reads to any replica, as replica reads or stale reads.
    pub(super) reads_anywhere: Cell<bool>,
    routes: RefCell<BTreeMap<Bytes, Location>>,
}

pub(super) fn key(name: &str) -> Bytes {
    Bytes::copy_from_slice(name.as_bytes())
}

/// The first transactional key at or above a region's bound.
pub(super) fn first_key_from(bound: &[u8]) -> Bytes {
    memcomparable::decode(&memcomparable::ceiling(bound)).unwrap().into()
}

/// The message inside `response`.
pub(super) fn unwrapped<Response: Message + Default>(response: &KvResponse) -> Response {
    let mut encoded = Vec::new();
    response.encode(&mut encoded);
    Response::decode(Bytes::from(encoded)).unwrap()
}

impl Client {
    pub(super) fn new(cluster: &Rc<Cluster>) -> Self {
        Self {
            cluster: Rc::clone(cluster),
            avoided: Cell::new(None),
            reads_anywhere: Cell::new(false),
            routes: RefCell::default(),
        }
    }

    pub(super) async fn back_off(&self, attempt: u64) {
        self.cluster.wait(1 + self.cluster.below(4 + 3 * attempt * attempt)).await;
    }

    pub(super) async fn timestamp(&self) -> u64 {
        loop {
            let ask = async |tikv: Arc<TikvStore>| tikv.agent.timestamp().await;
            match self.cluster.call(self.cluster.pick(&STORES), ask).await {
                Some(Ok(timestamp)) => return timestamp,
                Some(Err(_)) | None => self.back_off(1).await,
            }
        }
    }

    /// Asks placement, and refreshes the cache.
    pub(super) async fn look_up(&self, key: &Bytes) -> Location {
        loop {
            let encoded = memcomparable::encode(key);
            let ask = async move |tikv: Arc<TikvStore>| tikv.agent.locate(&encoded).await;
            if let Some(Some(found)) = self.cluster.call(self.cluster.pick(&STORES), ask).await
                && self.avoided.get() != Some(found.1)
            {
                self.routes.borrow_mut().insert(key.clone(), found.clone());
                return found;
            }
            self.back_off(1).await;
        }
    }

    pub(super) async fn locate(&self, key: &Bytes) -> Location {
        let cached = self.routes.borrow().get(key).cloned();
        match cached {
            Some(location) => location,
            None => self.look_up(key).await,
        }
    }

    /// One attempt at one store. `None`: the outcome is unknown.
    pub(super) async fn execute(&self, store: StoreId, request: KvRequest) -> Option<KvResponse> {
        let execute = async |tikv: Arc<TikvStore>| tikv.execute(request, None).await;
        self.cluster.call(store, execute).await?.ok()
    }

    /// Sends a request to the region of `key` until it gets past routing. An attempt whose outcome
    /// is unknown sets `is_in_doubt`.
    pub(super) async fn send_in_doubt<Request: Into<KvRequest>, Response: Message + Default>(
        &self,
        key: &Bytes,
        is_in_doubt: &Cell<bool>,
        request: impl Fn(Option<Context>) -> Request,
    ) -> Option<Response> {
        for attempt in 0..ATTEMPTS {
            let (region, mut store) = self.locate(key).await;
            let mut sent: KvRequest = request(Some(context_of(&region))).into();
            if self.reads_anywhere.get()
                && let KvRequest::Get(GetRequest { context: Some(context), .. })
                | KvRequest::Scan(ScanRequest { context: Some(context), .. }) = &mut sent
                && !self.cluster.one_in(4)
            {
                context.stale_read = self.cluster.one_in(2);
                context.replica_read = !context.stale_read;
                store = self.cluster.pick(&region.replicas().collect::<Vec<_>>()).store();
            }
            match self.execute(store, sent).await {
                None => is_in_doubt.set(true),
                Some(response) => match response.region_error() {
                    None => return Some(unwrapped(&response)),
                    Some(error) if error.key_not_in_region.is_some() => break,
                    Some(_) => {}
                },
            }
            self.routes.borrow_mut().remove(key);
            self.back_off(attempt).await;
        }
        self.routes.borrow_mut().clear();
        None
    }

    pub(super) async fn send<Request: Into<KvRequest>, Response: Message + Default>(
        &self,
        key: &Bytes,
        request: impl Fn(Option<Context>) -> Request,
    ) -> Option<Response> {
        self.send_in_doubt(key, &Cell::new(false), request).await
    }

    /// One read, which resolves no lock.
    pub(super) async fn get_once(&self, key: &Bytes, version: u64) -> Option<GetResponse> {
        self.get_past(key, version, &[]).await
    }

    async fn get_past(&self, key: &Bytes, version: u64, pushed: &[u64]) -> Option<GetResponse> {
        let request = |context: Option<Context>| GetRequest {
            context: context.map(|it| Context { resolved_locks: pushed.to_vec(), ..it }),
            key: key.clone(),
            version,
            ..Default::default()
        };
        self.send(key, request).await
    }

    /// The value at `version`, which is empty if there is none.
    pub(super) async fn get(&self, key: &Bytes, version: u64) -> Option<Bytes> {
        let mut pushed = Vec::new();
        for attempt in 0..ATTEMPTS {
            let response = self.get_past(key, version, &pushed).await?;
            let Some(error) = response.error else { return Some(response.value) };
            let lock = error.locked?;
            if self.resolve(&lock, version).await == Some(Action::MinCommitTsPushed) {
                pushed.push(lock.lock_version);
            } else {
                self.back_off(attempt).await;
            }
        }
        None
    }

    /// The values from `start` to `end` at `version`.
    pub(super) async fn scan(&self, start: &str, end: &str, version: u64) -> Option<Vec<Bytes>> {
        let mut start = key(start);
        let end = key(end);
        let mut values = Vec::new();
        let mut attempt = 0;
        while attempt < ATTEMPTS {
            let request = |context| ScanRequest {
                context,
                start_key: start.clone(),
                end_key: end.clone(),
                limit: 1_000,
                version,
                ..Default::default()
            };
            let response: ScanResponse = self.send(&start, request).await?;
            if let Some(error) = response.pairs.iter().find_map(|pair| pair.error.as_ref()) {
                self.resolve(error.locked.as_ref()?, 0).await;
                self.back_off(attempt).await;
                attempt += 1;
                continue;
            }
            values.extend(response.pairs.into_iter().map(|pair| pair.value));
            start = first_key_from(&self.locate(&start).await.0.end);
            if start >= end {
                return Some(values);
            }
        }
        None
    }

    /// Removes `lock` if its transaction has ended or expired. A reader gives its
    /// `caller_start_ts`.
    pub(super) async fn resolve(&self, lock: &LockInfo, caller_start_ts: u64) -> Option<Action> {
        let current_ts = self.timestamp().await;
        let start_version = lock.lock_version;
        let is_expired = (start_version >> 18) + lock.lock_ttl < current_ts >> 18;
        let is_pessimistic = lock.lock_type() == Op::PessimisticLock;
        let check = async |force_sync_commit| {
            let request = |context| CheckTxnStatusRequest {
                context,
                primary_key: lock.primary_lock.clone(),
                lock_ts: start_version,
                caller_start_ts,
                current_ts,
                rollback_if_not_exist: is_expired,
                force_sync_commit,
                resolving_pessimistic_lock: is_pessimistic,
                verify_is_primary: true,
            };
            let status: CheckTxnStatusResponse = self.send(&lock.primary_lock, request).await?;
            status.error.is_none().then_some(status)
        };
        let status = check(false).await?;
        let commit_version = match &status.lock_info {
            None => status.commit_version,
            Some(primary) if primary.use_async_commit && is_expired => {
                match self.async_outcome(primary).await? {
                    (commit_ts, true) => commit_ts,
                    (_, false) => {
                        check(true).await.filter(|it| it.lock_info.is_none())?.commit_version
                    }
                }
            }
            Some(_) => return Some(status.action()),
        };
        let keys = || vec![lock.key.clone()];
        if is_pessimistic {
            let for_update_ts = lock.lock_for_update_ts;
            let request = |context| PessimisticRollbackRequest {
                context,
                start_version,
                for_update_ts,
                keys: keys(),
            };
            self.send::<_, PessimisticRollbackResponse>(&lock.key, request).await;
        } else {
            let request = |context| ResolveLockRequest {
                context,
                start_version,
                commit_version,
                keys: keys(),
                ..Default::default()
            };
            self.send::<_, ResolveLockResponse>(&lock.key, request).await;
        }
        None
    }

    /// The commit timestamp, or 0 for a rollback. It counts unless a prewrite fell back.
    async fn async_outcome(&self, primary: &LockInfo) -> Option<(u64, bool)> {
        let mut commit_ts = primary.min_commit_ts;
        let mut is_async = true;
        for key in &primary.secondaries {
            let request = |context| CheckSecondaryLocksRequest {
                context,
                keys: vec![key.clone()],
                start_version: primary.lock_version,
            };
            let found: CheckSecondaryLocksResponse = self.send(key, request).await?;
            assert_eq!(found.error, None);
            let Some(lock) = found.locks.first() else { return Some((found.commit_ts, true)) };
            commit_ts = commit_ts.max(lock.min_commit_ts);
            is_async &= lock.use_async_commit;
        }
        Some((commit_ts, is_async))
    }

    /// Makes `key` a boundary.
    pub(super) async fn split(&self, key: &Bytes) -> bool {
        self.split_at(key, memcomparable::encode(key).into()).await
    }

    /// Splits the region of `key` at `bound`.
    pub(super) async fn split_at(&self, key: &Bytes, bound: Bytes) -> bool {
        let (region, store) = self.look_up(key).await;
        let boundary = vec![bound];
        let split = async move |tikv: Arc<TikvStore>| tikv.agent.split(region.id, boundary).await;
        matches!(self.cluster.call(store, split).await, Some(Ok(_)))
    }

    /// Gives an order for the region of `key`.
    pub(super) async fn order(&self, key: &Bytes, order: RegionOrder) -> bool {
        let (region, store) = self.look_up(key).await;
        self.cluster.order(store, &region, order).await
    }

    /// Has `store` lead the region of `key`.
    pub(super) async fn lead(&self, key: &Bytes, store: StoreId) {
        while self.look_up(key).await.1 != store {
            self.order(key, RegionOrder::TransferLeader(store)).await;
            self.cluster.wait(30).await;
        }
    }
}
