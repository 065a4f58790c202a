//! Processes for tests, with an in-memory disk and a manual clock: [`Process`] has one group and no
//! loops, and [`SteppedProcess`] runs its loops on demand.

use std::{
    collections::BTreeMap,
    fmt, io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use parking_lot::Mutex;
use quorate_engine::{Batch, Durability, Engine, MemoryEngine, Table, View};
use quorate_node::{GroupConfig, NodeConfig, PeerMessage, Scope};
use quorate_raft::{Config, EntryId, GroupId, Index, NodeId};
use quorate_storage::{StateDir, WalConfig};
use quorate_vfs::{MemoryVfs, Vfs};

use crate::{
    Clock, Env, Error, Host, HostBuilder, HostConfig, Identity, Install, Job, Jobs, LogLoop,
    MemberConfig, NeverYield, NewestState, NoObserver, OpenState, Parts, Peers, Pending, RaftLoop,
    Replica, Run, SYSTEM_GROUP, StateMachine, StateSource, Waiter,
};

/// The only table of the state.
pub(crate) const TABLE: Table = Table("keys");
/// This process.
pub(crate) const ME: NodeId = NodeId(0xa);
/// Another member.
pub(crate) const TWO: NodeId = NodeId(0xb);

/// A transport that records the messages sent.
#[derive(Debug, Default)]
pub(crate) struct RecordedPeers {
    sent: Mutex<Vec<(NodeId, PeerMessage)>>,
    /// Messages of this group are refused.
    pub(crate) refuses: Mutex<Option<GroupId>>,
    /// How often the readers were relieved.
    pub(crate) reliefs: Mutex<usize>,
    pub(crate) is_in_transit: AtomicBool,
    pub(crate) is_receiving: AtomicBool,
}

impl RecordedPeers {
    /// Takes the messages sent so far.
    pub(crate) fn take(&self) -> Vec<(NodeId, PeerMessage)> {
        std::mem::take(&mut *self.sent.lock())
    }
}

impl Peers for RecordedPeers {
    fn send(&self, to: NodeId, message: PeerMessage) -> bool {
        let refused = *self.refuses.lock();
        let is_taken = refused.is_none() || message.group() != refused;
        self.sent.lock().extend(is_taken.then_some((to, message)));
        is_taken
    }

    fn is_in_transit(&self, _: NodeId, _: Duration) -> bool {
        self.is_in_transit.load(SeqCst)
    }

    fn is_receiving(&self, _: NodeId) -> bool {
        self.is_receiving.load(SeqCst)
    }

    fn relieve_readers(&self, _: Duration) {
        *self.reliefs.lock() += 1;
    }
}

/// Jobs that run only on `begin`.
#[derive(Default)]
pub(crate) struct DeferredJobs(Mutex<Vec<Job>>);

impl fmt::Debug for DeferredJobs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Later").finish_non_exhaustive()
    }
}

impl Jobs for DeferredJobs {
    fn run(&self, _: &'static str, job: Job) -> io::Result<()> {
        self.0.lock().push(job);
        Ok(())
    }
}

impl DeferredJobs {
    /// Runs all queued jobs.
    pub(crate) fn begin(&self) {
        let jobs = std::mem::take(&mut *self.0.lock());
        for job in jobs {
            job();
        }
    }
}

/// A state that never changes.
#[derive(Debug)]
struct Fixed(Arc<dyn View>);

impl StateSource for Fixed {
    fn newest(&self) -> NewestState {
        let view = Arc::clone(&self.0);
        let tables = vec![TABLE];
        NewestState { view, tables, applied: EntryId::default(), held_bytes: 20_000 }
    }

    fn witness_tables(&self) -> Vec<Table> {
        Vec::new()
    }
}

/// A state of 200 pairs.
pub(crate) fn state() -> Arc<dyn View> {
    let mut engine = MemoryEngine::new();
    let mut batch = Batch::new();
    for key in 0..200_u8 {
        batch.put(TABLE, vec![key], vec![key; 100]);
    }
    engine.commit(batch, Durability::Durable).unwrap();
    engine.view().unwrap()
}

/// A process with one group, and its environment.
pub(crate) struct Process {
    pub(crate) replica: Arc<Replica>,
    pub(crate) vfs: Arc<MemoryVfs>,
    pub(crate) env: TestEnv,
}

