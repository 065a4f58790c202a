//! Servers for tests, on disks in memory and driven by hand: one member alone, or a few with a wire
//! between them.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    clippy::missing_panics_doc,
    reason = "only tests run it, and a panic is how they fail"
)]

mod internals;
mod meetings;
mod twins;

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    io,
    path::Path,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    task::{Context, Poll, Waker},
};

use parking_lot::Mutex;
use quorate_etcd_api::backend::{Backend, ServerError};
use quorate_etcd_kv::{Command, Reply};
use quorate_etcd_member::{ServerConfig, identity};
use quorate_etcd_proto::etcdserverpb::Member;
use quorate_host::{
    Clock, Env, Identity, Job, Jobs, NeverYield, Peers, RecoveredIdentity, Waiter,
    oneshot::{Slot, Wait},
};
use quorate_node::{PeerMessage, Scope};
use quorate_raft::NodeId;
use quorate_vfs::{CrashStyle, MemoryVfs, Vfs};

pub use self::internals::{Internals, UNCERTIFIED_LIMITS};
pub use self::meetings::Meetings;
use crate::handle::Handle;
use crate::members::join;
use crate::messages::{Answer, Call};
use crate::shared::{MachineInput, reply};
use crate::start;
use crate::start::Started;

/// How many rounds a busy apply side has in a millisecond.
const ROUNDS_MAX: usize = 8;
/// One millisecond, in nanoseconds.
pub const MS: u64 = 1_000_000;

/// No peers, and jobs that are done at once.
#[derive(Debug)]
struct Alone;

impl Peers for Alone {
    fn send(&self, _: NodeId, _: PeerMessage) -> bool {
        false
    }
}

impl Jobs for Alone {
    fn run(&self, _: &'static str, job: Job) -> io::Result<()> {
        job();
        Ok(())
    }
}

/// Jobs that run only on request.
#[derive(Default)]
pub struct Later(Mutex<Vec<Job>>);

impl std::fmt::Debug for Later {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Later").finish_non_exhaustive()
    }
}

impl Jobs for Later {
    fn run(&self, _: &'static str, job: Job) -> io::Result<()> {
        self.0.lock().push(job);
        Ok(())
    }
}

impl Later {
    /// Runs all queued jobs and returns their number.
    pub fn begin(&self) -> usize {
        let jobs = std::mem::take(&mut *self.0.lock());
        let count = jobs.len();
        for job in jobs {
            job();
        }
        count
    }
}

impl Started {
    /// Writes the pending records and runs one round of the Raft side.
    pub fn turn(&mut self) -> anyhow::Result<bool> {
        self.log.round();
        self.raft.round()
    }
}

/// Starts a member with these settings, but with small log segments.
pub fn started(vfs: &Arc<MemoryVfs>, now: &Arc<AtomicU64>, config: ServerConfig) -> Started {
    let config = ServerConfig { wal_segment_bytes: Some(1 << 20), ..config };
    try_start(Arc::clone(vfs) as _, now, config).unwrap()
}

/// The same, with jobs that run only on request.
pub fn started_with_jobs(vfs: &Arc<MemoryVfs>, now: &Arc<AtomicU64>, jobs: &Arc<Later>) -> Started {
    let config = ServerConfig { wal_segment_bytes: Some(1 << 20), ..ServerConfig::default() };
    let identity = identity(&config).unwrap();
    start_among(
        Arc::clone(vfs) as _,
        now,
        config,
        identity,
        Arc::new(Alone) as _,
        Arc::clone(jobs) as _,
    )
    .unwrap()
}

/// Starts a member with these settings, and returns the error of a bad disk.
pub fn try_start(
    vfs: Arc<dyn Vfs>,
    now: &Arc<AtomicU64>,
    config: ServerConfig,
) -> anyhow::Result<Started> {
    let identity = identity(&config)?;
    start_among(vfs, now, config, identity, Arc::new(Alone), Arc::new(Alone))
}

