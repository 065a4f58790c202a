//! Four stores with their agents. Time moves in steps of a millisecond, and a seed decides the
//! rest.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::Path,
    pin::{Pin, pin},
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    FutureExt, Stream,
    future::{Either, LocalBoxFuture, select},
    stream::FuturesUnordered,
};
use parking_lot::Mutex;
use quorate_engine::{Error, Staged, Table};
use quorate_lsm::LsmConfig;
use quorate_sim_kit::EventQueue;
use quorate_storage::wal::WalConfig;
use quorate_tikv_pd::{PdAgent, PdClock, PdConfig, StoreInfo};
use quorate_tikv_region::{RegionDescriptor, RegionId, StoreId};
use quorate_tikv_store::{
    Executor, JobKind, LinkEvent, MachineReply, PacketLane, RegionMachine, RegionOrder,
    RegionStore, StoreConfig, StoreEnv, StoreIdentity, StoreJob, StoreNetwork,
};
use quorate_tikv_txn::Injection;
use quorate_vfs::{CrashStyle, MemoryVfs};
use tokio::sync::oneshot;

use crate::{InlineScans, TikvConfig, TikvMachine, TikvStore, bootstrap_regions};

/// The first three found the cluster.
pub(super) const STORES: [StoreId; 4] = [StoreId(1), StoreId(2), StoreId(3), StoreId(4)];
const EPOCH_MS: u64 = 1_800_000_000_000;
/// A test that takes more virtual time hangs.
const DEADLINE_MS: u64 = 300_000;

type Tasks = FuturesUnordered<LocalBoxFuture<'static, ()>>;

#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) seed: u64,
    pub(super) bugs: Injection,
    pub(super) gc_life_time_ms: u64,
    /// Whether placement's scheduler splits, merges and moves regions automatically.
    pub(super) schedules: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self { seed: 0, bugs: Injection::default(), gc_life_time_ms: 600_000, schedules: false }
    }
}

/// The faults injected into the cluster. Tests change it as they go.
#[derive(Default)]
pub(super) struct Faults {
    /// Packets from the first store to the second are lost.
    pub(super) cuts: BTreeSet<(StoreId, StoreId)>,
    pub(super) paused: BTreeSet<StoreId>,
    /// These stores write nothing to their logs.
    pub(super) stalled: BTreeSet<StoreId>,
    /// These stores' [`TikvStore`]s get no ticks.
    pub(super) unticked: BTreeSet<StoreId>,
    /// One in this many packets and requests is lost, one is late and one packet is repeated.
    pub(super) odds: u64,
}

pub(super) struct Cluster {
    pub(super) settings: Settings,
    pub(super) faults: RefCell<Faults>,
    rng: RefCell<fastrand::Rng>,
    now_ms: Arc<AtomicU64>,
    /// Orders the events of one millisecond.
    serial: Cell<u64>,
    hosts: RefCell<BTreeMap<StoreId, Host>>,
    events: RefCell<EventQueue<u64, Event>>,
}

enum Event {
    Packet(StoreId, StoreId, Bytes),
    Timer(oneshot::Sender<()>),
}

struct Host {
    vfs: MemoryVfs,
    clock: Arc<Clock>,
    process: Option<Process>,
}

struct Process {
    store: RegionStore,
    tikv: Arc<TikvStore>,
    ports: Arc<Ports>,
    calls: Tasks,
    started_ms: u64,
}

#[derive(Debug)]
struct Clock {
    now_ms: Arc<AtomicU64>,
    skew_ms: AtomicI64,
}

impl PdClock for Clock {
    fn elapsed(&self) -> Duration {
        Duration::from_millis(self.now_ms.load(Relaxed))
    }

    fn unix_millis(&self) -> u64 {
        (EPOCH_MS + self.now_ms.load(Relaxed)).saturating_add_signed(self.skew_ms.load(Relaxed))
    }
}

#[derive(Default)]
struct Ports {
    packets: Mutex<Vec<(StoreId, Bytes)>>,
    jobs: Mutex<Vec<(JobKind, StoreJob)>>,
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
}

