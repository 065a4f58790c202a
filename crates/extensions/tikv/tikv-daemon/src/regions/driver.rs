//! The task `tikv`, of a member or of a joined store: opens the store's files, then runs the
//! timers of placement and of TiKV's API and follows the store table.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use anyhow::Context;
use parking_lot::Mutex;
use quorate_duties::DiskUser;
use quorate_etcd_kv::{StoreStart, StoreTable};
use quorate_etcd_server::ServerConfig;
use quorate_tasks::Runtime;
use quorate_tikv_api::{TikvMachine, TikvStore, bootstrap_regions, tikv_service};
use quorate_tikv_pd::{PdAgent, PdConfig, StoreInfo, pd_service};
use quorate_tikv_region::{RegionDescriptor, StoreId};
use quorate_tikv_store::{RegionStore, StoreConfig, StoreEnv, StoreError, StoreIdentity};
use tokio::sync::Notify;

use super::{
    cluster::StoreCluster,
    directory::{Claim, StoreDirectory},
    gate::{Backends, Gate},
    links::Links,
    placement::AgentClock,
    runner::StoreRunner,
    steps::Steps,
};
use quorate_assembly::{Ports, space};

/// The interval of the timers of placement and of TiKV's API.
const TICK: Duration = Duration::from_millis(25);
/// The time without a placement leader before a warning, and between warnings.
const LEADERLESS_LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The interval between checks for drained stores. A store is removed at the second check, so that
/// a client that follows the drain through that store sees it finish.
const RETIREMENT_INTERVAL: Duration = Duration::from_secs(2);
/// The longest time that balancing waits for a period of low load.
const BALANCE_WAIT: Duration = Duration::from_hours(6);

/// Lets other tasks end the driver's pause.
#[derive(Debug)]
pub(super) struct Wakeups {
    runtime: Runtime,
    state: Mutex<WakeupState>,
    changed: Notify,
    /// The stores' settings, their zone rules or the feature level may have changed.
    pub(super) settings_changed: Notify,
}

#[derive(Debug, Default)]
struct WakeupState {
    is_stopped: bool,
    is_proposing: bool,
    failure: Option<StoreError>,
}

impl Wakeups {
    pub(super) fn new(runtime: &Runtime) -> Arc<Self> {
        Arc::new(Self {
            runtime: runtime.clone(),
            state: Mutex::default(),
            changed: Notify::new(),
            settings_changed: Notify::new(),
        })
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
        self.changed.notify_waiters();
    }

    /// Pauses for a tick, and for as long as a proposal is in flight. Returns whether to go on.
    pub(super) async fn pause(&self) -> Result<bool, StoreError> {
        // Each notification is subscribed to before the state is read, so that none is missed.
        let changed = self.changed.notified();
        if !self.state.lock().is_stopped {
            let _ = self.runtime.timeout(TICK, changed).await;
        }
        loop {
            let changed = self.changed.notified();
            {
                let mut state = self.state.lock();
                if state.is_stopped || !state.is_proposing {
                    return state.failure.take().map_or(Ok(!state.is_stopped), Err);
                }
            }
            changed.await;
        }
    }
}

/// The state of the `tikv` task.
#[derive(Debug)]
pub(super) struct Driver {
    pub(super) config: ServerConfig,
    pub(super) ports: Ports,
    pub(super) cluster: Arc<dyn StoreCluster>,
    pub(super) directory: StoreDirectory,
    pub(super) links: Arc<Links>,
    pub(super) gate: Arc<Gate>,
    pub(super) wakeups: Arc<Wakeups>,
}

/// A store whose files are open, and which has sent nothing yet.
pub(super) struct Opened {
    store: RegionStore,
    runner: StoreRunner,
    agent: Arc<PdAgent>,
}

/// Ends the calls of TiKV's API however the task ends, since they keep the store in memory.
struct OpenCalls<'a>(&'a TikvStore);

impl Drop for OpenCalls<'_> {
    fn drop(&mut self) {
        self.0.stop();
    }
}

impl Driver {
    pub(super) fn open_files(&self, table: &StoreTable, claim: Claim) -> anyhow::Result<Opened> {
        let id = StoreId(claim.store);
        let initial_regions =
            bootstrap_regions(&table.initial_members.iter().copied().map(StoreId).collect());
        let runtime = &self.ports.runtime;
        let restored = self.cluster.saved_settings()?;
        let pd = PdConfig { restored, ..self.pd_config(table, id, &initial_regions) };
        let agent = PdAgent::new(pd, AgentClock::start(runtime));
        let runner = StoreRunner::new(runtime)?;
        let config = StoreConfig {
            heartbeat_interval: self.config.heartbeat_interval,
            election_timeout: self.config.election_timeout,
            waits_full_timeout: true,
            accepts_old_copy: self.directory.was_forced(),
            apply_workers: runner.apply_workers(),
            split_bytes: crate::settings(&self.config).split_bytes,
            ..super::sizes::fit_store(&*self.ports.volumes, &self.config, self.directory.path())
        };
        let env = StoreEnv {
            vfs: Arc::clone(&self.ports.data_vfs),
            machine: Arc::new(TikvMachine),
            network: Arc::clone(&self.links) as _,
            executor: runner.executor(),
            observer: Arc::clone(&agent) as _,
        };
        let identity = StoreIdentity { cluster: table.cluster_id, store: id };
        let dir = self.directory.path();
        let seed = self.random()?;
        let store = RegionStore::open(dir, identity, &initial_regions, config, env, seed)?;
        Ok(Opened { store, runner, agent })
    }

