//! Times routing and timestamps after the death of placement's leader: `failover [REGIONS]`.
//!
//! Three stores run on their own threads in this process, with their files in memory and their
//! packets passed by calls. The store that leads placement is stopped. The others are notified at
//! once, as by a closed connection when a process dies.

#![allow(clippy::print_stdout, reason = "the figures are its output")]

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error,
    path::Path,
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::RwLock;
use quorate_engine::{Staged, Table};
use quorate_tikv_pd::{PdAgent, PdConfig, StoreInfo, SystemPdClock};
use quorate_tikv_region::{PLACEMENT_REGION, RegionDescriptor, RegionId, StoreId};
use quorate_tikv_store::{
    LinkEvent, MachineReply, PacketLane, RegionMachine, RegionStore, StoreConfig, StoreEnv,
    StoreHandle, StoreIdentity, StoreNetwork, StoreThreads, ThreadExecutor,
};
use quorate_tikv_txn::memcomparable;
use quorate_vfs::MemoryVfs;

type Outcome<T> = Result<T, Box<dyn Error>>;
type Stores = Arc<RwLock<BTreeMap<StoreId, (StoreHandle, Arc<PdAgent>)>>>;

const TICK: Duration = Duration::from_millis(25);
const PATIENCE: Duration = Duration::from_mins(5);
/// The number of regions that one request creates.
const SPLIT_BATCH: usize = 1_000;
/// The number of regions that are looked up in sequence after the store dies.
const LOOKUPS: u32 = 10;

/// Placement, and regions without data.
#[derive(Debug)]
struct Machine;

impl RegionMachine for Machine {
    fn tables(&self, region: RegionId) -> &'static [Table] {
        if region == PLACEMENT_REGION { quorate_tikv_placement::TABLES } else { &[Table("data")] }
    }

    fn apply(
        &self,
        _: &RegionDescriptor,
        command: &Bytes,
        state: &mut Staged,
    ) -> Result<MachineReply, quorate_engine::Error> {
        Ok(Box::new(quorate_tikv_placement::apply(command, state)?))
    }

    fn boundary(&self, _: Table, key: &[u8]) -> Vec<u8> {
        key.to_vec()
    }
}

#[derive(Debug)]
struct Wire(StoreId, Stores);

impl StoreNetwork for Wire {
    fn send(&self, to: StoreId, _: PacketLane, packet: Bytes) -> bool {
        let stores = self.1.read();
        let receiver = stores.get(&to).filter(|_| stores.contains_key(&self.0)).cloned();
        drop(stores);
        receiver.map(|(store, _)| store.receive(self.0, packet)).is_some()
    }
}

fn main() -> Outcome<()> {
    let count: u32 = std::env::args().nth(1).map_or(Ok(100_000), |text| text.parse())?;
    let stores = Stores::default();
    let ids = BTreeSet::from([1, 2, 3].map(StoreId));
    let started = ids.iter().map(|id| Ok((*id, start(*id, &ids, &stores)?)));
    let mut threads: BTreeMap<_, _> = started.collect::<Outcome<_>>()?;
    let agents: Vec<_> = stores.read().values().map(|(_, agent)| Arc::clone(agent)).collect();
    let ticked = Arc::clone(&stores);
    thread::spawn(move || {
        loop {
            let agents: Vec<_> = ticked.read().values().map(|(_, it)| Arc::clone(it)).collect();
            agents.iter().for_each(PdAgent::tick);
            thread::sleep(TICK);
        }
    });
    let first = agents.first().ok_or("no store")?;
    let began = Instant::now();
    let keys: Vec<Bytes> = (1..count).map(key).collect();
    for batch in keys.chunks(SPLIT_BATCH) {
        let is_start = |key: &Bytes| wait(first.locate(key)).is_some_and(|(it, _)| it.start == key);
        until("a split", || {
            wait(first.split(RegionId(2), batch.to_vec())).is_ok()
                || batch.last().is_some_and(is_start)
        })?;
    }
    let led = || agents.iter().map(|agent| agent.led_regions().len()).collect::<Vec<_>>();
    until("a leader for every region", || {
        thread::sleep(Duration::from_secs(1));
        led().iter().sum::<usize>() >= count as usize
    })?;
    println!("{count} regions after {:.1?}; the stores lead {:?}", began.elapsed(), led());
    // The regions go idle.
    thread::sleep(Duration::from_secs(10));
    let dead = first.leader().ok_or("placement has no leader")?;
    let before = wait(first.timestamp())?;
    stores.write().remove(&dead);
    let died = Instant::now();
    let stopped = threads.remove(&dead);
    thread::spawn(move || drop(stopped));
    let survivors: Vec<_> = stores.read().values().cloned().collect();
    for (store, agent) in &survivors {
        store.link(dead, LinkEvent::Gone);
        agent.link(dead, LinkEvent::Gone);
    }
    let (_, asked) = survivors.first().ok_or("no store")?;
    until("a timestamp", || wait(asked.timestamp()).is_ok_and(|after| after > before))?;
    println!("store {dead} died; a timestamp after {:.1?}", died.elapsed());
    for at in 0..LOOKUPS {
        let key = key(count / LOOKUPS * at);
        until("a route", || wait(asked.locate(&key)).is_some_and(|(_, leader)| leader != dead))?;
        if at == 0 || at == LOOKUPS - 1 {
            println!("routes with a live leader: {} after {:.1?}", at + 1, died.elapsed());
        }
    }
    // Closing the stores would only take time.
    std::mem::forget(threads);
    Ok(())
}

fn key(at: u32) -> Bytes {
    memcomparable::encode(&at.to_be_bytes()).into()
}

fn start(id: StoreId, all: &BTreeSet<StoreId>, stores: &Stores) -> Outcome<StoreThreads> {
    let info = StoreInfo {
        id,
        member_id: id.0.into(),
        name: id.to_string(),
        client_urls: Vec::new(),
        peer_urls: Vec::new(),
        labels: Vec::new(),
        version: String::new(),
    };
    let config = PdConfig { schedules: false, ..PdConfig::new(1, info, 3) };
    let agent = PdAgent::new(config, Arc::new(SystemPdClock));
    let config = StoreConfig::default();
    let executor = Arc::new(ThreadExecutor::start(1)?);
    let env = StoreEnv {
        vfs: Arc::new(MemoryVfs::default()),
        machine: Arc::new(Machine),
        network: Arc::new(Wire(id, Arc::clone(stores))),
        executor: executor.clone(),
        observer: agent.clone(),
    };
    let identity = StoreIdentity { cluster: 1, store: id };
    let initial_regions = RegionDescriptor::bootstrap(all, &[]);
    let store = RegionStore::open(
        Path::new("/store"),
        identity,
        &initial_regions,
        config,
        env,
        id.0.into(),
    )?;
    agent.attach(store.handle());
    agent.set_stores(all.clone());
    stores.write().insert(id, (store.handle(), agent));
    Ok(StoreThreads::start(store, executor, move |error| println!("store {id} failed: {error}"))?)
}

/// Polls each millisecond, which is the precision of the figures.
fn wait<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return output;
        }
        thread::sleep(Duration::from_millis(1));
    }
}

fn until(what: &str, mut holds: impl FnMut() -> bool) -> Outcome<()> {
    let began = Instant::now();
    while !holds() {
        if began.elapsed() > PATIENCE {
            return Err(format!("not within {PATIENCE:?}: {what}").into());
        }
        thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}
