//! Sends a request to the leader of its key's region, and retries when that has changed.
//!
//! Only encoding and decoding are generic, so the rest is compiled once. Lookups and retries are
//! boxed, which keeps the future of a request that needs neither small.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use prost::Message;
use quorate_dial::grpc::{self, Channel};
use quorate_tikv_proto::{errorpb, kvrpcpb::Context};
use tokio::sync::OnceCell;

use crate::{
    Backoff, Keyspace, Pd, Policy, Region, RegionCache, StoreRequest,
    error::{Error, Result},
    retry::timed_out,
};

/// While a call that may be repeated has no answer, PD is asked for the region's leader this often.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The connection to one store. Callers that need it at the same time share one attempt to dial.
type Store = Arc<OnceCell<Result<Channel>>>;

/// Routes the requests of any number of tasks, over one connection to each store.
#[derive(Debug)]
pub struct Router {
    regions: Arc<RegionCache>,
    stores: Arc<Mutex<BTreeMap<u64, Store>>>,
    retries: AtomicU64,
}

impl Router {
    /// A router with connections of its own. Several routers may share `regions`.
    pub fn new(regions: Arc<RegionCache>) -> Self {
        Self { regions, stores: Arc::default(), retries: AtomicU64::new(0) }
    }

    /// A router for another keyspace of the same cluster, over the same connections.
    #[must_use]
    pub fn for_keyspace(&self, keyspace: Keyspace) -> Self {
        let regions = Arc::new(RegionCache::new(self.pd(), keyspace));
        Self { stores: Arc::clone(&self.stores), ..Self::new(regions) }
    }

    /// The cluster's PD.
    pub fn pd(&self) -> &Pd {
        &self.regions.pd
    }

    /// The mode and API version of its requests.
    pub fn keyspace(&self) -> Keyspace {
        self.regions.keyspace
    }

    /// The number of retries so far, of requests and of [transactions](Router::pause).
    pub fn retries(&self) -> u64 {
        self.retries.load(Relaxed)
    }

    /// Sends the request that `request` builds for the region of `key`, until that region's leader
    /// accepts it. Returns the response, which has no region error, and the region that served it.
    ///
    /// # Errors
    /// A failure that the [`Policy`] does not retry, or no longer does.
    pub async fn send<Q: StoreRequest>(
        &self,
        key: &Bytes,
        request: impl Fn(Option<Context>, &Region) -> Q,
    ) -> Result<(Q::Response, Arc<Region>)> {
        let mut backoff = self.policy().backoff();
        loop {
            let region = match self.regions.get(key) {
                Some(region) => region,
                None => Box::pin(self.locate(key, &mut backoff)).await?,
            };
            let invalid = |error| Error::of_call(&region, &error);
            let framed = grpc::frame(&request(Some(self.context(&region)), &region));
            let framed = framed.map_err(invalid)?;
            let answer = if self.policy().reconnects {
                Box::pin(self.call_while_leading(key, &region, Q::PATH, framed)).await
            } else {
                self.call(&region, Q::PATH, framed).await
            };
            let error = match answer {
                Ok(response) => {
                    let mut response = grpc::decode(response).map_err(invalid)?;
                    match Q::take_region_error(&mut response) {
                        None => return Ok((response, region)),
                        Some(error) => self.on_region_error(&region, &error, &mut backoff),
                    }
                }
                Err(error) => error,
            };
            Box::pin(self.pause(&mut backoff, error)).await?;
        }
    }

    /// Calls a method of one store, once. The caller sets the timeout.
    ///
    /// # Errors
    /// The store cannot be reached, or refuses.
    pub async fn call_store<A: Message + Default>(
        &self,
        store_id: u64,
        path: &'static str,
        request: &impl Message,
    ) -> Result<A> {
        let failed = |error| Error::of_call(format_args!("store {store_id}"), &error);
        // A connection is shared again only once it has answered, also if this future is dropped.
        let store = self.stores().remove(&store_id).unwrap_or_default();
        let channel = Box::pin(store.get_or_init(|| self.pd().leader.dial_store(store_id))).await;
        let response =
            channel.clone()?.unary_framed(path, grpc::frame(request).map_err(failed)?).await;
        let response = response.and_then(grpc::decode).map_err(failed)?;
        self.stores().insert(store_id, store);
        Ok(response)
    }

