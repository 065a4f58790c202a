//! The thread `tikv`: opens the store once the store table allows it, then runs the timers of
//! placement and of TiKV's API and follows the table.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use parking_lot::{Condvar, Mutex};
use quorate_etcd::backend::Backend;
use quorate_kv::{FEATURE_LEVEL_STORES, StoreChange, StoreFounding, StoreTable};
use quorate_pd::{PdAgent, PdConfig, StoreInfo, SystemPdClock, pd_service};
use quorate_raft::NodeId;
use quorate_region::{RegionDescriptor, StoreId};
use quorate_server::{Handle, ServerConfig};
use quorate_store::{
    RegionStore, StoreConfig, StoreEnv, StoreError, StoreIdentity, StoreThreads, ThreadExecutor,
};
use quorate_tikv::{TikvConfig, TikvMachine, TikvStore, founding_regions, tikv_service};

use super::{
    directory::{Claim, Contents, StoreDirectory},
    gate::{Backends, Gate},
    links::Links,
    plan::{self, Step},
};

/// How often the timers of placement and of TiKV's API run.
const TICK: Duration = Duration::from_millis(25);
/// A new cluster raises its feature level within this time, if its members are all running.
const LEVEL_PATIENCE: Duration = Duration::from_secs(3);
/// Placement may be without a leader for this long before the log says so, and between such lines.
const LEADERLESS_LOG_INTERVAL: Duration = Duration::from_secs(30);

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

    fn change(&self, change: impl FnOnce(&mut WakeupState)) {
        change(&mut self.state.lock());
        self.changed.notify_all();
    }

    /// Pauses for a tick, and for as long as a proposal is in flight. Returns whether to go on.
    fn pause(&self) -> Result<bool, StoreError> {
        let mut state = self.state.lock();
        if !state.is_stopped {
            self.changed.wait_for(&mut state, TICK);
        }
        self.changed.wait_while(&mut state, |state| state.is_proposing && !state.is_stopped);
        state.failure.take().map_or(Ok(!state.is_stopped), Err)
    }
}

/// What the thread works with.
#[derive(Debug)]
pub(super) struct Driver {
    pub(super) config: ServerConfig,
    pub(super) handle: Handle,
    pub(super) directory: StoreDirectory,
    pub(super) links: Arc<Links>,
    pub(super) gate: Arc<Gate>,
    pub(super) wakeups: Arc<Wakeups>,
}

/// A store whose files are open, and which has sent nothing yet.
struct Opened {
    store: RegionStore,
    executor: Arc<ThreadExecutor>,
    agent: Arc<PdAgent>,
}

impl Driver {
    /// Runs until it is stopped or the store fails.
    pub(super) fn run(&self) -> anyhow::Result<()> {
        if !self.await_level()? {
            return Ok(());
        }
        let place = || self.directory.path().display().to_string();
        let Some((opened, table)) = self.open().with_context(place)? else { return Ok(()) };
        self.serve(opened, table)
    }

    /// Waits until the member has caught up and the cluster allows stores. A directory that has a
    /// store is judged at any level. Returns whether to go on.
    fn await_level(&self) -> anyhow::Result<bool> {
        let (mut serves_since, mut has_warned) = (None, false);
        while self.wakeups.pause()? {
            if !self.handle.serves() {
                continue;
            }
            let level = self.handle.reader().feature_level()?;
            if level >= FEATURE_LEVEL_STORES || (!has_warned && self.directory.is_used()?) {
                return Ok(true);
            }
            let waited = serves_since.get_or_insert_with(Instant::now).elapsed();
            if waited >= LEVEL_PATIENCE && !std::mem::replace(&mut has_warned, true) {
                let reason = format!(
                    "the cluster is at feature level {level}. When all members run this version, \
                     run `quorate ctl upgrade finalize {FEATURE_LEVEL_STORES}`"
                );
                tracing::warn!(reason, "--tikv waits; only etcd's API is served");
                self.gate.obstruct(reason);
            }
        }
        Ok(false)
    }

    /// Takes the steps of [`plan::next`]. `None`: the process stops.
    fn open(&self) -> anyhow::Result<Option<(Opened, StoreTable)>> {
        let (me, mut created) = (self.handle.membership().me.0, None);
        loop {
            let (table, contents) =
                (self.handle.reader().store_table()?, self.directory.contents()?);
            let step = plan::next(table.as_ref(), me, contents)?;
            let table = table.unwrap_or_default();
            match step {
                Step::Found => self.propose(StoreChange::Found(self.founding()?)),
                Step::Propose(change) => {
                    if let StoreChange::Lost(store) = change {
                        tracing::warn!(store, "the store's directory is lost; a new store begins");
                    }
                    self.propose(change);
                }
                Step::SetAside(store) => {
                    let path = self.directory.set_aside(store)?;
                    let path = path.display();
                    tracing::warn!(store, %path, "this store is retired; a new one begins");
                }
                Step::AwaitRemoval(owner) => ensure!(
                    self.handle.members().iter().all(|member| member.id != owner),
                    "it holds the store of member {owner:x}, which is still in the cluster"
                ),
                Step::Create(claim) => {
                    if contents == Contents::Empty {
                        self.directory.claim(claim)?;
                    }
                    if created.is_none() {
                        created = Some(self.open_files(&table, claim)?);
                    }
                    self.propose(StoreChange::Created(claim.store));
                }
                Step::Open(claim) => {
                    let opened = created.map_or_else(|| self.open_files(&table, claim), Ok)?;
                    return Ok(Some((opened, table)));
                }
            }
            if !self.wakeups.pause()? {
                return Ok(None);
            }
        }
    }

