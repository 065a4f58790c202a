//! A simulated member: the real library on an in-memory disk, with a simulated clock.

use std::{
    cell::RefCell,
    collections::BTreeMap,
    pin::Pin,
    rc::Rc,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    task::{Context, Waker},
    time::Duration,
};

use quorate::{
    Config, ReplicaState, StateMachine,
    simulation::{self, Sides},
};
use quorate_host::{Clock, Env, Host, NeverYield};
use quorate_raft::NodeId;
use quorate_vfs::MemoryVfs;

use crate::{
    Random,
    draft::Draft,
    machines::Machines,
    ports::{Outbox, OwnBacklog},
    recorder::Recorder,
};

/// The size of a WAL segment.
const SEGMENT_BYTES: u64 = 64 << 10;
/// The time for which a deleted replica is kept.
const SET_ASIDE: Duration = Duration::from_secs(2);

/// The address of the member with this number in its configuration.
pub(crate) fn address(id: u64) -> String {
    format!("member-{id}:7100")
}

/// A loop of a member that the simulator schedules. `Beside` runs its background jobs, and `Groups`
/// the apply loops of its further groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Raft,
    Log,
    Apply,
    Beside,
    Groups,
}

impl Side {
    pub(crate) const ALL: [Self; 5] =
        [Self::Raft, Self::Log, Self::Apply, Self::Beside, Self::Groups];
}

/// A member, running or not. Members are numbered from 0.
pub(crate) struct Member<M: StateMachine<Answer: Clone>> {
    /// Its node id at the last start.
    pub(crate) id: NodeId,
    label: u64,
    snapshot_count: u64,
    has_groups: bool,
    /// Whether it has lost a disk, and so starts by joining instead of as an initial member.
    joins: bool,
    /// Whether its starts force a new cluster.
    pub(crate) forces: bool,
    /// Whether it runs the earlier of two releases.
    pub(crate) runs_earlier: bool,
    /// The rosters received since the loss. It can start again only once they admit it.
    pub(crate) rosters: Vec<Vec<u8>>,
    /// The on-disk state machine of each group, between a crash and the next start.
    pub(crate) survivors: Vec<(u64, M)>,
    initial_members: u64,
    pub(crate) disk: MemoryVfs,
    now: Arc<AtomicU64>,
    random: Random,
    pub(crate) running: Option<Running<M>>,
    /// The number of starts so far.
    pub(crate) boots: u64,
    /// The end of its pause.
    pub(crate) paused_until: u64,
    /// The time until which its syncs are slow.
    pub(crate) slow_until: u64,
    /// The time until which it applies nothing of group 0.
    pub(crate) backlog_until: u64,
    /// The time until which its background jobs, which write snapshots and copies, do not end.
    pub(crate) busy_until: u64,
    /// The time for which its next process keeps a deleted replica.
    pub(crate) keeps_set_aside: Duration,
    /// The command version that it announces, if it stands for an earlier release.
    pub(crate) announces: Option<u8>,
}

/// A member's running process.
pub(crate) struct Running<M: StateMachine<Answer: Clone>> {
    pub(crate) sides: Sides<Recorder<M>>,
    pub(crate) member: quorate::Member<Recorder<M>>,
    pub(crate) machines: Arc<Machines<M>>,
    /// The handles of further groups. Each is kept until a call fails, even if its group has left.
    pub(crate) handles: Rc<RefCell<BTreeMap<u64, quorate::Member<Recorder<M>>>>>,
    /// The state of each further replica at the last check, and whether it led.
    pub(crate) replicas: BTreeMap<u64, (ReplicaState, bool)>,
    /// The calls of clients and of the operator that are in flight here.
    pub(crate) calls: Vec<Pin<Box<dyn Future<Output = ()>>>>,
    pub(crate) outbox: Arc<Outbox>,
    /// The time for which each side's next round is scheduled.
    planned: [Option<u64>; 5],
    /// The connected peers.
    pub(crate) connected: BTreeMap<usize, NodeId>,
    /// Whether it was the leader at the last check.
    pub(crate) leads: bool,
    /// The last field, so that it is dropped last.
    jobs: OwnBacklog,
}

impl<M: StateMachine<Answer: Clone>> Member<M> {
    /// Creates the member `number` without starting it.
    pub(crate) fn new(draft: &Draft, number: usize) -> Self {
        let label = number as u64 + 1;
        let mut random = Random::fork(draft.seed, 100 + label);
        Self {
            id: NodeId(label),
            label,
            snapshot_count: draft.snapshot_count,
            has_groups: draft.groups > 0,
            joins: false,
            forces: false,
            runs_earlier: false,
            rosters: Vec::new(),
            survivors: Vec::new(),
            initial_members: draft.members as u64,
            disk: MemoryVfs::with_seed(random.draw()),
            now: Arc::default(),
            random,
            running: None,
            boots: 0,
            paused_until: 0,
            slow_until: 0,
            backlog_until: 0,
            busy_until: 0,
            keeps_set_aside: SET_ASIDE,
            announces: None,
        }
    }

