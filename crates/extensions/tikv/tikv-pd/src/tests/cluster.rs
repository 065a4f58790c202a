//! A cluster of stores and agents on one thread.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_engine::{Staged, Table};
use quorate_tikv_placement::Operator;
use quorate_tikv_region::{PLACEMENT_REGION, RegionDescriptor, RegionId, StoreId};
use quorate_tikv_store::{
    Executor, JobKind, LinkEvent, MachineReply, PacketLane, RegionMachine, RegionRoute,
    RegionStore, StoreConfig, StoreEnv, StoreIdentity, StoreJob, StoreNetwork,
};
use quorate_tikv_txn::memcomparable;
use quorate_vfs::MemoryVfs;

use crate::{
    PdAgent, PdClock, PdConfig, StoreInfo,
    agent::{Core, Lookup, Route},
};

pub(super) const CLUSTER_ID: u64 = 77;
const STEP_MS: u64 = 5;
const DATA: Table = Table("raw1_default");
/// Begins a command that is a table's number, a key and a value.
pub(super) const ANY_ROW: &[u8] = b"\xFErow";

pub(super) fn boundary(key: &str) -> Bytes {
    memcomparable::encode(key.as_bytes()).into()
}

/// Placement, and regions in which a command is a key that gets a value of 1 KiB.
#[derive(Debug)]
struct Machine;

impl RegionMachine for Machine {
    fn tables(&self, region: RegionId) -> &'static [Table] {
        if region == PLACEMENT_REGION {
            quorate_tikv_placement::TABLES
        } else {
            quorate_tikv_txn::TABLES
        }
    }

    fn apply(
        &self,
        region: &RegionDescriptor,
        command: &Bytes,
        state: &mut Staged,
    ) -> Result<MachineReply, quorate_engine::Error> {
        if !region.has_range() {
            return Ok(Box::new(quorate_tikv_placement::apply(command, state)?));
        }
        if let Some(row) = command.strip_prefix(ANY_ROW) {
            let (table, key, value): (usize, &[u8], &[u8]) =
                quorate_tikv_region::codec::decode(row).unwrap();
            state.put(quorate_tikv_txn::TABLES[table], key, value);
        } else {
            state.put(DATA, command, [7; 1_024]);
        }
        Ok(Box::new(()))
    }

    fn boundary(&self, _: Table, key: &[u8]) -> Vec<u8> {
        key.to_vec()
    }
}

/// One run of a store: its clock, and its sent packets and spawned tasks.
pub(super) struct Ports {
    time_ms: Arc<AtomicU64>,
    pub(super) skew_ms: AtomicI64,
    packets: Mutex<Vec<(StoreId, Bytes)>>,
    jobs: Mutex<Vec<StoreJob>>,
}

impl std::fmt::Debug for Ports {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Ports")
    }
}

impl PdClock for Ports {
    fn elapsed(&self) -> Duration {
        Duration::from_millis(self.time_ms.load(Relaxed))
    }

    fn unix_millis(&self) -> u64 {
        (1_700_000_000_000 + self.time_ms.load(Relaxed))
            .strict_add_signed(self.skew_ms.load(Relaxed))
    }
}

impl StoreNetwork for Ports {
    fn send(&self, to: StoreId, _: PacketLane, packet: Bytes) -> bool {
        self.packets.lock().push((to, packet));
        true
    }
}

impl Executor for Ports {
    fn spawn(&self, _: JobKind, job: StoreJob) {
        self.jobs.lock().push(job);
    }
}

pub(super) struct Process {
    pub(super) store: RegionStore,
    pub(super) agent: Arc<PdAgent>,
    pub(super) ports: Arc<Ports>,
    opened_at: Duration,
}

pub(super) struct Cluster {
    pub(super) running: BTreeMap<u32, Process>,
    /// Stores whose packets are lost, in both directions, without any notice.
    pub(super) cut_off: BTreeSet<u32>,
    /// The share of packets that are lost or delayed, in percent.
    pub(super) loss: u8,
    /// The time for which every packet is under way.
    pub(super) latency: Duration,
    /// The bytes of all packets so far.
    pub(super) traffic: usize,
    /// The packets that are under way, with the times of their arrivals.
    under_way: Vec<(Duration, (u32, StoreId, Bytes))>,
    delayed: Vec<(u32, StoreId, Bytes)>,
    disks: BTreeMap<u32, Arc<MemoryVfs>>,
    initial_regions: Vec<RegionDescriptor>,
    configure: fn(&mut PdConfig),
    feature_level: u8,
    time_ms: Arc<AtomicU64>,
    random: fastrand::Rng,
}