/// The same, with peers.
fn start_among(
    vfs: Arc<dyn Vfs>,
    now: &Arc<AtomicU64>,
    config: ServerConfig,
    identity: Identity,
    peers: Arc<dyn Peers>,
    jobs: Arc<dyn Jobs>,
) -> anyhow::Result<Started> {
    // A later start draws other numbers.
    let mut drawn = identity.me.0.wrapping_add(now.load(SeqCst) / MS);
    let env = Env {
        vfs,
        clock: Clock::Simulated(Arc::clone(now)),
        peers,
        jobs,
        turns: Arc::new(NeverYield),
        random: Box::new(move || {
            drawn = drawn.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(7);
            drawn
        }),
    };
    Ok(start(config, identity, env, Arc::default())?)
}

/// Drives all sides, a millisecond at a time, until the condition holds.
///
/// # Panics
/// It does not hold after ten seconds.
pub fn run_until(server: &mut Started, now: &Arc<AtomicU64>, is_so: impl Fn(&Started) -> bool) {
    for _ in 0..10_000 {
        if is_so(server) {
            return;
        }
        now.fetch_add(1_000_000, SeqCst);
        server.turn().unwrap();
        server.apply.round().unwrap();
    }
    panic!("not so after ten seconds");
}

/// For each member, the peers and addresses passed to its transport.
type Met = Mutex<BTreeMap<NodeId, BTreeMap<NodeId, String>>>;

/// The messages in flight: sender, receiver, message.
type Wire = Mutex<Vec<(NodeId, NodeId, PeerMessage)>>;

/// One member's end of the wire.
#[derive(Debug)]
struct WireEnd {
    me: NodeId,
    wire: Arc<Wire>,
    met: Arc<Met>,
}

impl Peers for WireEnd {
    fn send(&self, to: NodeId, message: PeerMessage) -> bool {
        self.wire.lock().push((self.me, to, message));
        true
    }

    fn meet(&self, members: &BTreeMap<NodeId, String>, _: &BTreeSet<NodeId>) -> bool {
        self.met.lock().insert(self.me, members.clone());
        true
    }
}

fn peer_url(number: usize) -> String {
    format!("http://m{number}:2380")
}

/// The settings of a cluster that stays at an older feature level until a test raises it.
pub fn at_level(new_cluster_level: u8) -> ServerConfig {
    ServerConfig { new_cluster_level, ..ServerConfig::default() }
}

/// A few members with one clock.
#[derive(Debug)]
pub struct Cluster {
    now: Arc<AtomicU64>,
    wire: Arc<Wire>,
    disks: Vec<Arc<MemoryVfs>>,
    configs: Vec<ServerConfig>,
    identities: Vec<Identity>,
    met: Arc<Met>,
    /// The members, by their numbers.
    pub members: Vec<Started>,
    jobs: Vec<Arc<Later>>,
    numbers: BTreeMap<NodeId, usize>,
    /// The members that are partitioned from all others.
    pub cut: BTreeSet<usize>,
    /// The members whose apply side is stalled.
    pub hung: BTreeSet<usize>,
    /// The members whose log side is stalled.
    pub hung_logs: BTreeSet<usize>,
    /// The member whose Raft side may fail. It then runs no more.
    pub may_end: Option<usize>,
    /// The error with which it has failed.
    pub ended: Option<anyhow::Error>,
    /// Keeps the apply sides busy in every round.
    pub busy: bool,
    /// No job runs.
    pub holds_jobs: bool,
    /// The largest answer of a leader to another member, in bytes.
    pub leader_answer_bytes_max: usize,
    /// The members that say, as release 0.5.0 does, that they help with no repair.
    pub earlier_releases: BTreeSet<usize>,
    /// The calls of a repair are lost.
    pub drops_repairs: bool,
    /// The number of times that a snapshot's first chunk was sent.
    pub snapshots_begun: usize,
}

impl Cluster {
    /// `size` members with these settings. They have met, and none leads yet.
    pub fn new(size: usize, config: &ServerConfig) -> Self {
        Self::at(size, peer_url, config)
    }

    /// The same, with these peer URLs.
    pub fn at(size: usize, url: impl Fn(usize) -> String, config: &ServerConfig) -> Self {
        let cluster = Self::unmet_at(size, url, config);
        cluster.shake_hands();
        cluster
    }

    /// Members that have had no handshake, so the feature level cannot rise yet.
    pub fn unmet(size: usize, config: &ServerConfig) -> Self {
        Self::unmet_at(size, peer_url, config)
    }