    fn config(&self, machines: &Arc<Machines<M>>) -> Config {
        let config = if self.joins {
            Config::join("data", self.label, address(self.label), [address(0)])
        } else {
            Config::founder(
                "data",
                self.label,
                (1..=self.initial_members).map(|id| (id, address(id))),
            )
        };
        let config = config.snapshot_count(self.snapshot_count).wal_segment_bytes(SEGMENT_BYTES);
        let config = if self.forces { simulation::forcing(config) } else { config };
        if !self.has_groups {
            return config;
        }
        let opens = Arc::clone(machines);
        let deletes = Arc::clone(machines);
        simulation::with_groups(config, move |group| opens.open(group))
            .on_group_deleted(move |group| deletes.delete(group))
            .keep_set_aside(self.keeps_set_aside)
    }

    /// Replaces the disk with an empty one. The member must join to run again.
    pub(crate) fn lose_disk(&mut self) {
        self.disk = MemoryVfs::with_seed(self.random.draw());
        (self.joins, self.rosters, self.survivors) = (true, Vec::new(), Vec::new());
    }

    /// Starts the process from its disk, unless the member is still waiting to be admitted.
    pub(crate) fn start(&mut self, now: u64, machines: Arc<Machines<M>>) -> anyhow::Result<()> {
        self.boots += 1;
        self.tell_time(now);
        let outbox = Arc::<Outbox>::default();
        let jobs = OwnBacklog::default();
        let mut random = Random::fork(self.random.draw(), 0);
        let env = Env {
            vfs: Arc::new(self.disk.clone()),
            clock: Clock::Simulated(Arc::clone(&self.now)),
            peers: Arc::clone(&outbox) as _,
            jobs: Arc::clone(&jobs.0) as _,
            turns: Arc::new(NeverYield),
            random: Box::new(move || random.draw()),
        };
        let machine = machines.open(0).map_err(anyhow::Error::from_boxed)?;
        let config = self.config(&machines);
        let opened = simulation::open(&config, machine, env, &self.rosters)?;
        let Some((sides, member)) = opened else { return Ok(()) };
        self.id = sides.replica.host.identity.me;
        self.running = Some(Running {
            sides,
            member,
            machines,
            handles: Rc::default(),
            replicas: BTreeMap::new(),
            calls: Vec::new(),
            outbox,
            planned: [None; 5],
            connected: BTreeMap::new(),
            leads: false,
            jobs,
        });
        Ok(())
    }

    /// Sets the member's clock to the simulated time.
    pub(crate) fn tell_time(&self, now: u64) {
        self.now.store(now, SeqCst);
    }

    /// The member's host, if it runs.
    pub(crate) fn host(&self) -> Option<&Arc<Host>> {
        Some(&self.running.as_ref()?.sides.replica.host)
    }

    /// The index of the last command in its state of `group`, if it runs and has one.
    pub(crate) fn index(&self, group: u64) -> Option<u64> {
        self.running.as_ref()?.machines.index(group)
    }
}

impl<M: StateMachine<Answer: Clone>> Running<M> {
    /// Polls the calls in flight.
    pub(crate) fn poll_calls(&mut self) {
        let cx = &mut Context::from_waker(Waker::noop());
        self.calls.retain_mut(|call| call.as_mut().poll(cx).is_pending());
    }

    /// The time at which a side next has work; `None` if it waits for another event.
    pub(crate) fn due(&self, side: Side, now: u64) -> Option<u64> {
        let Sides { raft, log, apply, .. } = &self.sides;
        let (is_ready, deadline) = match side {
            Side::Raft => (raft.is_ready(), raft.next_deadline()),
            Side::Log => (log.is_ready(), None),
            Side::Apply => (apply.is_ready(), apply.next_deadline()),
            Side::Beside => (!self.jobs.0.is_empty(), None),
            Side::Groups => (simulation::groups_ready(&self.member), None),
        };
        if is_ready { Some(now) } else { deadline.map(|deadline| deadline.0.max(now)) }
    }

    /// Schedules a round, unless an earlier one is scheduled. A log write or background job that
    /// has begun is not rescheduled.
    pub(crate) fn plan(&mut self, side: Side, at: u64) -> bool {
        let Some(planned) = self.planned.get_mut(side as usize) else { return false };
        let has_begun = matches!(side, Side::Log | Side::Beside) && planned.is_some();
        let is_new = !has_begun && planned.is_none_or(|planned| planned > at);
        if is_new {
            *planned = Some(at);
        }
        is_new
    }

    /// Runs one round of a side, if it is due.
    pub(crate) fn round(&mut self, side: Side, now: u64) -> anyhow::Result<()> {
        let planned = self.planned.get_mut(side as usize);
        if planned.and_then(|planned| planned.take_if(|planned| *planned <= now)).is_none() {
            return Ok(());
        }
        let Sides { raft, log, apply, .. } = &mut self.sides;
        match side {
            Side::Raft => raft.round().map(drop),
            Side::Log => {
                log.round();
                Ok(())
            }
            Side::Apply => apply.round().map(drop),
            Side::Beside => {
                self.jobs.0.take().into_iter().for_each(|job| job());
                Ok(())
            }
            Side::Groups => {
                simulation::apply_groups(&self.member);
                Ok(())
            }
        }
    }
}