impl Executor for Ports {
    fn spawn(&self, kind: JobKind, job: StoreJob) {
        self.jobs.lock().push((kind, job));
    }
}

#[derive(Debug)]
struct MutantMachine(Injection);

impl RegionMachine for MutantMachine {
    fn tables(&self, region: RegionId) -> &'static [Table] {
        TikvMachine.tables(region)
    }

    fn apply(
        &self,
        region: &RegionDescriptor,
        command: &Bytes,
        state: &mut Staged,
    ) -> Result<MachineReply, Error> {
        TikvMachine::apply_with(self.0, region, command, state)
    }

    fn prunes_history(&self, region: RegionId, command: &[u8]) -> bool {
        TikvMachine.prunes_history(region, command)
    }

    fn boundary(&self, table: Table, key: &[u8]) -> Vec<u8> {
        TikvMachine.boundary(table, key)
    }
}

/// Runs `test` on a new cluster, until it returns.
pub(super) fn run<T>(settings: Settings, test: impl AsyncFnOnce(Rc<Cluster>) -> T) -> T {
    let now_ms = Arc::new(AtomicU64::new(0));
    let host = |id| {
        let clock = Arc::new(Clock { now_ms: Arc::clone(&now_ms), skew_ms: 0.into() });
        (id, Host { vfs: MemoryVfs::with_seed(settings.seed), clock, process: None })
    };
    let cluster = Rc::new(Cluster {
        settings,
        faults: RefCell::default(),
        rng: fastrand::Rng::with_seed(settings.seed).into(),
        serial: Cell::new(0),
        hosts: RefCell::new(STORES.map(host).into()),
        events: RefCell::default(),
        now_ms,
    });
    for store in STORES {
        cluster.start(store);
    }
    let mut test = pin!(test(Rc::clone(&cluster)));
    loop {
        assert!(cluster.now_ms() < DEADLINE_MS, "seed {}: the test hangs", settings.seed);
        cluster.step();
        if let Some(result) = test.as_mut().now_or_never() {
            for store in STORES {
                cluster.crash(store, None);
            }
            return result;
        }
    }
}

fn poll_all(tasks: &mut Tasks) {
    let mut context = Context::from_waker(Waker::noop());
    while Pin::new(&mut *tasks).poll_next(&mut context) == Poll::Ready(Some(())) {}
}

impl Cluster {
    pub(super) fn now_ms(&self) -> u64 {
        self.now_ms.load(Relaxed)
    }

    /// A number above all earlier ones.
    pub(super) fn serial(&self) -> u64 {
        self.serial.replace(self.serial.get() + 1)
    }

    pub(super) fn below(&self, bound: u64) -> u64 {
        self.rng.borrow_mut().u64(..bound)
    }

    /// Never true for 0.
    pub(super) fn one_in(&self, odds: u64) -> bool {
        odds > 0 && self.below(odds) == 0
    }

    pub(super) fn pick<T: Clone>(&self, items: &[T]) -> T {
        items[self.rng.borrow_mut().usize(..items.len())].clone()
    }

    pub(super) fn wait(&self, ms: u64) -> impl Future<Output = ()> + Unpin + use<> {
        let (sender, due) = oneshot::channel();
        self.schedule(ms, Event::Timer(sender));
        due.map(drop)
    }

    /// The result of `work`, unless it takes too long and is dropped.
    pub(super) async fn within<T>(&self, ms: u64, work: impl Future<Output = T>) -> Option<T> {
        match select(Box::pin(work), self.wait(ms)).await {
            Either::Left((result, _)) => Some(result),
            Either::Right(_) => None,
        }
    }

