//! A scripted cluster without faults of its own: jobs and packets take one step.

use std::{
    collections::BTreeMap,
    fmt,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
        mpsc,
    },
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_engine::Table;
use quorate_lsm::LsmConfig;
use quorate_storage::wal::WalConfig;
use quorate_store_sim::{PairCommand, PairMachine, StorePlan};
use quorate_tikv_region::{RegionDescriptor, RegionId, StoreId};
use quorate_tikv_store::{
    Executor, JobKind, LinkEvent, PacketLane, RegionError, RegionOrder, RegionRoute, RegionStatus,
    RegionStore, StoreConfig, StoreEnv, StoreError, StoreEvent, StoreHandle, StoreIdentity,
    StoreJob, StoreNetwork, StoreObserver, describe_packet,
};
use quorate_vfs::MemoryVfs;

pub(crate) const STEP: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(crate) struct Ports {
    pub(crate) packets: Mutex<Vec<(StoreId, Bytes)>>,
    pub(crate) events: Mutex<Vec<StoreEvent>>,
    /// No flush runs, while the log keeps its speed.
    pub(crate) holds_flushes: AtomicBool,
    /// Bulk data is on its way over all links of this store, in both directions.
    pub(crate) is_link_busy: AtomicBool,
    /// No write of the log ends.
    pub(crate) holds_log: AtomicBool,
    jobs: Mutex<Vec<(JobKind, StoreJob)>>,
}

impl Ports {
    pub(crate) fn run_jobs(&self) {
        let holds = [(JobKind::Flush, &self.holds_flushes), (JobKind::Log, &self.holds_log)];
        let may_run =
            |kind| !holds.iter().any(|(held, is_on)| *held == kind && is_on.load(Relaxed));
        self.jobs.lock().extract_if(.., |job| may_run(job.0)).for_each(|(_, job)| job());
    }
}

impl fmt::Debug for Ports {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ports")
    }
}

impl StoreNetwork for Ports {
    fn send(&self, to: StoreId, _: PacketLane, packet: Bytes) -> bool {
        self.packets.lock().push((to, packet));
        true
    }

    fn is_in_transit(&self, _: StoreId, _: Duration) -> bool {
        self.is_link_busy.load(Relaxed)
    }

    fn is_receiving(&self, _: StoreId) -> bool {
        self.is_link_busy.load(Relaxed)
    }
}

impl Executor for Ports {
    fn spawn(&self, kind: JobKind, job: StoreJob) {
        self.jobs.lock().push((kind, job));
    }
}

impl StoreObserver for Ports {
    fn observe(&self, events: Vec<StoreEvent>) {
        self.events.lock().extend(events);
    }
}

pub(crate) struct Running {
    pub(crate) store: RegionStore,
    pub(crate) ports: Arc<Ports>,
    pub(crate) elapsed: Duration,
}

pub(crate) struct Rig {
    pub(crate) config: StoreConfig,
    pub(crate) cluster: u64,
    pub(crate) disks: BTreeMap<u32, MemoryVfs>,
    pub(crate) running: BTreeMap<u32, Running>,
    /// This store gets no packet, and the others get only `Alive` from it.
    pub(crate) muted: Option<u32>,
    /// Whether a packet with this sender, receiver and text never arrives.
    pub(crate) withholds: Option<fn(u32, u32, &str) -> bool>,
    /// No job runs, as on disks that are very slow.
    pub(crate) holds_jobs: bool,
    /// The packets of the last step.
    pub(crate) delivered: Vec<Bytes>,
    /// While it is `Some`: every packet that is delivered, with its sender and its receiver.
    pub(crate) recorded: Option<Vec<(u32, u32, Bytes)>>,
    initial_regions: Vec<RegionDescriptor>,
    starts: u64,
}

/// The simulator's timeouts, with room for all requests and logs.
pub(crate) fn config() -> StoreConfig {
    let engine = LsmConfig::tiny();
    let wal = WalConfig { segment_bytes: 32 << 10, spare_segments_max: 1, on_sync: None };
    let StoreConfig { heartbeat_interval, election_timeout, idle_flush_delay, .. } =
        StorePlan::new(0).config;
    let timeouts = StoreConfig { heartbeat_interval, election_timeout, ..StoreConfig::default() };
    StoreConfig { engine, wal, idle_flush_delay, checksum_interval: None, ..timeouts }
}

pub(crate) fn put_command(key: &str, value: &str) -> Vec<u8> {
    let key = key.as_bytes();
    let value = Some(value.as_bytes());
    PairCommand { id: 0, table: 0, key, value, compares: false, expected: None }.encode()
}

pub(crate) fn place(stores: &[u32]) -> RegionOrder {
    RegionOrder::Place(stores.iter().copied().map(StoreId).collect())
}

pub(crate) fn route(status: &RegionStatus) -> RegionRoute {
    let region = &status.descriptor;
    RegionRoute { region: region.id, version: region.epoch.version, term: None }
}

impl Rig {
    /// A cluster whose first regions are on stores 1 to `initial_stores`. No store runs yet.
    pub(crate) fn new(initial_stores: u32, boundaries: &[String]) -> Self {
        let boundaries: Vec<_> = boundaries.iter().cloned().map(Bytes::from).collect();
        Self {
            config: config(),
            cluster: 1,
            disks: BTreeMap::new(),
            running: BTreeMap::new(),
            delivered: Vec::new(),
            recorded: None,
            initial_regions: RegionDescriptor::bootstrap(
                &(1..=initial_stores).map(StoreId).collect(),
                &boundaries,
            ),
            muted: None,
            withholds: None,
            holds_jobs: false,
            starts: 0,
        }
    }

