//! Members without threads on disks in memory, for tests that fill a disk or lose a message.

use std::{
    collections::BTreeMap,
    fmt, io,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use parking_lot::Mutex;
use quorate_host::{Clock, Env, Job, Jobs, NeverYield, Peers};
use quorate_node::PeerMessage;
use quorate_raft::NodeId;
use quorate_random::SplitMix64;
use quorate_vfs::{Faults, MemoryVfs};

use crate::{
    BoxError, Config, Error, FrozenState, Member, StateMachine,
    simulation::{self, Sides},
};

pub(crate) const SEGMENT_BYTES: u64 = 64 << 10;
const STEP_NS: u64 = 20_000_000;
const STEPS_PER_TICK: u64 = 10;
/// A simulated minute.
const STEPS_MAX: u64 = 3_000;

/// Keeps the commands that begin with `+`, and is emptied by `0`.
#[derive(Default)]
pub(crate) struct Blob(pub(crate) Vec<u8>);

impl StateMachine for Blob {
    type Answer = ();

    fn try_apply_batch(
        &mut self,
        batch: &[(u64, &[u8])],
        answers: &mut Vec<()>,
    ) -> Result<(), BoxError> {
        answers.extend(batch.iter().map(|(_, command)| match *command {
            [b'+', bytes @ ..] => self.0.extend(bytes),
            b"0" => self.0.clear(),
            _ => {}
        }));
        Ok(())
    }

    fn freeze_state(&self) -> Result<FrozenState, BoxError> {
        let bytes = self.0.clone();
        Ok(FrozenState::new(move |to| Ok(to.write_all(&bytes)?)))
    }

    fn restore_from(&mut self, _index: u64, from: &mut dyn io::Read) -> Result<(), BoxError> {
        self.0.clear();
        from.read_to_end(&mut self.0)?;
        Ok(())
    }

    fn encode_answer((): &()) -> Result<Vec<u8>, BoxError> {
        Ok(Vec::new())
    }

    fn decode_answer(_: &[u8]) -> Result<(), BoxError> {
        Ok(())
    }
}

/// A member's unsent messages and waiting jobs.
#[derive(Default)]
struct Backlog {
    messages: Mutex<Vec<(NodeId, PeerMessage)>>,
    jobs: Mutex<Vec<Job>>,
}

impl fmt::Debug for Backlog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Backlog")
    }
}

impl Peers for Backlog {
    fn send(&self, to: NodeId, message: PeerMessage) -> bool {
        self.messages.lock().push((to, message));
        true
    }
}

impl Jobs for Backlog {
    fn run(&self, _: &'static str, job: Job) -> io::Result<()> {
        self.jobs.lock().push(job);
        Ok(())
    }
}

struct Running {
    sides: Sides<Blob>,
    member: Member<Blob>,
    backlog: Arc<Backlog>,
    /// The member's monotonic clock, which begins anew at each start.
    now: Arc<AtomicU64>,
    is_hung: bool,
}

impl Running {
    fn work(&mut self) -> anyhow::Result<()> {
        self.sides.raft.round()?;
        if !self.is_hung {
            self.sides.log.round();
        }
        self.sides.raft.round()?;
        self.sides.apply.round()?;
        while simulation::apply_groups(&self.member) {}
        let jobs = std::mem::take(&mut *self.backlog.jobs.lock());
        for job in jobs {
            job();
        }
        Ok(())
    }
}

/// Founders with the numbers from 1 on.
pub(crate) struct TestCluster {
    founders: u64,
    configure: Box<dyn Fn(u64, Config) -> Config>,
    disks: BTreeMap<u64, MemoryVfs>,
    running: BTreeMap<u64, Running>,
    steps: u64,
}

impl TestCluster {
    /// Starts the founders, and has member 1 lead.
    pub(crate) fn new(founders: u64) -> Self {
        Self::with(founders, |_, config| config)
    }

    /// The same, where `configure` changes each member's settings at each start.
    pub(crate) fn with(founders: u64, configure: impl Fn(u64, Config) -> Config + 'static) -> Self {
        let configure = Box::new(configure);
        let disks = (1..=founders).map(|id| (id, MemoryVfs::with_seed(id))).collect();
        let mut this = Self { founders, configure, disks, running: BTreeMap::new(), steps: 0 };
        (1..=founders).for_each(|id| this.start(id));
        let first = this.member(1);
        while this.run(first.try_transfer_leader(1)).is_err() {
            assert!(this.steps < STEPS_MAX);
        }
        this.propose(1, b"_").unwrap();
        this
    }

    /// Starts a member, after a crash if it runs. It keeps copies for a minute.
    pub(crate) fn start(&mut self, id: u64) {
        self.start_with(id, |config| config);
    }

    pub(crate) fn start_with(&mut self, id: u64, adapt: fn(Config) -> Config) {
        self.crash(id);
        self.open(id, adapt).unwrap();
    }

    /// Forces a member whose disk loses power at the call `cut`, or after the start. Returns
    /// whether the start was complete.
    pub(crate) fn force_until_power_cut(&mut self, id: u64, cut: u64) -> bool {
        self.crash(id);
        self.disk(id).set_faults(Faults { power_off_at_call: Some(cut), ..Faults::default() });
        let opened = self.open(id, Config::forcing);
        let files = self.disk(id).crashed_copy(quorate_vfs::CrashStyle::LoseAll, cut);
        self.crash(id);
        self.disks.insert(id, files);
        opened.is_ok()
    }