    /// Runs `work` in a store's process. `None`: no answer came; it may run all the same.
    pub(super) async fn call<T: 'static>(
        &self,
        store: StoreId,
        work: impl AsyncFnOnce(Arc<TikvStore>) -> T + 'static,
    ) -> Option<T> {
        let odds = self.faults.borrow().odds;
        let (sender, answer) = oneshot::channel();
        let is_late = self.one_in(odds);
        let arrival = is_late.then(|| self.wait(self.below(200)));
        if let Some(process) = &self.hosts.borrow()[&store].process {
            let tikv = Arc::clone(&process.tikv);
            process.calls.push(Box::pin(async move {
                if let Some(arrival) = arrival {
                    arrival.await;
                }
                drop(sender.send(work(tikv).await));
            }));
        }
        let is_lost = self.one_in(odds) || (is_late && self.one_in(2));
        let patience_ms = if is_lost { 5 } else { 1_500 };
        self.within(patience_ms, answer).await?.ok().filter(|_| !is_lost)
    }

    /// Gives an order to a store, and returns whether it was carried out.
    pub(super) async fn order(
        &self,
        store: StoreId,
        region: &RegionDescriptor,
        order: RegionOrder,
    ) -> bool {
        let id = region.id;
        let epoch = region.epoch;
        let give = async move |tikv: Arc<TikvStore>| {
            let (sender, done) = oneshot::channel();
            tikv.handle.order(id, epoch, order, move |result| _ = sender.send(result.is_ok()));
            done.await == Ok(true)
        };
        self.call(store, give).await == Some(true)
    }

    /// The service of a store that runs.
    pub(super) fn tikv(&self, store: StoreId) -> Option<Arc<TikvStore>> {
        Some(Arc::clone(&self.hosts.borrow()[&store].process.as_ref()?.tikv))
    }

    pub(super) fn set_skew(&self, store: StoreId, skew_ms: i64) {
        self.hosts.borrow()[&store].clock.skew_ms.store(skew_ms, Relaxed);
    }

    /// Notifies `store` of an event of its connection to `other`.
    pub(super) fn link(&self, store: StoreId, other: StoreId, event: LinkEvent) {
        if let Some(tikv) = self.tikv(store).filter(|_| store != other) {
            tikv.handle.link(other, event);
            tikv.agent.link(other, event);
        }
    }

    pub(super) fn announce_gone(&self, gone: StoreId) {
        for store in STORES {
            self.link(store, gone, LinkEvent::Gone);
        }
    }

    /// Ends a store's process. With a style, the disk loses its power.
    pub(super) fn crash(&self, store: StoreId, style: Option<CrashStyle>) {
        let mut hosts = self.hosts.borrow_mut();
        let host = hosts.get_mut(&store).unwrap();
        let Some(process) = host.process.take() else { return };
        if let Some(style) = style {
            host.vfs.crash(style, self.below(u64::MAX));
            let next = MemoryVfs::with_seed(self.below(u64::MAX));
            for (path, _) in host.vfs.files() {
                next.put(&path, &host.vfs.content(&path).unwrap_or_default());
            }
            host.vfs = next;
        }
        let Process { store, tikv, ports, calls, .. } = process;
        drop((calls, std::mem::take(&mut *ports.jobs.lock()), store));
        tikv.stop();
        assert_eq!(Arc::strong_count(&tikv), 1, "a stopped store is freed");
    }

    pub(super) fn start(&self, id: StoreId) {
        if self.tikv(id).is_some() {
            return;
        }
        let ms = Duration::from_millis;
        let settings = self.settings;
        let initial_regions = bootstrap_regions(&STORES[..3].iter().copied().collect());
        let info = StoreInfo {
            id,
            member_id: id.0.into(),
            name: id.to_string(),
            client_urls: vec![format!("http://store-{id}")],
            peer_urls: Vec::new(),
            labels: Vec::new(),
            version: String::new(),
        };
        let split_keys = if settings.schedules { 40 } else { 1 << 20 };
        let placement = PdConfig {
            incarnation: self.below(u64::MAX),
            split_keys,
            gc_life_time: ms(settings.gc_life_time_ms),
            schedules: settings.schedules,
            merge_delay: ms(1_000),
            requested_merge_delay: ms(1_000),
            replace_delay: ms(1_000),
            steady_delay: ms(500),
            ..PdConfig::new(1, info, initial_regions.len() as u64 + 1)
        };
        let config = StoreConfig {
            engine: LsmConfig { memtable_bytes: 32 << 10, ..LsmConfig::default() },
            wal: WalConfig { segment_bytes: 64 << 10, spare_segments_max: 1, on_sync: None },
            heartbeat_interval: ms(50),
            election_timeout: ms(250),
            hold_time: ms(300),
            split_keys,
            transfer_timeout: ms(800),
            merge_timeout: ms(400),
            move_timeout: ms(3_000),
            checksum_interval: None,
            ..StoreConfig::default()
        };
        let mut hosts = self.hosts.borrow_mut();
        let host = hosts.get_mut(&id).unwrap();
        let agent = PdAgent::new(placement, host.clock.clone());
        let ports = Arc::<Ports>::default();
        let env = StoreEnv {
            vfs: Arc::new(host.vfs.clone()),
            machine: Arc::new(MutantMachine(settings.bugs)),
            network: ports.clone(),
            executor: ports.clone(),
            observer: agent.clone(),
        };
        let identity = StoreIdentity { cluster: 1, store: id };
        let seed = self.below(u64::MAX);
        let store =
            RegionStore::open(Path::new("/store"), identity, &initial_regions, config, env, seed)
                .unwrap();
        agent.attach(store.handle());
        agent.set_stores(STORES.into());
        let scans = Arc::new(InlineScans);
        let bugs = settings.bugs;
        let config = TikvConfig { scans, cleanup_interval: ms(500), bugs };
        let tikv = TikvStore::new(store.handle(), agent, config);
        host.process =
            Some(Process { store, tikv, ports, calls: Tasks::new(), started_ms: self.now_ms() });
        drop(hosts);
        for other in STORES {
            self.link(other, id, LinkEvent::Down);
            self.link(other, id, LinkEvent::Up);
        }
    }

    fn schedule(&self, delay_ms: u64, event: Event) {
        self.events.borrow_mut().push_numbered(self.now_ms() + delay_ms, self.serial(), event);
    }

    fn next_event(&self) -> Option<Event> {
        self.events.borrow_mut().pop_due(self.now_ms())
    }

    fn step(&self) {
        let now_ms = self.now_ms.fetch_add(1, Relaxed) + 1;
        let faults = self.faults.borrow();
        while let Some(event) = self.next_event() {
            match event {
                Event::Timer(sender) => _ = sender.send(()),
                Event::Packet(from, to, packet) => {
                    if let Some(tikv) = self.tikv(to).filter(|_| !faults.cuts.contains(&(from, to)))
                    {
                        tikv.handle.receive(from, packet);
                    }
                }
            }
        }
        for (id, host) in &mut *self.hosts.borrow_mut() {
            let Some(process) = host.process.as_mut().filter(|_| !faults.paused.contains(id))
            else {
                continue;
            };
            let Process { store, tikv, ports, calls, started_ms } = process;
            if (now_ms + u64::from(id.0)).is_multiple_of(25) {
                tikv.agent.tick();
                if !faults.unticked.contains(id) {
                    tikv.tick();
                }
            }
            let may_run = |kind| kind != JobKind::Log || !faults.stalled.contains(id);
            let jobs: Vec<_> = ports.jobs.lock().extract_if(.., |job| may_run(job.0)).collect();
            for (_, job) in jobs {
                job();
            }
            poll_all(calls);
            let elapsed = Duration::from_millis(now_ms - *started_ms);
            if store.has_input() || store.next_deadline() <= elapsed {
                let result = store.round(elapsed);
                assert!(result.is_ok(), "seed {}: store {id}: {result:?}", self.settings.seed);
            }
            for (to, packet) in std::mem::take(&mut *ports.packets.lock()) {
                if self.one_in(faults.odds) {
                    self.schedule(self.below(300), Event::Packet(*id, to, packet.clone()));
                }
                if !self.one_in(faults.odds) {
                    let delay_ms = if self.one_in(faults.odds) { self.below(50) } else { 1 };
                    self.schedule(delay_ms, Event::Packet(*id, to, packet));
                }
            }
        }
    }
}
