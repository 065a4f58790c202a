//! One store's side of TiKV's API: routing a request, and the work that is driven by ticks.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use quorate_rpc::admission::MemoryAccount;
use quorate_tikv_pd::{PdAgent, PdListener};
use quorate_tikv_proto::{deadlock::WaitForEntry, errorpb, kvrpcpb::Context};
use quorate_tikv_region::{PLACEMENT_REGION, RegionId};
use quorate_tikv_store::{RegionError, RegionRoute, StoreHandle};
use quorate_tikv_txn::{
    CheckedRequest, Injection, KvMethod, KvRequest, KvResponse, Query, TxnCommand,
};

use crate::{
    ScanExecutor, UnknownOutcome,
    bounds::SenderBounds,
    budget::ClientBudget,
    cleanup::Cleanup,
    errors::{Refusal, described, region_error},
    follower::FollowerReads,
    leader::{Leaderships, TimestampLimit},
    peers::Peers,
    scans::ScanThreads,
    space::LastNotice,
};

/// The settings of TiKV's API on a store.
#[derive(Clone, Debug)]
pub struct TikvConfig {
    /// The executor for long reads. The default has two threads.
    pub scans: Arc<dyn ScanExecutor>,
    /// The interval at which the regions that this store leads are searched for expired raw keys.
    pub cleanup_interval: Duration,
    /// The injected bug. It has no effect without the feature `mutants`.
    pub bugs: Injection,
}

impl Default for TikvConfig {
    fn default() -> Self {
        Self {
            scans: Arc::new(ScanThreads::default()),
            cleanup_interval: Duration::from_secs(30),
            bugs: Injection::default(),
        }
    }
}

enum Admitted {
    Read(Box<Query>),
    Write(Box<TxnCommand>),
}

/// Serves TiKV's requests for a store's regions.
#[derive(Debug)]
pub struct TikvStore {
    pub(crate) this: Weak<Self>,
    pub(crate) handle: StoreHandle,
    pub(crate) agent: Arc<PdAgent>,
    pub(crate) config: TikvConfig,
    pub(crate) leaderships: Leaderships,
    pub(crate) followers: FollowerReads,
    pub(crate) timestamps: TimestampLimit,
    pub(crate) peers: Peers,
    pub(crate) cleanup: Cleanup,
    pub(crate) last_notice: LastNotice,
}

impl TikvStore {
    /// Serves the store behind `handle`, whose observer is `agent`.
    pub fn new(handle: StoreHandle, agent: Arc<PdAgent>, config: TikvConfig) -> Arc<Self> {
        let store = Arc::new_cyclic(|this| Self {
            this: this.clone(),
            handle,
            agent,
            config,
            leaderships: Leaderships::default(),
            followers: FollowerReads::default(),
            timestamps: TimestampLimit::default(),
            peers: Peers::default(),
            cleanup: Cleanup::default(),
            last_notice: LastNotice::default(),
        });
        let listener: Weak<dyn PdListener> = store.this.clone();
        store.agent.listen(listener);
        store
    }

    /// Ends the waits that are over and advances background work. Call it every 25 ms.
    pub fn tick(self: &Arc<Self>) {
        self.leaderships.tick(self.now_ms());
        self.tick_disk();
        self.tick_peers();
        self.tick_cleanup();
    }

    /// Drops the background work, which keeps this store and its engine's views alive. Call it
    /// after the last tick, once the store behind the handle has stopped.
    pub fn stop(&self) {
        self.followers.granting.stop();
        self.peers.stop();
        self.cleanup.stop();
    }

    /// Answers a request. A large response is charged to `account` until this returns.
    pub async fn execute(
        &self,
        request: KvRequest,
        account: Option<&Arc<MemoryAccount>>,
    ) -> Result<KvResponse, UnknownOutcome> {
        self.execute_within(request, account.map(ClientBudget::of_call).as_ref()).await
    }

    pub(crate) async fn execute_within(
        &self,
        request: KvRequest,
        budget: Option<&ClientBudget>,
    ) -> Result<KvResponse, UnknownOutcome> {
        let method = request.method();
        let has_region = request.context().is_some_and(|context| context.region_id != 0);
        if let (KvRequest::UnsafeDestroyRange(destroy), false) = (&request, has_region) {
            return Ok(Box::pin(self.destroy_range(destroy.clone())).await);
        }
        let bounds = SenderBounds::of(method.is_raw(), request.context());
        if let Some(error) = bounds.mismatch(self) {
            return Ok(method.region_error(error));
        }
        let cost = self.cost_of(&request);
        let work = std::pin::pin!(self.execute_in_region(method, request, budget));
        let mut response = self.metered(cost, work).await?;
        if let Some(error) = response.region_error_mut() {
            bounds.translate(error);
        }
        Ok(response)
    }