/// The members `a` and `b`, of which this one is the first.
pub(crate) fn identity() -> Identity {
    let member = |(id, name): (NodeId, &str)| {
        let peer_urls = vec![format!("http://{name}:2380")];
        (id, MemberConfig { id, name: name.to_owned(), peer_urls })
    };
    let members = BTreeMap::from([(ME, "a"), (TWO, "b")].map(member));
    Identity { cluster_id: 7, me: ME, members }
}

impl Process {
    pub(crate) fn new() -> Self {
        let vfs = Arc::new(MemoryVfs::new());
        Self::on(Arc::clone(&vfs) as _, vfs)
    }

    /// A process on `disk`, which wraps `vfs`.
    pub(crate) fn on(disk: Arc<dyn Vfs>, vfs: Arc<MemoryVfs>) -> Self {
        let (builder, env) = open(disk, false);
        let OpenState { dir, .. } = builder.open_state(SYSTEM_GROUP).unwrap();
        let (replica, _) = replica(builder.host(), SYSTEM_GROUP, dir);
        replica.host.replicas.insert(&replica);
        Self { replica, vfs, env }
    }

    pub(crate) fn pass(&self, time: Duration) {
        self.env.pass(time);
    }

    /// Takes the messages sent so far.
    pub(crate) fn sent(&self) -> Vec<(NodeId, PeerMessage)> {
        self.env.wire.take()
    }
}

/// The test's handles to a process's environment.
pub(crate) struct TestEnv {
    pub(crate) wire: Arc<RecordedPeers>,
    pub(crate) jobs: Arc<DeferredJobs>,
    now: Arc<AtomicU64>,
}

impl TestEnv {
    /// Advances the clock.
    pub(crate) fn pass(&self, time: Duration) {
        self.now.fetch_add(crate::nanoseconds(time), SeqCst);
    }
}

/// Opens the data directory on `disk`. `forces` asks for a new cluster.
pub(crate) fn open(disk: Arc<dyn Vfs>, forces: bool) -> (HostBuilder, TestEnv) {
    let now = Arc::new(AtomicU64::new(1));
    let wire = Arc::<RecordedPeers>::default();
    let jobs = Arc::<DeferredJobs>::default();
    let mut drawn = 0;
    let env = Env {
        vfs: disk,
        clock: Clock::Simulated(Arc::clone(&now)),
        peers: Arc::clone(&wire) as _,
        jobs: Arc::clone(&jobs) as _,
        turns: Arc::new(NeverYield),
        random: Box::new(move || {
            drawn += 1;
            drawn
        }),
    };
    let config = HostConfig {
        engine: quorate_storage::EngineConfig::default(),
        data_dir: "data".into(),
        election_timeout: Duration::from_secs(1),
        request_timeout: Duration::from_secs(7),
        snapshot_chunk_bytes: 500,
        snapshot_bytes_per_second: crate::SNAPSHOT_BYTES_PER_SECOND,
        command_versions: (1, 2),
        forces_new_cluster: forces,
        forces_again: false,
        #[cfg(feature = "mutants")]
        breaks: crate::Breaks::default(),
    };
    let wal = WalConfig { segment_bytes: 1 << 20, ..WalConfig::default() };
    let builder = HostBuilder::open(config, identity(), wal, env, Arc::new(NoObserver)).unwrap();
    (builder, TestEnv { wire, jobs, now })
}

/// A replica with a constant state in `dir`, and its pending proposals.
fn replica(host: &Arc<Host>, group: GroupId, dir: StateDir) -> (Arc<Replica>, Arc<Pending<()>>) {
    let pending = Arc::new(Pending::new(ME, 1));
    let parts = Parts {
        dir,
        unanswered: Arc::clone(&pending) as _,
        state: Arc::new(Fixed(state())),
        membership: identity().membership(),
    };
    (Arc::new(Replica::new(Arc::clone(host), group, 0, parts, || 5)), pending)
}

/// The answer that a waiter has received, if any.
pub(crate) type Answer = Arc<Mutex<Option<Result<(), Error>>>>;

/// A waiter, and the place of its answer.
pub(crate) fn listen() -> (Answer, Waiter<()>) {
    let heard = Answer::default();
    let note = Arc::clone(&heard);
    (heard, Waiter::Call(Box::new(move |outcome| *note.lock() = Some(outcome))))
}

/// A state machine without a state, which shows each run to a function.
pub(crate) struct CallingMachine<F> {
    replica: Arc<Replica>,
    applied: EntryId,
    call: F,
}

impl<F: FnMut(&Run) -> anyhow::Result<()>> CallingMachine<F> {
    pub(crate) fn new(replica: &Arc<Replica>, call: F) -> Self {
        Self { replica: Arc::clone(replica), applied: EntryId::default(), call }
    }
}