impl Cluster {
    /// Stores 1 to `count` with regions 2 and 3, which meet at `m`. The scheduler is off.
    pub(super) fn new(count: u32, seed: u64) -> Self {
        Self::with(count, seed, |config| config.schedules = false)
    }

    pub(super) fn with(count: u32, seed: u64, configure: fn(&mut PdConfig)) -> Self {
        Self::at_level(u8::MAX, count, seed, configure)
    }

    pub(super) fn at_level(level: u8, count: u32, seed: u64, configure: fn(&mut PdConfig)) -> Self {
        let initial_stores = (1..=count).map(StoreId).collect();
        let mut cluster = Self {
            running: BTreeMap::new(),
            cut_off: BTreeSet::new(),
            loss: 0,
            latency: Duration::ZERO,
            traffic: 0,
            under_way: Vec::new(),
            delayed: Vec::new(),
            disks: BTreeMap::new(),
            initial_regions: RegionDescriptor::bootstrap(&initial_stores, &[boundary("m")]),
            configure,
            feature_level: level,
            time_ms: Arc::default(),
            random: fastrand::Rng::with_seed(seed),
        };
        (1..=count).for_each(|id| cluster.start(id));
        cluster.until("a leader", |it| it.running.values().all(|it| it.agent.leader().is_some()));
        cluster
    }

    pub(super) fn now(&self) -> Duration {
        Duration::from_millis(self.time_ms.load(Relaxed))
    }

    /// Starts a store. A new one joins the cluster.
    pub(super) fn start(&mut self, id: u32) {
        self.start_skewed(id, 0);
    }

    pub(super) fn start_skewed(&mut self, id: u32, skew_ms: i64) {
        let ports = Arc::new(Ports {
            time_ms: Arc::clone(&self.time_ms),
            skew_ms: AtomicI64::new(skew_ms),
            packets: Mutex::default(),
            jobs: Mutex::default(),
        });
        let info = StoreInfo {
            id: StoreId(id),
            member_id: 100 + u64::from(id),
            name: format!("m{id}"),
            client_urls: vec![format!("http://127.0.0.{id}:2379")],
            peer_urls: Vec::new(),
            labels: Vec::new(),
            version: "0.1.0".into(),
        };
        let seed = self.random.u64(..);
        let mut config = PdConfig { incarnation: seed, ..PdConfig::new(CLUSTER_ID, info, 4) };
        (self.configure)(&mut config);
        let mut store_config =
            StoreConfig { split_bytes: config.split_bytes, ..Default::default() };
        store_config.wal.segment_bytes = 256 << 10;
        let agent = PdAgent::new(config, ports.clone());
        let env = StoreEnv {
            vfs: self.disks.entry(id).or_default().clone(),
            machine: Arc::new(Machine),
            network: ports.clone(),
            executor: ports.clone(),
            observer: agent.clone(),
        };
        let identity = StoreIdentity { cluster: CLUSTER_ID, store: StoreId(id) };
        let dir = Path::new("/store");
        let store =
            RegionStore::open(dir, identity, &self.initial_regions, store_config, env, seed)
                .unwrap();
        store.handle().set_feature_level(self.feature_level);
        agent.attach(store.handle());
        self.tell(id, LinkEvent::Up);
        self.running.insert(id, Process { store, agent, ports, opened_at: self.now() });
        self.publish_stores();
    }

    pub(super) fn kill(&mut self, id: u32) {
        self.running.remove(&id).unwrap().ports.jobs.lock().clear();
        self.tell(id, LinkEvent::Gone);
    }

    /// Takes a store that is not running out of the cluster.
    pub(super) fn remove(&mut self, id: u32) {
        self.disks.remove(&id);
        self.publish_stores();
    }

    fn publish_stores(&self) {
        for process in self.running.values() {
            process.agent.set_stores(self.disks.keys().copied().map(StoreId).collect());
        }
    }

    fn tell(&self, id: u32, event: LinkEvent) {
        for process in self.running.values() {
            process.store.handle().link(StoreId(id), event);
            process.agent.link(StoreId(id), event);
        }
    }