    /// Every member admits every other one, as at the start of a connection.
    pub fn shake_hands(&self) {
        for (me, one) in &self.numbers {
            for (peer, other) in self.numbers.iter().filter(|(peer, _)| *peer != me) {
                self.members[*one].handle.admits(*peer, self.members[*other].handle.peer_info());
            }
        }
    }

    fn unmet_at(size: usize, url: impl Fn(usize) -> String, config: &ServerConfig) -> Self {
        let name = |number: usize| format!("m{number}");
        let url = |number: usize| (name(number), vec![url(number)]);
        let initial_cluster: BTreeMap<_, _> = (0..size).map(url).collect();
        let of = |number: usize| ServerConfig {
            name: name(number),
            initial_cluster: initial_cluster.clone(),
            // A disk in memory would hold every preallocated byte.
            wal_segment_bytes: config.wal_segment_bytes.or(Some(1 << 20)),
            ..config.clone()
        };
        let configs: Vec<_> = (0..size).map(of).collect();
        let mut cluster = Self {
            now: Arc::new(AtomicU64::new(1)),
            wire: Arc::default(),
            disks: (0..size).map(|_| Arc::new(MemoryVfs::new())).collect(),
            identities: configs.iter().map(|config| identity(config).unwrap()).collect(),
            met: Arc::default(),
            configs,
            members: Vec::new(),
            jobs: (0..size).map(|_| Arc::default()).collect(),
            numbers: BTreeMap::new(),
            cut: BTreeSet::new(),
            hung: BTreeSet::new(),
            hung_logs: BTreeSet::new(),
            may_end: None,
            ended: None,
            busy: false,
            holds_jobs: false,
            leader_answer_bytes_max: 0,
            earlier_releases: BTreeSet::new(),
            drops_repairs: false,
            snapshots_begun: 0,
        };
        for number in 0..size {
            cluster.begin(number);
        }
        cluster
    }

    fn begin(&mut self, number: usize) {
        let started = self.start(number);
        self.numbers.insert(started.handle.membership().me, number);
        self.members.push(started);
    }

    /// Starts the member that was added as `mN` with the member list of `asked`, and returns N.
    pub fn join(&mut self, asked: usize) -> usize {
        self.join_as(asked, &format!("m{}", self.members.len()))
    }

    /// Starts one that was added at `http://NAME:2380`.
    pub fn join_as(&mut self, asked: usize, name: &str) -> usize {
        let own = vec![format!("http://{name}:2380")];
        let is_own = |member: &Member| member.peer_ur_ls == own;
        self.run_until(|cluster| cluster.members[asked].handle.members().iter().any(is_own));
        let handle = &self.members[asked].handle;
        let members = handle.members();
        let told = handle.roster();
        let mut initial_cluster = BTreeMap::<String, Vec<String>>::new();
        for member in &members {
            let name = if is_own(member) { name } else { &member.name };
            initial_cluster.entry(name.to_owned()).or_default().extend(member.peer_ur_ls.clone());
        }
        let config =
            ServerConfig { name: name.to_owned(), initial_cluster, ..self.configs[asked].clone() };
        self.identities.push(join(&config, &[told]).unwrap());
        self.configs.push(config);
        self.disks.push(Arc::default());
        self.jobs.push(Arc::default());
        let number = self.members.len();
        self.begin(number);
        self.shake_hands();
        number
    }

    /// The addresses passed to a member's transport, including its own.
    pub fn met(&self, number: usize) -> BTreeMap<NodeId, String> {
        self.met.lock().get(&self.identities[number].me).cloned().unwrap_or_default()
    }

    /// All processes die and start again. What the disks have not synced is gone.
    pub fn crash_all(&mut self) {
        self.disks.iter().for_each(|disk| disk.crash(CrashStyle::LoseAll, 0));
        self.members.clear();
        self.jobs.fill_with(Arc::default);
        self.wire.lock().clear();
        self.members = (0..self.configs.len()).map(|number| self.start(number)).collect();
    }

    /// One process dies and starts again. What its disk has not synced is gone.
    pub fn crash(&mut self, number: usize) {
        self.disks[number].crash(CrashStyle::LoseAll, 0);
        self.jobs[number] = Arc::default();
        self.members[number] = self.start(number);
    }