    /// Starts stores 1 to `count`, and lets them elect leaders.
    pub(crate) fn started(mut self, count: u32) -> Self {
        (1..=count).for_each(|id| self.start(id).unwrap());
        self.run(1_000);
        self
    }

    pub(crate) fn start(&mut self, id: u32) -> Result<(), StoreError> {
        let ports = Arc::new(Ports::default());
        let env = StoreEnv {
            vfs: Arc::new(self.disks.entry(id).or_default().clone()),
            machine: Arc::new(PairMachine::default()),
            network: ports.clone(),
            executor: ports.clone(),
            observer: ports.clone(),
        };
        self.starts += 1;
        let identity = StoreIdentity { cluster: self.cluster, store: StoreId(id) };
        let config = self.config.clone();
        let seed = quorate_random::mix(self.starts);
        let store =
            RegionStore::open(Path::new("/s"), identity, &self.initial_regions, config, env, seed)?;
        for (other, running) in &self.running {
            running.store.handle().link(StoreId(id), LinkEvent::Up);
            store.handle().link(StoreId(*other), LinkEvent::Up);
        }
        self.running.insert(id, Running { store, ports, elapsed: Duration::ZERO });
        Ok(())
    }

    pub(crate) fn stop(&mut self, id: u32) {
        self.running.remove(&id);
        self.running
            .values()
            .for_each(|other| other.store.handle().link(StoreId(id), LinkEvent::Gone));
    }

    /// One round of each store, `gap` after the last.
    pub(crate) fn step(&mut self, gap: Duration) {
        for running in self.running.values_mut() {
            running.elapsed += gap;
            running.store.round(running.elapsed).unwrap();
            if !self.holds_jobs {
                running.ports.run_jobs();
            }
        }
        self.delivered.clear();
        for (from, running) in &self.running {
            for (to, packet) in running.ports.packets.lock().drain(..) {
                let is_muted = [Some(*from), Some(to.0)].contains(&self.muted);
                if self.withholds.is_some_and(|it| it(*from, to.0, &describe_packet(&packet))) {
                    continue;
                }
                if let Some(receiver) = self.running.get(&to.0).filter(|_| !is_muted) {
                    self.delivered.push(packet.clone());
                    if let Some(recorded) = &mut self.recorded {
                        recorded.push((*from, to.0, packet.clone()));
                    }
                    receiver.store.handle().receive(StoreId(*from), packet);
                }
            }
            if let Some(muted) = self.muted.filter(|muted| muted != from) {
                running.store.handle().receive(StoreId(muted), Bytes::from_static(&[1, 1, 0]));
            }
        }
    }

    pub(crate) fn run(&mut self, millis: u128) {
        (0..millis / STEP.as_millis()).for_each(|_| self.step(STEP));
    }

    pub(crate) fn until<T>(&mut self, mut outcome: impl FnMut(&Self) -> Option<T>) -> T {
        let found = (0..10_000).find_map(|_| {
            self.step(STEP);
            outcome(self)
        });
        found.expect("it happens within 50 simulated seconds")
    }

    pub(crate) fn handle(&self, id: u32) -> StoreHandle {
        self.running[&id].store.handle()
    }

    pub(crate) fn regions_on(&self, id: u32) -> Vec<u64> {
        self.running[&id].store.replicas().map(|it| it.status.descriptor.id.0).collect()
    }

    pub(crate) fn is_quiet(&self) -> bool {
        self.running.values().all(|it| it.store.awake_regions().next().is_none())
    }

    pub(crate) fn leader(&mut self, region: u64) -> (StoreHandle, RegionStatus) {
        let status = self.until(|rig| {
            let all = rig.running.values().flat_map(|it| it.store.replicas()).map(|it| it.status);
            all.filter(|it| it.descriptor.id == RegionId(region) && it.leads())
                .max_by_key(|it| it.term)
        });
        (self.handle(status.replica.store().0), status)
    }

    pub(crate) fn order(&mut self, region: u64, order: RegionOrder) -> Result<(), RegionError> {
        let (handle, status) = self.leader(region);
        let (done, answer) = mpsc::channel();
        let epoch = status.descriptor.epoch;
        handle.order(RegionId(region), epoch, order, move |result| done.send(result).unwrap());
        self.until(|_| answer.try_recv().ok()).map(drop)
    }

    /// Moves a region.
    pub(crate) fn move_to(&mut self, region: u64, stores: &[u32]) {
        self.order(region, place(stores)).unwrap();
        self.run(500);
        assert_eq!(
            RegionOrder::Place(self.leader(region).1.descriptor.voter_stores()),
            place(stores)
        );
    }

    pub(crate) fn put(&mut self, region: u64, key: &str, value: &str) {
        let (handle, status) = self.leader(region);
        let (done, answer) = mpsc::channel();
        handle.write(route(&status), &put_command(key, value), move |it| done.send(it).unwrap());
        self.until(|_| answer.try_recv().ok()).unwrap();
    }

    pub(crate) fn get(&mut self, region: u64, key: &str) -> Option<Bytes> {
        let (handle, status) = self.leader(region);
        let (done, answer) = mpsc::channel();
        handle.read(route(&status), move |view| done.send(view).unwrap());
        let view = self.until(|_| answer.try_recv().ok()).unwrap();
        view.view.get(Table("left"), key.as_bytes()).unwrap()
    }
}