impl<F> fmt::Debug for CallingMachine<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallingMachine").finish_non_exhaustive()
    }
}

impl<F: FnMut(&Run) -> anyhow::Result<()> + Send> StateMachine for CallingMachine<F> {
    fn applied(&self) -> EntryId {
        self.applied
    }

    fn apply(&mut self, run: Run) -> anyhow::Result<Run> {
        (self.call)(&run)?;
        let (index, last) = run.last().unwrap();
        self.applied = EntryId { term: last.meta.term, index: *index };
        Ok(Run::new())
    }

    fn publish(&mut self) -> bool {
        self.replica.set_applied(self.applied.index.0);
        true
    }

    fn checkpoint(&mut self) -> anyhow::Result<Index> {
        Ok(Index(0))
    }

    fn restore(&mut self, _: Install<'_>) -> anyhow::Result<()> {
        anyhow::bail!("no snapshot comes")
    }
}

/// A group of a [`SteppedProcess`], without an apply loop.
pub(crate) struct TestGroup {
    pub(crate) replica: Arc<Replica>,
    pub(crate) pending: Arc<Pending<()>>,
    /// Keeps the directory open, as an apply loop does.
    pub(crate) engine: Box<dyn Engine>,
}

impl TestGroup {
    fn new(host: &Arc<Host>, group: GroupId, state: OpenState) -> Self {
        let (replica, pending) = replica(host, group, state.dir);
        Self { replica, pending, engine: state.engine }
    }

    pub(crate) fn propose(&self) -> Answer {
        let (heard, waiter) = listen();
        self.replica.propose(&self.pending, b"x", Scope::Anywhere, Some((waiter, None)));
        heard
    }
}

/// A process whose loops run on demand.
pub(crate) struct SteppedProcess {
    pub(crate) host: Arc<Host>,
    pub(crate) raft: RaftLoop,
    pub(crate) log: LogLoop,
    pub(crate) groups: Vec<TestGroup>,
    pub(crate) env: TestEnv,
}

impl SteppedProcess {
    /// Starts on `vfs`, with the first group and those that the log knows.
    pub(crate) fn start(vfs: &MemoryVfs) -> Self {
        Self::start_with(vfs, false)
    }

    /// As `start`; `forces` asks for a new cluster.
    pub(crate) fn start_with(vfs: &MemoryVfs, forces: bool) -> Self {
        let (mut builder, env) = open(Arc::new(vfs.clone()), forces);
        let host = Arc::clone(builder.host());
        let mut known: Vec<_> = builder.groups().collect();
        if !known.contains(&SYSTEM_GROUP) {
            known.push(SYSTEM_GROUP);
        }
        let mut groups = Vec::new();
        for group in known {
            let held = TestGroup::new(&host, group, builder.open_state(group).unwrap());
            builder.add(&held.replica, EntryId::default(), None, GroupConfig::default());
            groups.push(held);
        }
        let config = Config { id: ME, ..Config::default() };
        let (raft, log) = builder.start(NodeConfig::new(config, 1), 1).unwrap();
        Self { host, raft, log, groups, env }
    }

    /// A process that leads its first group as the only voter.
    pub(crate) fn leading() -> Self {
        Self::leading_on(&MemoryVfs::new())
    }

    /// As `leading`, on `vfs`.
    pub(crate) fn leading_on(vfs: &MemoryVfs) -> Self {
        Self::start(vfs).turn();
        let mut process = Self::start_with(vfs, true);
        process.env.pass(Duration::from_mins(1));
        process.turn();
        assert!(process.groups[0].replica.status.leads().is_some());
        process
    }

    /// Runs all loops and jobs for a few rounds.
    pub(crate) fn turn(&mut self) {
        for _ in 0..4 {
            self.raft.round().unwrap();
            self.env.jobs.begin();
            self.log.round();
        }
    }

    /// Queues the addition of a group for the Raft loop's next round.
    pub(crate) fn add(&mut self, group: GroupId) -> Answer {
        let held = TestGroup::new(&self.host, group, self.host.make_state(group).unwrap());
        let (heard, waiter) = listen();
        self.host.add_group(Arc::clone(&held.replica), GroupConfig::default(), waiter);
        self.groups.push(held);
        heard
    }

    pub(crate) fn remove(&mut self, group: GroupId) -> Answer {
        let (heard, waiter) = listen();
        self.host.remove_group(group, waiter);
        heard
    }
}