    fn open(&mut self, id: u64, adapt: fn(Config) -> Config) -> anyhow::Result<()> {
        let members = (1..=self.founders).map(|id| (id, format!("member:{id}")));
        let config = Config::founder("data", id, members)
            .wal_segment_bytes(SEGMENT_BYTES)
            .keep_set_aside(Duration::from_mins(1))
            .byte_groups(|_| Ok(Blob::default()));
        let config = adapt((self.configure)(id, config));
        let backlog = Arc::<Backlog>::default();
        let now = Arc::<AtomicU64>::default();
        let mut random = SplitMix64::mixed(self.steps << 8 | id);
        let env = Env {
            vfs: Arc::new(self.disk(id).clone()),
            clock: Clock::Simulated(Arc::clone(&now)),
            peers: Arc::clone(&backlog) as _,
            jobs: Arc::clone(&backlog) as _,
            turns: Arc::new(NeverYield),
            random: Box::new(move || random.below(u64::MAX)),
        };
        let (sides, member) = simulation::open(&config, Blob::default(), env, &[])?.unwrap();
        for other in self.running.values() {
            for (one, other) in [(&member, &other.member), (&other.member, &member)] {
                let host = &other.process().host;
                one.process().host.admits(host.identity.me, host.peer_info());
                one.process().peer_connected(host.identity.me);
            }
        }
        self.running.insert(id, Running { sides, member, backlog, now, is_hung: false });
        Ok(())
    }

    /// Ends a member's process. Its disk keeps all that was written.
    pub(crate) fn crash(&mut self, id: u64) {
        if let Some(running) = self.running.remove(&id) {
            let files = self.disk(id).crashed_copy(quorate_vfs::CrashStyle::KeepAll, 0);
            self.disks.insert(id, files);
            running.backlog.jobs.lock().clear();
        }
    }

    pub(crate) fn member(&self, id: u64) -> Member<Blob> {
        self.running[&id].member.clone()
    }

    /// Creates a group on all members.
    pub(crate) fn create(&mut self, group: u64) {
        let first = self.member(1);
        let founders: Vec<_> = (1..=self.founders).collect();
        self.run(first.create_group(group, &founders)).unwrap();
        self.run(first.group_moved(group)).unwrap();
    }

    pub(crate) fn replica(&mut self, id: u64, group: u64) -> Member<Blob> {
        let member = self.member(id);
        self.run(member.byte_replica(group)).unwrap()
    }

    pub(crate) fn disk(&self, id: u64) -> &MemoryVfs {
        &self.disks[&id]
    }

    /// Gives a member's disk the size that leaves `free_bytes`; `None` for no limit.
    pub(crate) fn leave(&mut self, id: u64, free_bytes: Option<u64>) {
        let used: u64 = self.disk(id).files().iter().map(|(_, bytes)| bytes).sum();
        let capacity_bytes = free_bytes.map(|free| used + free);
        self.disk(id).set_faults(Faults { capacity_bytes, ..Faults::default() });
        if self.running.contains_key(&id) {
            self.pass(Duration::from_millis(400));
        }
    }

    /// Stops the writes of a member's log, or lets them go on.
    pub(crate) fn hang(&mut self, id: u64, is_hung: bool) {
        self.running.get_mut(&id).unwrap().is_hung = is_hung;
    }

    fn step(&mut self) {
        self.steps += 1;
        let mut sent = Vec::new();
        for (id, running) in &mut self.running {
            running.now.fetch_add(STEP_NS, SeqCst);
            if self.steps.is_multiple_of(STEPS_PER_TICK) {
                simulation::tick(&running.member).unwrap();
            }
            running.work().unwrap();
            sent.push((NodeId(*id), std::mem::take(&mut *running.backlog.messages.lock())));
        }
        for (from, messages) in sent {
            for (to, message) in messages {
                if let Some(running) = self.running.get(&to.0) {
                    simulation::deliver(&running.member, from, message);
                }
            }
        }
    }

    pub(crate) fn pass(&mut self, time: Duration) {
        (0..quorate_host::nanoseconds(time) / STEP_NS).for_each(|_| self.step());
    }

    #[track_caller]
    pub(crate) fn until(&mut self, mut holds: impl FnMut(&Self) -> bool) {
        let last = self.steps + STEPS_MAX;
        while !holds(self) {
            assert!(self.steps < last, "the condition does not hold");
            self.step();
        }
    }

    #[track_caller]
    pub(crate) fn run<T>(&mut self, call: impl Future<Output = T>) -> T {
        let mut call = pin!(call);
        let mut outcome = None;
        self.until(|_| {
            if let Poll::Ready(ready) = call.as_mut().poll(&mut Context::from_waker(Waker::noop()))
            {
                outcome = Some(ready);
            }
            outcome.is_some()
        });
        outcome.unwrap()
    }

    pub(crate) fn propose(&mut self, id: u64, command: &[u8]) -> Result<(), Error> {
        let member = self.member(id);
        self.run(member.submit(command))
    }

    /// The size of group 0's state, by a linearizable read.
    pub(crate) fn read(&mut self, id: u64) -> Result<usize, Error> {
        let member = self.member(id);
        self.run(member.read(|it| it.0.len()))
    }

    pub(crate) fn metric(&self, id: u64, name: &str) -> u64 {
        let sample = self.member(id).metrics().into_iter().find(|it| it.name == name).unwrap();
        sample.value.to_string().parse().unwrap()
    }
}
