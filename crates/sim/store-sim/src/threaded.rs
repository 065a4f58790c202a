//! Three stores on real threads, connected by an in-process network. They are not deterministic.

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, RwLock};
use quorate_tikv_region::{RegionDescriptor, RegionId, StoreId};
use quorate_tikv_store::{
    LinkEvent, PacketLane, RegionRoute, RegionStore, StoreConfig, StoreEnv, StoreError, StoreEvent,
    StoreHandle, StoreIdentity, StoreNetwork, StoreObserver, StoreThreads, ThreadExecutor,
};
use quorate_vfs::Vfs;

use crate::PairMachine;

/// Stores 1 to 3 with the [`PairMachine`].
#[derive(Debug)]
pub struct ThreadedStores {
    vfs: Arc<dyn Vfs>,
    dir: PathBuf,
    config: StoreConfig,
    initial_regions: Vec<RegionDescriptor>,
    running: BTreeMap<StoreId, StoreThreads>,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    handles: RwLock<BTreeMap<StoreId, StoreHandle>>,
    /// The running store that leads each region, with the route to it.
    leaders: Mutex<BTreeMap<RegionId, (StoreId, RegionRoute)>>,
    reported: Condvar,
    failures: Mutex<Vec<StoreError>>,
}

struct Port(StoreId, Arc<Shared>);

impl fmt::Debug for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Port").field(&self.0).finish()
    }
}

impl StoreNetwork for Port {
    fn send(&self, to: StoreId, _: PacketLane, packet: Bytes) -> bool {
        self.1.handles.read().get(&to).map(|handle| handle.receive(self.0, packet)).is_some()
    }
}

impl StoreObserver for Port {
    fn observe(&self, events: Vec<StoreEvent>) {
        let mut leaders = self.1.leaders.lock();
        for event in events {
            if let StoreEvent::Changed(status) = &event
                && status.leads()
            {
                let region = status.descriptor.id;
                let version = status.descriptor.epoch.version;
                let route = RegionRoute { region, version, term: Some(status.term) };
                if leaders.get(&region).is_none_or(|(_, known)| known.term <= route.term) {
                    leaders.insert(region, (self.0, route));
                }
            }
        }
        self.1.reported.notify_all();
    }
}

impl ThreadedStores {
    /// The stores' ids.
    pub const IDS: [StoreId; 3] = [StoreId(1), StoreId(2), StoreId(3)];

    /// Stores in `dir` whose key space is split at `boundaries`. None runs yet.
    pub fn new(vfs: Arc<dyn Vfs>, dir: &Path, config: StoreConfig, boundaries: &[Bytes]) -> Self {
        let initial_regions = RegionDescriptor::bootstrap(&Self::IDS.into(), boundaries);
        let dir = dir.to_owned();
        let running = BTreeMap::new();
        let shared = Arc::default();
        Self { vfs, dir, config, initial_regions, running, shared }
    }

    /// Starts a store, which campaigns at once in the `wanted` regions. `seed` must differ at each
    /// start.
    pub fn start(&mut self, id: StoreId, seed: u64, wanted: &[RegionId]) -> Result<(), StoreError> {
        let executor = Arc::new(ThreadExecutor::start(self.config.apply_workers)?);
        let port = Arc::new(Port(id, Arc::clone(&self.shared)));
        let env = StoreEnv {
            vfs: Arc::clone(&self.vfs),
            machine: Arc::new(PairMachine::default()),
            network: port.clone(),
            executor: executor.clone(),
            observer: port,
        };
        let dir = self.dir.join(id.to_string());
        let identity = StoreIdentity { cluster: 1, store: id };
        let seed = quorate_random::mix(seed);
        let store = RegionStore::open(
            &dir,
            identity,
            &self.initial_regions,
            self.config.clone(),
            env,
            seed,
        )?;
        for region in wanted {
            store.handle().hurry(*region);
        }
        self.tell_others(id, LinkEvent::Up);
        self.shared.handles.write().insert(id, store.handle());
        let shared = Arc::clone(&self.shared);
        let failed = move |error| shared.failures.lock().push(error);
        self.running.insert(id, StoreThreads::start(store, executor, failed)?);
        Ok(())
    }

    /// Stops a store, which loses what its engine has not flushed.
    pub fn stop(&mut self, id: StoreId) {
        self.shared.handles.write().remove(&id);
        self.running.remove(&id);
        self.shared.leaders.lock().retain(|_, (leader, _)| *leader != id);
        self.tell_others(id, LinkEvent::Gone);
    }

    fn tell_others(&self, id: StoreId, event: LinkEvent) {
        self.shared.handles.read().values().for_each(|other| other.link(id, event));
    }

    /// The handles of the running stores.
    pub fn handles(&self) -> Vec<StoreHandle> {
        self.running.values().map(StoreThreads::handle).collect()
    }

    /// The last leader that `region` has reported. If there is none, triggers an election and
    /// waits.
    pub fn leader(
        &self,
        region: RegionId,
        timeout: Duration,
    ) -> Option<(StoreHandle, RegionRoute)> {
        let mut leaders = self.shared.leaders.lock();
        if !leaders.contains_key(&region) {
            let deadline = Instant::now() + timeout;
            self.running.values().next()?.handle().hurry(region);
            let is_missing = |leaders: &mut BTreeMap<_, _>| !leaders.contains_key(&region);
            self.shared.reported.wait_while_until(&mut leaders, is_missing, deadline);
        }
        let (store, route) = leaders.get(&region)?;
        Some((self.running.get(store)?.handle(), RegionRoute { term: None, ..*route }))
    }

    /// The number of regions that have reported a leader on a running store.
    pub fn led_regions(&self) -> usize {
        self.shared.leaders.lock().len()
    }

    /// The errors that have stopped stores since the last call.
    pub fn take_failures(&self) -> Vec<StoreError> {
        std::mem::take(&mut *self.shared.failures.lock())
    }
}