    /// Pauses before another attempt, and counts the retry.
    ///
    /// # Errors
    /// The [`Policy`] does not retry `error`, or no longer does.
    pub async fn pause(&self, backoff: &mut Backoff, error: Error) -> Result<()> {
        self.policy().recover(backoff, error).await?;
        self.retries.fetch_add(1, Relaxed);
        Ok(())
    }

    /// The region of `key`, as it was last seen.
    ///
    /// # Errors
    /// As [`Router::send`].
    pub async fn region_of(&self, key: &Bytes) -> Result<Arc<Region>> {
        self.locate(key, &mut self.policy().backoff()).await
    }

    async fn locate(&self, key: &Bytes, backoff: &mut Backoff) -> Result<Arc<Region>> {
        loop {
            match self.regions.load(key).await {
                Ok(region) => return Ok(region),
                Err(error) => self.pause(backoff, error).await?,
            }
        }
    }

    fn context(&self, region: &Region) -> Context {
        Context {
            region_id: region.id,
            region_epoch: Some(region.epoch),
            peer: Some(region.leader),
            api_version: self.keyspace().version.into(),
            ..Context::default()
        }
    }

    /// Makes one attempt, and gives it up once PD names another leader for `key`. A store that
    /// hangs keeps its connections open, so only the call's timeout would end the wait otherwise.
    async fn call_while_leading(
        &self,
        key: &Bytes,
        region: &Arc<Region>,
        path: &'static str,
        framed: Bytes,
    ) -> Result<Bytes> {
        let is_replaced = async {
            loop {
                tokio::time::sleep(LEADER_CHECK_INTERVAL).await;
                if let Some(cached) = self.regions.get(key) {
                    self.regions.invalidate(&cached, None);
                }
                let now = self.regions.load(key).await;
                if now.is_ok_and(|now| now.leader.store_id != region.leader.store_id) {
                    break;
                }
            }
        };
        tokio::select! {
            biased;
            answer = self.call(region, path, framed) => answer,
            () = is_replaced => {
                Err(Error::Unavailable(format!("{region}: no answer, and another store leads now")))
            }
        }
    }

    /// Makes one attempt. If the store is unavailable, its connection and the region are dropped.
    async fn call(&self, region: &Arc<Region>, path: &'static str, framed: Bytes) -> Result<Bytes> {
        let id = region.leader.store_id;
        let store = Arc::clone(self.stores().entry(id).or_default());
        let channel = match store.get() {
            Some(channel) => channel,
            None => Box::pin(store.get_or_init(|| self.pd().leader.dial_store(id))).await,
        };
        let failed = |error| Error::of_call(region, &error);
        let response = match (channel, self.policy().call_timeout) {
            (Err(error), _) => Err(error.clone()),
            (Ok(channel), None) => channel.unary_framed(path, framed).await.map_err(failed),
            (Ok(channel), Some(timeout)) => {
                let call = tokio::time::timeout(timeout, channel.unary_framed(path, framed));
                let outcome = Box::pin(call).await.map_err(|_| timed_out(region, timeout));
                outcome.and_then(|response| response.map_err(failed))
            }
        };
        if channel.is_err() || matches!(response, Err(Error::Unavailable(_))) {
            self.regions.invalidate(region, None);
            // Another caller may have dialled again already.
            self.stores().retain(|_, current| !Arc::ptr_eq(current, &store));
        }
        response
    }

    /// Corrects the caches by what the store has reported.
    fn on_region_error(
        &self,
        region: &Arc<Region>,
        error: &errorpb::Error,
        backoff: &mut Backoff,
    ) -> Error {
        if error.store_not_match.is_some() {
            self.stores().remove(&region.leader.store_id);
        }
        if error.server_is_busy.is_some() {
            backoff.slow_down();
        } else {
            let leader = error.not_leader.as_ref().and_then(|hint| hint.leader);
            self.regions.invalidate(region, leader.filter(|peer| peer.store_id != 0));
        }
        Error::of_region(region, error)
    }

    fn policy(&self) -> &Policy {
        &self.pd().leader.policy
    }

    fn stores(&self) -> MutexGuard<'_, BTreeMap<u64, Store>> {
        self.stores.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