    fn pd_config(
        &self,
        table: &StoreTable,
        id: StoreId,
        initial_regions: &[RegionDescriptor],
    ) -> PdConfig {
        let config = &self.config;
        let (member_id, peer_urls) = self.cluster.own(id);
        let store = StoreInfo {
            id,
            member_id,
            name: config.name.clone(),
            client_urls: config.advertise_client_urls.clone(),
            peer_urls,
            labels: Vec::new(),
            version: config.build.clone(),
        };
        let last_region =
            initial_regions.iter().map(|region| region.id.0).max().unwrap_or_default();
        let mut pd = PdConfig::new(table.cluster_id, store, last_region + 1);
        pd.is_member = table.joined.iter().all(|joined| joined.id != id.0);
        pd.incarnation = self.ports.runtime.random();
        pd.replicas = crate::settings(config).replicas;
        pd.split_bytes = crate::settings(config).split_bytes;
        pd.gc_life_time = crate::settings(config).gc_life_time;
        super::placement::configure(&mut pd, config, &self.ports.data_vfs, self.directory.path());
        pd
    }

    /// Runs the store. It stops, and its threads end, when this returns.
    pub(super) async fn serve(&self, opened: Opened, table: StoreTable) -> anyhow::Result<()> {
        let outcome = self.run(opened, table).await;
        if let Err(Some(StoreError::OldCopy(_))) = outcome.as_ref().map_err(|it| it.downcast_ref())
        {
            // The next start might meet no leader that remembers the lost entries.
            self.directory.mark_old_copy()?;
            return outcome
                .context("start the process again, which will not use the store's files");
        }
        outcome
    }

    async fn run(&self, opened: Opened, mut table: StoreTable) -> anyhow::Result<()> {
        let Opened { store, runner, agent } = opened;
        let Ports { runtime, volumes, .. } = &self.ports;
        let handle = store.handle();
        handle.set_feature_level(self.cluster.feature_level());
        agent.attach(handle.clone());
        let tikv = TikvStore::new(handle.clone(), Arc::clone(&agent), runner.api_config());
        let _calls = OpenCalls(&tikv);
        let disk =
            space::DiskMeter::new(volumes, &self.config, DiskUser::Regions, self.directory.path());
        disk.measure();
        tikv.follow_disk(Arc::clone(&self.config.disk.regions));
        self.links.attach(handle.clone(), &agent);
        self.follow(&agent, &table);
        let wakeups = Arc::clone(&self.wakeups);
        let failed = move |error| wakeups.change(|state| state.failure = Some(error));
        let running = runner.run(runtime, store, failed)?;
        tracing::info!(store = %handle.store(), "serving TiKV's API");
        self.gate.open(Backends {
            store: handle.clone(),
            agent: Arc::clone(&agent),
            pd: pd_service(Arc::clone(&agent), Arc::clone(&self.gate.access) as _),
            tikv: tikv_service(Arc::clone(&tikv), Arc::clone(&self.gate.access) as _),
            regions: Arc::clone(&tikv),
        });
        self.cluster.opened();
        let mut led_at = runtime.now();
        let mut looked_at = runtime.now();
        let mut retired = BTreeSet::new();
        let mut trough = quorate_etcd_server::TroughWait::new(BALANCE_WAIT);
        let mut held = false;
        let mut settings = None;
        let began = runtime.now();
        let mut steps = Steps::new(&handle, &self.directory);
        while self.pause(&tikv).await? {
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
            if runtime.elapsed(looked_at) >= RETIREMENT_INTERVAL {
                let joined = table.joined.iter().map(|store| StoreId(store.id));
                joined.filter(|it| retired.contains(it)).for_each(|it| self.cluster.remove(it));
                (retired, looked_at) = (agent.retired_stores(), runtime.now());
            }
            let lost = agent.take_lost_stores();
            // Without either sign of a recovery, an unknown id means only that this member lags.
            let recovers = self.config.forces_new_cluster || !lost.is_empty();
            self.cluster.skip_used_ids(&table, if recovers { agent.last_store() } else { 0 });
            for store in lost {
                self.cluster.remove(store);
            }
            let level = self.cluster.feature_level();
            handle.set_feature_level(level);
            let seen = Some((level, agent.settings_revisions()));
            if std::mem::replace(&mut settings, seen) != seen {
                self.wakeups.settings_changed.notify_one();
            }
            let holds = self.cluster.holds_balancing(&mut trough);
            match (std::mem::replace(&mut held, holds), holds) {
                (false, true) => tracing::info!("balancing waits for a trough of the load"),
                (true, false) => tracing::info!("balancing waits no longer"),
                (false, false) | (true, true) => {}
            }
            agent.hold_balancing(holds);
            steps.tick(runtime.elapsed(began), &handle, &table, &*self.cluster);
            disk.measure();
            agent.tick();
            tikv.tick();
            if agent.leader().is_some() {
                led_at = runtime.now();
            } else if runtime.elapsed(led_at) >= LEADERLESS_LOG_INTERVAL {
                led_at = runtime.now();
                warn_of_no_leader(&table);
            }
        }
        drop(running);
        Ok(())
    }

    /// As [`Wakeups::pause`]. The loader of a restore sends one request after another, and would
    /// wait two ticks for each.
    async fn pause(&self, tikv: &TikvStore) -> Result<bool, StoreError> {
        tokio::select! {
            biased;
            goes_on = self.wakeups.pause() => goes_on,
            never = tikv.serve_peers(), if self.cluster.is_restoring() => match never {},
        }
    }

    fn follow(&self, agent: &PdAgent, table: &StoreTable) {
        let live: BTreeSet<_> = table.stores.iter().map(|row| StoreId(row.id)).collect();
        agent.set_stores(live);
        self.links.follow(table);
        agent.set_written_off(written_off(table));
    }

    pub(super) fn random(&self) -> anyhow::Result<u64> {
        self.ports.data_vfs.random().context("draw a random number")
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