    /// The settings of a member's next start.
    pub fn config_mut(&mut self, number: usize) -> &mut ServerConfig {
        &mut self.configs[number]
    }

    /// Kills a process and restarts it on its directory as the member that replaced it.
    pub fn go_on_as(&mut self, number: usize, successor: Identity) {
        self.disks[number].crash(CrashStyle::KeepAll, 0);
        let disk = Arc::clone(&self.disks[number]) as Arc<dyn Vfs>;
        let data_dir = &self.configs[number].data_dir;
        let remains = RecoveredIdentity::find(&disk, data_dir).unwrap();
        remains.leave_to(successor.clone(), &disk, data_dir).unwrap();
        self.numbers.insert(successor.me, number);
        self.identities[number] = successor;
        self.jobs[number] = Arc::default();
        self.members[number] = self.start(number);
    }

    /// A copy of a member's disk as it is now.
    pub fn copy_disk(&self, number: usize) -> MemoryVfs {
        self.disks[number].crashed_copy(CrashStyle::KeepAll, 0)
    }

    /// The disk that a member runs on.
    pub fn disk(&self, number: usize) -> &MemoryVfs {
        &self.disks[number]
    }

    /// One process dies, and starts again with this disk.
    pub fn put_back(&mut self, number: usize, disk: MemoryVfs) {
        self.disks[number] = Arc::new(disk);
        self.jobs[number] = Arc::default();
        self.members[number] = self.start(number);
    }

    /// Starts a member alone from a copy of its disk that lacks these parts of the data directory.
    pub fn start_without(&self, number: usize, gone: &[&str]) -> anyhow::Result<Started> {
        let disk = &self.disks[number];
        let config = self.configs[number].clone();
        let copy = disk.crashed_copy(CrashStyle::KeepAll, 0);
        let is_gone =
            |path: &Path| gone.iter().any(|part| path.starts_with(config.data_dir.join(part)));
        for (path, _) in copy.files().iter().filter(|(path, _)| is_gone(path)) {
            copy.remove(path)?;
        }
        try_start(Arc::new(copy), &self.now, config)
    }

    fn start(&self, number: usize) -> Started {
        let config = self.configs[number].clone();
        let identity = self.identities[number].clone();
        let wire = Arc::clone(&self.wire);
        let met = Arc::clone(&self.met);
        let end = WireEnd { me: identity.me, wire, met };
        let disk = Arc::clone(&self.disks[number]);
        let jobs = Arc::clone(&self.jobs[number]) as _;
        start_among(disk, &self.now, config, identity, Arc::new(end), jobs).unwrap()
    }

    /// Runs all sides of all members and advances time by a millisecond. A Raft side must not use
    /// the disk.
    pub fn step(&mut self) {
        for (number, member) in self.members.iter_mut().enumerate() {
            let disk = &self.disks[number];
            let may_end = self.may_end == Some(number);
            if may_end && self.ended.is_some() {
                continue;
            }
            let has_log = !self.hung_logs.contains(&number);
            while member.raft.is_ready() || (has_log && member.log.is_ready()) {
                if has_log {
                    member.log.round();
                }
                let calls = disk.counts();
                if let Err(error) = member.raft.round() {
                    assert!(may_end, "member {number} ends: {error:#}");
                    self.ended = Some(error);
                    break;
                }
                assert_eq!(disk.counts(), calls, "the Raft side of {number} waits for its disk");
            }
            if !self.holds_jobs {
                self.jobs[number].begin();
            }
            for _ in 0..ROUNDS_MAX {
                if self.hung.contains(&number) || !member.apply.is_ready() {
                    break;
                }
                if self.busy {
                    // A wait for the purge before the first revision changes nothing.
                    let nobody = Waiter::Call(Box::new(|_| ()));
                    member.handle.0.tell_machine(MachineInput::Purged(0, nobody));
                }
                member.apply.round().unwrap();
            }
        }
        let under_way = std::mem::take(&mut *self.wire.lock());
        for (from, to, message) in under_way {
            if let PeerMessage::ServiceReply { body, .. } = &message {
                self.leader_answer_bytes_max = self.leader_answer_bytes_max.max(body.len());
            }
            // One that was added may not have started yet.
            let Some(receiver) = self.numbers.get(&to).copied() else { continue };
            let sender = self.numbers[&from];
            let Some(message) = self.screen_repair(sender, receiver, message) else { continue };
            if !self.cut.contains(&sender) && !self.cut.contains(&receiver) {
                self.members[receiver].handle.take_peer_message(from, message);
            }
        }
        let now = self.now.fetch_add(MS, SeqCst);
        if (now / MS).is_multiple_of(200) {
            self.members.iter_mut().for_each(|member| member.tasks.tick());
        } else {
            let tasks = self.members.iter_mut().map(|member| &mut member.tasks);
            tasks
                .filter(|it| it.next_lease_step().is_some())
                .for_each(crate::LeaderTasks::step_leases);
        }
    }

