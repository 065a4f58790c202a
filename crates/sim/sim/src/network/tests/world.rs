//! Clusters of one member, and a joined store, on one thread and one simulated clock.

use std::{
    collections::BTreeMap,
    io,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

use futures_util::FutureExt;
use parking_lot::Mutex;
use quorate_etcd_api::Front;
use quorate_etcd_server::{ServerConfig, Started, TICK, identity};
use quorate_host::{Job, Jobs, NeverYield, Peers, nanoseconds};
use quorate_net::{Lane, StorePacket};
use quorate_node::PeerMessage;
use quorate_raft::NodeId;
use quorate_vfs::MemoryVfs;

use crate::network::{MemoryNetwork, extensions};
use quorate_assembly::{Member, Ports, Process, Runtime, SteppedTasks, StorePeers};

pub(super) const WALL_ZERO_MS: u64 = 1_800_000_000_000;
const STEP_NS: u64 = 10_000_000;
const STEPS_MAX: usize = 6000;

/// The ports of a member without peers.
#[derive(Debug)]
struct Alone(Runtime);

impl Peers for Alone {
    fn send(&self, _: NodeId, _: PeerMessage) -> bool {
        false
    }
}

impl Jobs for Alone {
    fn run(&self, name: &'static str, job: Job) -> io::Result<()> {
        self.0.spawn_blocking(name, job).map(drop)
    }
}

/// The packets between stores that are in flight, with their receivers.
#[derive(Debug, Default)]
pub(super) struct Wire(pub(super) Mutex<Vec<(NodeId, StorePacket)>>);

impl StorePeers for Wire {
    fn send_packet(&self, to: NodeId, _: Lane, packet: StorePacket) -> bool {
        self.0.lock().push((to, packet));
        true
    }

    fn meet_stores(&self, _: &BTreeMap<NodeId, String>) {}

    fn meet_members(&self, _: &BTreeMap<NodeId, String>) {}
}

/// The settings that ship, with small log segments.
pub(super) fn config(name: &str) -> ServerConfig {
    ServerConfig {
        name: name.into(),
        data_dir: "data".into(),
        advertise_client_urls: vec![format!("http://{name}:2379")],
        initial_cluster: [(name.into(), vec![format!("http://{name}:2380")])].into(),
        new_cluster_level: quorate_etcd_kv::COMMAND_VERSION,
        wal_segment_bytes: Some(1 << 20),
        ..ServerConfig::default()
    }
}

#[derive(Default)]
pub(super) struct World {
    clock: Arc<AtomicU64>,
    pub(super) network: MemoryNetwork,
    pub(super) wire: Arc<Wire>,
    tasks: SteppedTasks,
    loops: Vec<Started>,
}

impl World {
    pub(super) fn process(&self, config: &ServerConfig, disk: &MemoryVfs) -> Process {
        let seed = self.clock.load(SeqCst);
        let runtime = self.tasks.runtime(Arc::clone(&self.clock), WALL_ZERO_MS, seed);
        let ports = Ports {
            runtime,
            data_vfs: Arc::new(disk.clone()),
            volumes: Arc::new(disk.clone()),
            dialers: self.network.dialers(),
            stores: Arc::clone(&self.wire) as _,
            on_failure: Arc::new(|error| panic!("{error:#}")),
        };
        Process::start(config, Arc::default(), ports, extensions()).unwrap()
    }

    /// Starts a member, and waits until it serves.
    pub(super) fn start(
        &mut self,
        config: &ServerConfig,
        disk: &MemoryVfs,
    ) -> anyhow::Result<(Member, Arc<Front>)> {
        let process = self.process(config, disk);
        let alone = Arc::new(Alone(process.ports.runtime.clone()));
        let turns = Arc::new(NeverYield);
        let (started, ()) =
            process.open_member(identity(config)?, alone.clone(), alone, turns, |_| Ok(()))?;
        let metrics = Arc::clone(&process.metrics);
        let rebuild = Arc::new(|| Err("it is alone".to_owned()));
        let mut member = Member::start(process, &started.handle, rebuild)?;
        member.open()?;
        let front = Arc::new(Front::new(started.handle.clone(), member.settings(), metrics));
        self.network.attach(&member, &front)?;
        self.loops.push(started);
        self.until(|| member.handle.serves());
        Ok((member, front))
    }

    fn step(&mut self) {
        let now = self.clock.fetch_add(STEP_NS, SeqCst);
        for started in &mut self.loops {
            started.log.round();
            started.raft.round().unwrap();
            started.apply.round().unwrap();
            if now.is_multiple_of(nanoseconds(TICK)) {
                started.tasks.tick();
            }
        }
        self.tasks.step();
        while self.tasks.is_ready() {
            self.tasks.step();
        }
    }

    #[track_caller]
    pub(super) fn until(&mut self, mut condition: impl FnMut() -> bool) {
        for _ in 0..STEPS_MAX {
            if condition() {
                return;
            }
            self.step();
        }
        panic!("not so after a simulated minute");
    }

    #[track_caller]
    pub(super) fn run<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        let mut output = None;
        self.until(|| {
            output = work.as_mut().now_or_never();
            output.is_some()
        });
        output.unwrap()
    }
}

/// A waiter that remains may keep its member in memory.
impl Drop for World {
    fn drop(&mut self) {
        self.loops.iter().for_each(|started| started.handle.answer_all());
    }
}