    pub(super) fn core(&self, id: u32) -> Arc<Core> {
        Arc::clone(&self.running[&id].agent.core)
    }

    pub(super) fn step(&mut self) {
        let is_tick = self.time_ms.fetch_add(STEP_MS, Relaxed).is_multiple_of(25);
        let now = self.now();
        for (id, Process { store, agent, ports, opened_at }) in &mut self.running {
            if is_tick {
                agent.tick();
            }
            let elapsed = now.saturating_sub(*opened_at);
            if store.has_input() || store.next_deadline() <= elapsed {
                store.round(elapsed).unwrap();
            }
            let jobs = std::mem::take(&mut *ports.jobs.lock());
            for job in jobs {
                job();
            }
            let sent = |(to, packet)| (now + self.latency, (*id, to, packet));
            self.under_way.extend(ports.packets.lock().drain(..).map(sent));
        }
        let arrived = self.under_way.extract_if(.., |(arrival, _)| *arrival <= now);
        let mut packets: Vec<_> = arrived.map(|(_, packet)| packet).collect();
        packets.extend(self.delayed.extract_if(.., |_| self.random.u8(..100) == 0));
        for (from, to, packet) in packets {
            self.traffic += packet.len();
            if self.random.u8(..100) < self.loss {
                self.delayed.extend(self.random.bool().then_some((from, to, packet)));
            } else if !self.cut_off.contains(&from)
                && !self.cut_off.contains(&to.0)
                && let Some(process) = self.running.get(&to.0)
            {
                process.store.handle().receive(StoreId(from), packet);
            }
        }
    }

    pub(super) fn pass(&mut self, seconds: u64) {
        (0..seconds * 1_000 / STEP_MS).for_each(|_| self.step());
    }

    /// Lets a long time pass. Except in a campaign, the stores run for only the first 65 and the
    /// last 10 seconds, and the clocks leap over the rest.
    pub(super) fn pass_with_leap(&mut self, seconds: u64) {
        let leap = quorate_test_support::cases(seconds.saturating_sub(75), 0);
        let first = seconds.min(65);
        self.pass(first);
        self.time_ms.fetch_add(leap * 1_000, Relaxed);
        self.pass(seconds - first - leap);
    }

    #[track_caller]
    pub(super) fn until(&mut self, what: &str, mut holds: impl FnMut(&Self) -> bool) {
        let deadline = self.now() + Duration::from_mins(1);
        while !holds(self) {
            assert!(self.now() < deadline, "a minute has not brought {what}");
            self.step();
        }
    }

    /// Steps until `future` is done.
    #[track_caller]
    pub(super) fn run<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        let mut output = None;
        self.until("an answer", |_| {
            output = poll(future.as_mut());
            output.is_some()
        });
        output.unwrap()
    }

    #[track_caller]
    pub(super) fn timestamp(&mut self, id: u32) -> u64 {
        self.run(self.core(id).timestamps(1)).unwrap()
    }

    #[track_caller]
    pub(super) fn lead(&mut self, region: RegionId, id: u32) {
        self.run(self.core(id).operate(Operator::Lead(region, StoreId(id)))).unwrap();
    }

    /// Whether a linearizable read finds the key.
    #[track_caller]
    pub(super) fn has_key(&mut self, key: &str) -> bool {
        let key = boundary(key);
        let mut found = None;
        let end = self.now() + Duration::from_secs(10);
        while found.is_none() && self.now() < end {
            let agent = Arc::clone(&self.running[&3].agent);
            let Some((region, store)) = self.run(agent.locate(&key)) else { continue };
            let route =
                RegionRoute { region: region.id, version: region.epoch.version, term: None };
            let (sender, view) = futures_channel::oneshot::channel();
            self.running[&store.0].store.handle().read(route, |view| drop(sender.send(view)));
            found =
                self.run(view).unwrap().ok().map(|it| it.view.get(DATA, &key).unwrap().is_some());
        }
        found.unwrap()
    }

    /// All regions as a store shows them at this moment; `None` if there is a hole.
    pub(super) fn table(&self, id: u32) -> Option<Vec<Route>> {
        let core = self.core(id);
        poll(pin!(core.regions(Lookup::Ranges(&[(b"", b"")], usize::MAX))))?.ok()
    }
}

pub(super) fn poll<T>(future: std::pin::Pin<&mut impl Future<Output = T>>) -> Option<T> {
    match future.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}
