//! The thread `tikv`, of a member or of a joined store: opens the store's files, then runs the
//! timers of placement and of TiKV's API and follows the store table.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::Context;
use parking_lot::{Condvar, Mutex};
use quorate_etcd_kv::{StoreStart, StoreTable};
use quorate_etcd_server::ServerConfig;
use quorate_tikv_api::{TikvConfig, TikvMachine, TikvStore, founding_regions, tikv_service};
use quorate_tikv_pd::{PdAgent, PdConfig, StoreInfo, SystemPdClock, pd_service};
use quorate_tikv_region::{RegionDescriptor, StoreId};
use quorate_tikv_store::{
    RegionStore, StoreConfig, StoreEnv, StoreError, StoreIdentity, StoreThreads, ThreadExecutor,
};
use quorate_vfs::Vfs;

use super::{
    cluster::StoreCluster,
    directory::{Claim, StoreDirectory},
    gate::{Backends, Gate},
    links::Links,
};
use crate::server::space;

/// The interval of the timers of placement and of TiKV's API.
const TICK: Duration = Duration::from_millis(25);
/// The time without a placement leader before a warning, and between warnings.
const LEADERLESS_LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The interval between checks for drained stores. A store is removed at the second check, so that
/// a client that follows the drain through that store sees it finish.
const RETIREMENT_INTERVAL: Duration = Duration::from_secs(2);
/// The longest time that balancing waits for a period of low load.
const BALANCE_WAIT: Duration = Duration::from_hours(6);

/// Lets other threads end the driver's pause.
#[derive(Debug, Default)]
pub(super) struct Wakeups {
    state: Mutex<WakeupState>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct WakeupState {
    is_stopped: bool,
    is_proposing: bool,
    failure: Option<StoreError>,
}

impl Wakeups {
    pub(super) fn new() -> Arc<Self> {
        Arc::default()
    }

    pub(super) fn stop(&self) {
        self.change(|state| state.is_stopped = true);
    }

    /// Extends the driver's pauses until the returned function is called.
    pub(super) fn begin_proposal(self: &Arc<Self>) -> impl FnOnce() + Send + use<> {
        self.state.lock().is_proposing = true;
        let wakeups = Arc::clone(self);
        move || wakeups.change(|state| state.is_proposing = false)
    }

    fn change(&self, change: impl FnOnce(&mut WakeupState)) {
        change(&mut self.state.lock());
        self.changed.notify_all();
    }

    /// Pauses for a tick, and for as long as a proposal is in flight. Returns whether to go on.
    pub(super) fn pause(&self) -> Result<bool, StoreError> {
        let mut state = self.state.lock();
        if !state.is_stopped {
            self.changed.wait_for(&mut state, TICK);
        }
        self.changed.wait_while(&mut state, |state| state.is_proposing && !state.is_stopped);
        state.failure.take().map_or(Ok(!state.is_stopped), Err)
    }
}

/// The state of the `tikv` thread.
#[derive(Debug)]
pub(super) struct Driver {
    pub(super) config: ServerConfig,
    pub(super) vfs: Arc<dyn Vfs>,
    pub(super) cluster: Arc<dyn StoreCluster>,
    pub(super) directory: StoreDirectory,
    pub(super) links: Arc<Links>,
    pub(super) gate: Arc<Gate>,
    pub(super) wakeups: Arc<Wakeups>,
}

/// A store whose files are open, and which has sent nothing yet.
pub(super) struct Opened {
    store: RegionStore,
    executor: Arc<ThreadExecutor>,
    agent: Arc<PdAgent>,
}

impl Driver {
    pub(super) fn open_files(&self, table: &StoreTable, claim: Claim) -> anyhow::Result<Opened> {
        let id = StoreId(claim.store);
        let founding = founding_regions(&table.founders.iter().copied().map(StoreId).collect());
        let agent = PdAgent::new(self.pd_config(table, id, &founding), Arc::new(SystemPdClock));
        let config = StoreConfig {
            heartbeat_interval: self.config.heartbeat_interval,
            election_timeout: self.config.election_timeout,
            waits_full_timeout: true,
            apply_workers: ThreadExecutor::workers_for_cores(),
            split_bytes: self.config.tikv.split_bytes,
            ..space::fit_store(&self.config, self.directory.path())
        };
        let executor = Arc::new(ThreadExecutor::start(config.apply_workers)?);
        let env = StoreEnv {
            vfs: Arc::clone(&self.vfs),
            machine: Arc::new(TikvMachine),
            network: Arc::clone(&self.links) as _,
            executor: Arc::clone(&executor) as _,
            observer: Arc::clone(&agent) as _,
        };
        let identity = StoreIdentity { cluster: table.cluster_id, store: id };
        let (dir, seed) = (self.directory.path(), self.random()?);
        let store = RegionStore::open(dir, identity, &founding, config, env, seed)?;
        Ok(Opened { store, executor, agent })
    }