    /// Counts, drops or changes the messages that concern a repair.
    fn screen_repair(
        &mut self,
        from: usize,
        to: usize,
        message: PeerMessage,
    ) -> Option<PeerMessage> {
        self.snapshots_begun +=
            usize::from(matches!(message, PeerMessage::SnapshotChunk { number: 0, .. }));
        if let PeerMessage::ServiceRequest { body, .. } = &message
            && matches!(Call::decode(NodeId(0), body), Some(Call::Rows(..) | Call::Snapshot))
        {
            assert!(!self.earlier_releases.contains(&to), "member {to} does not know that call");
            return (!self.drops_repairs).then_some(message);
        }
        if let PeerMessage::ServiceReply { id, body } = &message
            && self.earlier_releases.contains(&from)
            && matches!(Answer::decode(body.clone()), Some(Answer::Inspected(_)))
        {
            // The last value of a protobuf field counts.
            let mut body = body.to_vec();
            prost::encoding::bool::encode(1022, &false, &mut body);
            return Some(PeerMessage::ServiceReply { id: *id, body: body.into() });
        }
        Some(message)
    }

    /// How much time has passed.
    pub fn now_ms(&self) -> u64 {
        self.now.load(SeqCst) / MS
    }

    /// Moves the clock ahead while no member runs.
    pub fn skip(&self, time: std::time::Duration) {
        self.now.fetch_add(quorate_host::nanoseconds(time), SeqCst);
    }

    /// Lets time pass.
    pub fn pass_ms(&mut self, ms: u64) {
        (0..ms).for_each(|_| self.step());
    }

    /// Advances time until a connected member leads, for at most 20 s, and returns its number.
    pub fn leader(&mut self) -> usize {
        for _ in 0..20_000 {
            let leads =
                |number: &usize| self.members[*number].handle.0.replica.status.leads().is_some();
            let up = (0..self.members.len()).filter(|number| !self.cut.contains(number));
            if let Some(leader) = up.into_iter().find(leads) {
                return leader;
            }
            self.step();
        }
        panic!("nobody leads");
    }

    /// Lets time pass until there is an answer, for 20 s at most. Looks after every millisecond.
    pub fn wait<T>(&mut self, answer: impl Future<Output = T>) -> T {
        self.wait_while(answer, |_| {})
    }

    /// The same, and does something before each millisecond.
    pub fn wait_while<T>(
        &mut self,
        answer: impl Future<Output = T>,
        mut meanwhile: impl FnMut(&mut Self),
    ) -> T {
        let mut answer = pin!(answer);
        let mut cx = Context::from_waker(Waker::noop());
        for _ in 0..20_000 {
            if let Poll::Ready(answer) = answer.as_mut().poll(&mut cx) {
                return answer;
            }
            meanwhile(self);
            self.step();
        }
        panic!("there is no answer");
    }

    /// Advances time until the condition holds, for at most 20 s.
    pub fn run_until(&mut self, is_so: impl Fn(&Self) -> bool) {
        for _ in 0..20_000 {
            if is_so(self) {
                return;
            }
            self.step();
        }
        panic!("not so after 20 s");
    }

    /// Has a member propose a command, and waits for its answer.
    pub fn propose(&mut self, number: usize, command: &Command) -> Result<Reply, ServerError> {
        let slot = Slot::here();
        let waiter = Waiter::Task(Arc::clone(&slot));
        self.members[number].handle.0.propose(command, Scope::Anywhere, Some(waiter));
        reply(self.wait(Wait(slot)))
    }

    /// A member's handle.
    pub fn handle(&self, number: usize) -> Handle {
        self.members[number].handle.clone()
    }
}