    fn founding(&self) -> anyhow::Result<StoreFounding> {
        let members = self.handle.members().into_iter();
        let voters = members.filter(|it| !it.is_learner && !NodeId(it.id).is_witness());
        let identity = self.handle.membership();
        let voters = voters.map(|member| member.id).collect();
        let members = plan::founders(identity.me.0, voters, self.config.tikv.replicas);
        tracing::info!("this cluster has no stores; founding them with empty regions");
        Ok(StoreFounding { cluster_id: identity.cluster_id, nonce: self.random()?, members })
    }

    /// The outcome is read from the table after the next pause.
    fn propose(&self, change: StoreChange) {
        self.wakeups.state.lock().is_proposing = true;
        let wakeups = Arc::clone(&self.wakeups);
        self.handle.change_stores(change, move || wakeups.change(|it| it.is_proposing = false));
    }

    fn open_files(&self, table: &StoreTable, claim: Claim) -> anyhow::Result<Opened> {
        let id = StoreId(claim.store);
        let founding = founding_regions(&table.founders.iter().copied().map(StoreId).collect());
        let agent = PdAgent::new(self.pd_config(table, id, &founding), Arc::new(SystemPdClock));
        let config = StoreConfig {
            heartbeat_interval: self.config.heartbeat_interval,
            election_timeout: self.config.election_timeout,
            split_bytes: self.config.tikv.split_bytes,
            ..StoreConfig::default()
        };
        let executor = Arc::new(ThreadExecutor::start(config.apply_workers)?);
        let env = StoreEnv {
            vfs: Arc::clone(&self.handle.host().vfs),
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
        let (config, member_id) = (&self.config, self.handle.membership().me.0);
        let own = self.handle.members().into_iter().find(|member| member.id == member_id);
        let store = StoreInfo {
            id,
            member_id,
            name: config.name.clone(),
            client_urls: config.advertise_client_urls.clone(),
            peer_urls: own.map(|own| own.peer_ur_ls).unwrap_or_default(),
            labels: Vec::new(),
            version: config.build.clone(),
        };
        let last_region = founding.iter().map(|region| region.id.0).max().unwrap_or_default();
        let mut pd = PdConfig::new(table.cluster_id, store, last_region + 1);
        pd.replicas = config.tikv.replicas;
        pd.split_bytes = config.tikv.split_bytes;
        pd.gc_life_time = config.tikv.gc_life_time;
        pd
    }

    /// Runs the store. It stops, and its threads end, when this returns.
    fn serve(&self, opened: Opened, mut table: StoreTable) -> anyhow::Result<()> {
        let Opened { store, executor, agent } = opened;
        let handle = store.handle();
        agent.attach(handle.clone());
        let tikv = TikvStore::new(handle.clone(), Arc::clone(&agent), TikvConfig::default());
        self.links.attach(handle.clone(), &agent);
        self.follow(&agent, &table);
        let wakeups = Arc::clone(&self.wakeups);
        let failed = move |error| wakeups.change(|state| state.failure = Some(error));
        let threads = StoreThreads::start(store, executor, failed)?;
        tracing::info!(store = %handle.store(), "serving TiKV's API");
        self.gate.open(Backends {
            store: handle,
            agent: Arc::clone(&agent),
            pd: pd_service(Arc::clone(&agent)),
            tikv: tikv_service(Arc::clone(&tikv)),
        });
        let (mut applied, mut led_at) = (0, Instant::now());
        while self.wakeups.pause()? {
            let reader = self.handle.reader();
            if std::mem::replace(&mut applied, reader.applied().index) != applied
                && let Some(newer) = reader.store_table()?.filter(|newer| *newer != table)
            {
                table = newer;
                self.follow(&agent, &table);
            }
            drop(reader);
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
    }

    fn random(&self) -> anyhow::Result<u64> {
        self.handle.host().vfs.random().context("draw a random number")
    }
}

fn warn_of_no_leader(table: &StoreTable) {
    let uncreated = table.stores.iter().filter(|row| !row.is_created);
    let members: Vec<_> = uncreated.map(|row| format!("{:x}", row.member)).collect();
    tracing::warn!(
        members_never_started_with_tikv = members.join(","),
        "placement has no leader: a majority of its stores must run, with their directories"
    );
}