    fn pd_config(
        &self,
        table: &StoreTable,
        id: StoreId,
        founding: &[RegionDescriptor],
    ) -> PdConfig {
        let (config, (member_id, peer_urls)) = (&self.config, self.cluster.own(id));
        let store = StoreInfo {
            id,
            member_id,
            name: config.name.clone(),
            client_urls: config.advertise_client_urls.clone(),
            peer_urls,
            labels: Vec::new(),
            version: config.build.clone(),
        };
        let last_region = founding.iter().map(|region| region.id.0).max().unwrap_or_default();
        let mut pd = PdConfig::new(table.cluster_id, store, last_region + 1);
        pd.is_member = table.joined.iter().all(|joined| joined.id != id.0);
        pd.replicas = config.tikv.replicas;
        pd.split_bytes = config.tikv.split_bytes;
        pd.gc_life_time = config.tikv.gc_life_time;
        super::placement::configure(&mut pd, config, &self.vfs, self.directory.path());
        pd
    }

    /// Runs the store. It stops, and its threads end, when this returns.
    pub(super) fn serve(&self, opened: Opened, mut table: StoreTable) -> anyhow::Result<()> {
        let Opened { store, executor, agent } = opened;
        let handle = store.handle();
        handle.set_feature_level(self.cluster.feature_level());
        agent.attach(handle.clone());
        let tikv = TikvStore::new(handle.clone(), Arc::clone(&agent), TikvConfig::default());
        let disk = space::DiskMeter::of_store(&self.config, self.directory.path());
        disk.measure();
        tikv.follow_disk(Arc::clone(&self.config.disk.regions));
        self.links.attach(handle.clone(), &agent);
        self.follow(&agent, &table);
        let wakeups = Arc::clone(&self.wakeups);
        let failed = move |error| wakeups.change(|state| state.failure = Some(error));
        let threads = StoreThreads::start(store, executor, failed)?;
        tracing::info!(store = %handle.store(), "serving TiKV's API");
        self.gate.open(Backends {
            store: handle.clone(),
            agent: Arc::clone(&agent),
            pd: pd_service(Arc::clone(&agent)),
            tikv: tikv_service(Arc::clone(&tikv)),
            regions: Arc::clone(&tikv),
        });
        self.cluster.opened();
        let (mut led_at, mut looked_at) = (Instant::now(), Instant::now());
        let mut retired = BTreeSet::new();
        let (mut trough, mut held) = (quorate_etcd_server::TroughWait::new(BALANCE_WAIT), false);
        while self.wakeups.pause()? {
            if let Some(newer) = self.cluster.newer_table(&table)? {
                table = newer;
                self.follow(&agent, &table);
                let own = handle.store().0;
                anyhow::ensure!(
                    table.store(own).is_some() || !written_off(&table).contains(&StoreId(own)),
                    "a recovery has given up store {own}. Start the member again: it sets the \
                     store's files aside, and begins a new one"
                );
            }
            if looked_at.elapsed() >= RETIREMENT_INTERVAL {
                let joined = table.joined.iter().map(|store| StoreId(store.id));
                joined.filter(|it| retired.contains(it)).for_each(|it| self.cluster.remove(it));
                (retired, looked_at) = (agent.retired_stores(), Instant::now());
            }
            agent.take_lost_stores().into_iter().for_each(|store| self.cluster.remove(store));
            handle.set_feature_level(self.cluster.feature_level());
            let holds = self.cluster.holds_balancing(&mut trough);
            match (std::mem::replace(&mut held, holds), holds) {
                (false, true) => tracing::info!("balancing waits for a trough of the load"),
                (true, false) => tracing::info!("balancing waits no longer"),
                (false, false) | (true, true) => {}
            }
            agent.hold_balancing(holds);
            disk.measure();
            agent.tick();
            tikv.tick();
            if agent.leader().is_some() {
                led_at = Instant::now();
            } else if led_at.elapsed() >= LEADERLESS_LOG_INTERVAL {
                led_at = Instant::now();
                warn_of_no_leader(&table);
            }
        }
        drop(threads);
        tikv.stop();
        Ok(())
    }

    fn follow(&self, agent: &PdAgent, table: &StoreTable) {
        let live: BTreeSet<_> = table.stores.iter().map(|row| StoreId(row.id)).collect();
        agent.set_stores(live);
        self.links.follow(table);
        agent.set_written_off(written_off(table));
    }

    pub(super) fn random(&self) -> anyhow::Result<u64> {
        self.vfs.random().context("draw a random number")
    }
}

fn written_off(table: &StoreTable) -> BTreeSet<StoreId> {
    let marks = table.starts.iter().filter(|it| **it == StoreStart::written_off(it.store));
    marks.map(|it| StoreId(it.store)).collect()
}

fn warn_of_no_leader(table: &StoreTable) {
    let uncreated = table.stores.iter().filter(|row| !row.is_created && row.member != 0);
    let members: Vec<_> = uncreated.map(|row| format!("{:x}", row.member)).collect();
    tracing::warn!(
        members_never_started_with_tikv = members.join(","),
        "placement has no leader: a majority of its stores must run, with their directories"
    );
}