    /// Checks the request at once. The future holds it in a box: a request has hundreds of bytes,
    /// and each `async fn` on its way would keep room for a copy.
    pub(crate) fn execute_in_region(
        &self,
        method: KvMethod,
        request: KvRequest,
        budget: Option<&ClientBudget>,
    ) -> impl Future<Output = Result<KvResponse, UnknownOutcome>> {
        let commit_ts =
            if let KvRequest::Commit(commit) = &request { commit.commit_version } else { 0 };
        self.carry_out(method, self.admit(request), commit_ts, budget)
    }

    fn admit(&self, mut request: KvRequest) -> Result<(RegionRoute, Admitted), Box<KvResponse>> {
        let route = self.route(request.context());
        let route = route.map_err(|error| Box::new(request.method().region_error(*error)))?;
        let now_ms = if let KvRequest::RawCas(swap) = &mut request {
            // A command has one time. In doubt, neither the old nor the new value expires early.
            let (read_ms, delay_s) = self.agent.ttl_swap_time();
            if swap.ttl != 0 {
                swap.ttl = swap.ttl.saturating_add(delay_s);
            }
            read_ms
        } else {
            self.agent.ttl_start_ms()
        };
        Ok(match quorate_tikv_txn::check(request, now_ms)? {
            CheckedRequest::Read(query) => (route, Admitted::Read(query.into())),
            CheckedRequest::Write(command) => {
                self.check_level(&command)?;
                (route, Admitted::Write(command.into()))
            }
        })
    }

    fn check_level(&self, command: &TxnCommand) -> Result<(), Box<KvResponse>> {
        let level = self.handle.feature_level();
        if level < 5
            && let Some(feature) = command.level_5_feature()
        {
            return Err(Box::new(command.request().method().refusal(format_args!(
                "{feature} needs feature level 5, and the cluster has {level}: finalize its upgrade"
            ))));
        }
        Ok(())
    }

    async fn carry_out(
        &self,
        method: KvMethod,
        admitted: Result<(RegionRoute, Admitted), Box<KvResponse>>,
        commit_ts: u64,
        budget: Option<&ClientBudget>,
    ) -> Result<KvResponse, UnknownOutcome> {
        let (route, admitted) = match admitted {
            Ok(admitted) => admitted,
            Err(response) => return Ok(*response),
        };
        let (result, is_decisive) = match admitted {
            Admitted::Read(query) => {
                (self.read(route, query, budget.map(|it| &it.account)).await, false)
            }
            Admitted::Write(command) => {
                // Any other write can be repeated, and its failure promises the program nothing.
                let is_decisive =
                    command.needs_max_ts() || matches!(method, KvMethod::Commit | KvMethod::RawCas);
                (self.write(route, command, budget).await, is_decisive)
            }
        };
        match result {
            // An earlier copy of the request may have committed, and its record may be collected.
            Ok(KvResponse::Commit(response))
                if response.error.as_ref().is_some_and(|it| it.txn_lock_not_found.is_some())
                    && commit_ts < self.agent.announced_safe_point() =>
            {
                Err(UnknownOutcome)
            }
            Ok(response) => Ok(response),
            Err(Refusal::Region(RegionError::Undetermined)) if is_decisive => Err(UnknownOutcome),
            Err(refusal) => Ok(refusal.into_response(method, route.region)),
        }
    }

    /// The transactions that wait for a lock in a region that this store leads.
    pub fn lock_waits(&self) -> Vec<WaitForEntry> {
        self.leaderships.waits()
    }

    /// The route in a client's context, if the request is meant for this store.
    pub(crate) fn route(
        &self,
        context: Option<&Context>,
    ) -> Result<RegionRoute, Box<errorpb::Error>> {
        let region = RegionId(context.map_or(0, |context| context.region_id));
        // Clients never reach placement's data through this API.
        let Some(context) = context.filter(|_| region > PLACEMENT_REGION) else {
            return Err(region_error(&RegionError::NotFound, region).into());
        };
        let cluster = self.agent.cluster_id();
        let actual_store_id = self.handle.store().0.into();
        // After `NotLeader`, the Java client takes a replica read to the leader with the old peer.
        let peer = context.peer.as_ref().filter(|_| !context.replica_read);
        let request_store_id = peer.map_or(actual_store_id, |peer| peer.store_id);
        let mismatch = if context.cluster_id != 0 && context.cluster_id != cluster {
            format!(
                "the request is for cluster {}, and this is cluster {cluster}",
                context.cluster_id
            )
        } else if request_store_id != actual_store_id {
            format!(
                "the request is for store {request_store_id}, and this is store {actual_store_id}"
            )
        } else {
            let version = context.region_epoch.as_ref().map_or(0, |epoch| epoch.version);
            return Ok(RegionRoute { region, version, term: None });
        };
        let store_not_match = Some(errorpb::StoreNotMatch { request_store_id, actual_store_id });
        Err(errorpb::Error { store_not_match, ..described(mismatch) }.into())
    }

    /// Milliseconds on the monotonic clock.
    pub(crate) fn now_ms(&self) -> u64 {
        self.agent.clock().elapsed().as_millis().try_into().unwrap_or(u64::MAX)
    }
}
