//! One member: a real server without its sockets, on an in-memory disk, with its own clock.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use crate::network::{self, MemoryNetwork};
use quorate_assembly::{Attachments, Process, SteppedTasks};
use quorate_etcd_api::{Front, PROPOSAL_BYTES, metrics::Metrics};
use quorate_etcd_kv::{
    Reader,
    auth::{Caller, ROOT},
};
use quorate_etcd_proto::etcdserverpb::Member as Listed;
use quorate_etcd_server::{
    ApplyLoop, DiskSettings, Handle, LeaderTasks, LogLoop, RaftLoop, ServerConfig, Started,
};
use quorate_host::Identity;
use quorate_node::GroupConfig;
use quorate_raft::{GroupId, Mono, NodeId};
use quorate_vfs::MemoryVfs;

use super::{
    bugs,
    conservation::Views,
    groups::{self, Further},
    lasting::RESERVE_BYTES,
    operator::NOBODY,
    plan::Plan,
    ports::{Backlog, Chances, Outbox, OwnBacklog, WALL_ZERO_MS},
    tally::Ledger,
    workloads::COMMAND_BYTES_MAX,
    world::Side,
};
use crate::rng::{Rng, mix};

/// The size of a flight recorder, in bytes. It wraps around in a long run.
const FLIGHT_BYTES: usize = 256 << 10;
/// Small enough that writes, snapshots and crashes fall between the steps of a defragmentation.
const DEFRAGMENT_STEP_BYTES: usize = 500;

/// The interval in which a member that runs the assembly's tasks scrubs its state.
const SCRUB_INTERVAL: Duration = Duration::from_secs(5);
/// Every member's data directory.
pub(super) const DATA_DIR: &str = "data";

/// The configuration of additional groups, and the ledger that records their states.
pub(super) type FurtherPlan = (GroupConfig, Ledger);

/// The peer URLs of the member with this number.
pub(super) fn peer_urls(number: usize) -> Vec<String> {
    vec![format!("http://m{number}:2380")]
}

/// A member, running or not.
#[derive(Debug)]
pub(super) struct Member {
    pub(super) number: usize,
    pub(super) id: NodeId,
    identity: Identity,
    config: ServerConfig,
    /// Whether its processes run the assembly's tasks, which watch the disk and scrub the state.
    is_assembled: bool,
    /// The identity with which its clients call.
    caller: Option<Caller>,
    pub(super) disk: MemoryVfs,
    clock: MemberClock,
    pub(super) running: Option<Running>,
    /// Whether clients cannot reach it.
    pub(super) is_hidden: bool,
    /// The number of starts so far.
    pub(super) boots: u64,
    /// The source of its processes' random seeds.
    rng: Rng,
    /// The chance that its apply side yields between publishing two things, in ppm.
    turn_ppm: u32,
    /// The process is paused until this time.
    pub(super) paused_until: u64,
    /// Whether the last crash was a power loss, which drops unsynced writes.
    pub(super) power_was_lost: bool,
    /// The number of clients that may raise the feature level. Their proposals do not count against
    /// the clients' limit.
    finalizers: u64,
    /// Whether it was seen at the feature level at which its state migrates.
    pub(super) has_risen: bool,
    /// The time until which syncs are slow, and their extra delay.
    pub(super) slow_disk: (u64, u64),
    /// Whether the log's syncs may overlap.
    overlaps_syncs: bool,
    /// Its disk completes no write before this time.
    pub(super) hung_until: u64,
    /// The time since which its process has run without a pause.
    pub(super) awake_since: u64,
    /// The time since which it has served clients. Before that, their requests have no timeout.
    pub(super) serves_since: u64,
    /// The start of the disk write in progress.
    pub(super) writes_since: Option<u64>,
    /// The start of the snapshot install in progress.
    pub(super) installs_since: Option<u64>,
    /// The time since which a message has waited for its Raft side.
    pub(super) unheard_since: Option<u64>,
}

/// A member's running process.
pub(super) struct Running {
    pub(super) handle: Handle,
    pub(super) raft: RaftLoop,
    pub(super) log: LogLoop,
    /// The log's overlapping syncs that have not ended, by the event at which they began.
    pub(super) syncs: BTreeMap<u64, quorate_host::LogSync>,
    /// Shared only while it is armed to run in the middle of a request.
    pub(super) apply: Arc<Mutex<ApplyLoop>>,
    pub(super) turns: Arc<Chances>,
    /// The additional groups on this member.
    pub(super) groups: BTreeMap<GroupId, Further>,
    /// Removed groups whose files have yet to be deleted.
    pub(super) leftovers: BTreeSet<GroupId>,
    pub(super) tasks: LeaderTasks,
    pub(super) front: Arc<Front>,
    pub(super) outbox: Arc<Outbox>,
    /// The most client proposals that may be in flight.
    pub(super) proposals_max: u64,
    /// The most bytes that one run of its state machine may produce.
    pub(super) run_bytes_max: usize,
    /// The views that it has published.
    pub(super) views: Views,
    /// The time for which each side's next round is scheduled.
    pub(super) planned: [Option<u64>; 4],
    /// The state machine is stalled until this time.
    busy_until: u64,
    /// The assembly and its tasks, if they run.
    assembly: Option<(quorate_assembly::Member, SteppedTasks)>,
    /// The last field, so that it is dropped last.
    pub(super) backlog: OwnBacklog,
}

/// Answers all waiters, since one that remains may keep the whole process in memory.
impl Drop for Running {
    fn drop(&mut self) {
        self.handle.answer_all();
    }
}

impl std::fmt::Debug for Running {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Running").field("raft", &self.raft).finish_non_exhaustive()
    }
}

impl Running {
    /// The apply side of the key space.
    pub(super) fn apply(&self) -> MutexGuard<'_, ApplyLoop> {
        self.apply.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives the assembly's tasks a turn.
    ///
    /// # Errors
    /// The error for which the process must end.
    pub(super) fn step_assembly(&mut self) -> anyhow::Result<()> {
        if let Some((_, tasks)) = &mut self.assembly {
            tasks.step();
        }
        self.outbox.take_failure().map_or(Ok(()), Err)
    }

    /// Stalls the state machine until `until`.
    pub(super) fn hang(&mut self, until: u64) {
        self.busy_until = self.busy_until.max(until);
    }

    /// Resumes the state machine now.
    pub(super) fn resume(&mut self) {
        self.busy_until = 0;
    }

    /// Whether any apply side is ready now, and the earliest deadline.
    fn next_apply(&self) -> (bool, Option<Mono>) {
        let apply = self.apply();
        let first = (apply.is_ready(), apply.next_deadline());
        let further = self.groups.values().map(Further::next_round);
        further.fold(first, |(ready, due), (is_ready, deadline)| {
            (ready || is_ready, due.into_iter().chain(deadline).min())
        })
    }

    /// The time until which a side is stalled.
    pub(super) fn busy_until(&self, side: Side) -> u64 {
        if side == Side::Apply { self.busy_until } else { 0 }
    }
}

/// A clock that runs a little fast or slow.
#[derive(Clone, Debug)]
struct MemberClock {
    shown: Arc<AtomicU64>,
    /// Its drift against the world's clock, in ppm. A negative drift is slower.
    drift_ppm: i64,
}

impl MemberClock {
    fn local(&self, world: u64) -> u64 {
        let gained = i128::from(world) * i128::from(self.drift_ppm) / 1_000_000;
        u64::try_from(i128::from(world) + gained).unwrap_or(0)
    }

    /// The earliest world time at which this clock shows at least `local`.
    fn world(&self, local: u64) -> u64 {
        let scaled = i128::from(local) * 1_000_000 / i128::from(1_000_000 + self.drift_ppm);
        let mut world = u64::try_from(scaled).unwrap_or(0);
        while self.local(world) < local {
            world += 1;
        }
        world
    }
}

impl Member {
    /// All members of a cluster, not yet started.
    pub(super) fn all(plan: &Plan) -> Vec<Self> {
        let of = |number: usize| (format!("m{number}"), peer_urls(number));
        let cluster: BTreeMap<_, _> = (0..plan.members).map(of).collect();
        let member = |number: usize| {
            let mut rng = Rng::fork(plan.seed, 0x3e3b ^ mix(number as u64));
            let mut config = ServerConfig {
                name: format!("m{number}"),
                data_dir: DATA_DIR.into(),
                initial_cluster: cluster.clone(),
                quota_backend_bytes: plan.quota_bytes,
                snapshot_count: plan.snapshot_count,
                snapshot_catchup_entries: plan.catchup_entries,
                wal_segment_bytes: Some(plan.segment_bytes),
                lower_limits: plan.lower_limits,
                apply_bytes_max: Some(plan.apply_bytes_max),
                defragment_step_bytes: Some(DEFRAGMENT_STEP_BYTES),
                store_limits: plan.store_limits,
                memtable_bytes: plan.memtable_bytes,
                new_cluster_level: plan.initial_level,
                flight_recorder_bytes: FLIGHT_BYTES,
                limits: plan.limits.clone(),
                lease_checkpoint_interval: Duration::from_secs(plan.lease_checkpoint_seconds),
                read_leases: plan.read_leases,
                adaptive_timeout: plan.adaptive_timeout,
                quiesces: plan.quiesces,
                heartbeat_interval: Duration::from_nanos(plan.heartbeat_ns),
                election_timeout: Duration::from_nanos(plan.election_ns),
                ..ServerConfig::default()
            };
            if plan.has_lasting_faults() {
                config.disk.reserve_bytes = Some(RESERVE_BYTES);
                config.engine.scrub_interval = SCRUB_INTERVAL;
            }
            bugs::switch_on(&mut config, plan.mutant);
            let first = ServerConfig { name: "m0".into(), ..config.clone() };
            let is_first = number < plan.members;
            let known =
                quorate_etcd_server::identity(if is_first { &config } else { &first }).ok()?;
            let identity = if is_first { known } else { Identity { me: NOBODY, ..known } };
            let drift = rng.within(0, 2 * plan.drift_ppm).cast_signed();
            let drift_ppm = drift - plan.drift_ppm.cast_signed();
            Some(Self {
                number,
                id: identity.me,
                identity,
                config,
                is_assembled: plan.has_lasting_faults(),
                disk: bugs::disk(plan.mutant, rng.draw()),
                clock: MemberClock { shown: Arc::default(), drift_ppm },
                running: None,
                caller: plan.authenticates().then(|| Caller::certified(ROOT)),
                is_hidden: false,
                boots: 0,
                rng,
                turn_ppm: plan.turn_ppm,
                paused_until: 0,
                power_was_lost: false,
                finalizers: if plan.load.finalizes { plan.load.clients as u64 } else { 0 },
                has_risen: false,
                slow_disk: (0, 0),
                overlaps_syncs: plan.disk.overlaps,
                hung_until: 0,
                awake_since: 0,
                serves_since: 0,
                writes_since: None,
                installs_since: None,
                unheard_since: None,
            })
        };
        (0..plan.everybody()).filter_map(member).collect()
    }

    /// Joins a running cluster, using the roster from one of its members.
    ///
    /// # Errors
    /// The roster does not list this member as added.
    pub(super) fn join(&mut self, told: Vec<u8>, list: &[Listed]) -> anyhow::Result<()> {
        let own = peer_urls(self.number);
        let name = |one: &Listed| {
            if one.peer_ur_ls == own { self.config.name.clone() } else { one.name.clone() }
        };
        let cluster = list.iter().map(|one| (name(one), one.peer_ur_ls.clone())).collect();
        self.config.initial_cluster = cluster;
        self.assume(quorate_etcd_server::join(&self.config, &[told])?);
        Ok(())
    }

    /// Takes the identity that the cluster has given it.
    pub(super) fn assume(&mut self, identity: Identity) {
        self.id = identity.me;
        self.identity = identity;
    }

    /// Sets this member's clock from the world's time.
    pub(super) fn tell_time(&self, now: u64) {
        self.clock.shown.store(self.clock.local(now), SeqCst);
    }

    /// The world time at which this member's clock shows `local`.
    pub(super) fn world_time(&self, local: u64) -> u64 {
        self.clock.world(local)
    }

    /// Starts the process on its disk.
    ///
    /// # Errors
    /// The server cannot start from its disk.
    pub(super) fn start(
        &mut self,
        now: u64,
        further: &FurtherPlan,
        known_damage: Option<String>,
    ) -> anyhow::Result<()> {
        self.config.known_damage = known_damage;
        self.running = None;
        let running = self.start_on(&self.disk.clone(), now, further)?;
        self.running = Some(running);
        (self.awake_since, self.unheard_since) = (now, None);
        (self.writes_since, self.installs_since) = (None, None);
        Ok(())
    }

    /// Starts a process on `disk`, which is this member's or a copy of it.
    pub(super) fn start_on(
        &mut self,
        disk: &MemoryVfs,
        now: u64,
        plan: &FurtherPlan,
    ) -> anyhow::Result<Running> {
        let (config, ledger) = plan;
        self.boots += 1;
        self.tell_time(now);
        let outbox = Arc::new(Outbox::default());
        let backlog = Arc::new(Backlog::default());
        let metrics = Arc::new(Metrics::default());
        let mut rng = Rng::new(self.rng.draw());
        let turns = Arc::new(Chances::new(Rng::new(rng.draw()), self.turn_ppm));
        // The tasks of optional features do not run here, but in `operations`.
        let clock = Arc::clone(&self.clock.shown);
        let stepped = SteppedTasks::default();
        let runtime = stepped.runtime(clock, WALL_ZERO_MS, rng.draw());
        let ports = outbox.ports(runtime, disk, &MemoryNetwork::default());
        let extensions = if self.is_assembled { Vec::new() } else { network::extensions() };
        let process =
            Process::start(&self.fresh_config(), Arc::clone(&metrics), ports, extensions)?;
        let (started, groups) = process.open_member(
            self.identity.clone(),
            Arc::clone(&outbox) as _,
            Arc::clone(&backlog) as _,
            Arc::clone(&turns) as _,
            |opening| groups::open(opening, *config, ledger),
        )?;
        let Started { handle, mut raft, log, apply, tasks } = started;
        if self.overlaps_syncs {
            raft.allow_overlapping_syncs();
        }
        let front = Arc::new(
            Front::new(handle.clone(), process.settings(&Attachments::default()), metrics)
                .for_caller(self.caller.clone()),
        );
        let rebuild = Arc::new(|| Err("a simulated member is not rebuilt".to_owned()));
        let assemble = || quorate_assembly::Member::start(process, &handle, rebuild);
        let assembly = self.is_assembled.then(assemble).transpose()?.map(|it| (it, stepped));
        let planned = [None; 4];
        let busy_until = 0;
        let proposals_max = (self.config.limits.proposal_bytes_max / PROPOSAL_BYTES).max(1);
        let proposals_max = proposals_max + self.finalizers;
        let run_bytes_max = self.config.store_limits.run_bytes_max + COMMAND_BYTES_MAX;
        let views = Views::default();
        Ok(Running {
            handle,
            raft,
            log,
            syncs: BTreeMap::new(),
            apply: Arc::new(Mutex::new(apply)),
            turns,
            groups,
            leftovers: BTreeSet::new(),
            tasks,
            front,
            outbox,
            proposals_max,
            run_bytes_max,
            views,
            planned,
            busy_until,
            assembly,
            backlog: OwnBacklog(backlog),
        })
    }

    /// The settings for a new process, without the measurements and monitors of the last one.
    fn fresh_config(&self) -> ServerConfig {
        let mut config = self.config.clone();
        config.disk =
            DiskSettings { reserve_bytes: config.disk.reserve_bytes, ..DiskSettings::default() };
        config.engine.keys = ServerConfig::default().engine.keys;
        config
    }

    /// The process, if it serves clients. A witness does not, so its clients move on.
    pub(super) fn served(&self) -> Option<&Running> {
        self.running.as_ref().filter(|_| !self.id.is_witness() && !self.is_hidden)
    }

    /// The newest state that this member has applied, if it runs.
    pub(super) fn reader(&self) -> Option<Reader> {
        use quorate_etcd_api::backend::Backend;
        self.running.as_ref().map(|running| running.handle.reader())
    }
}

impl Member {
    /// The time at which the snapshot install in progress ends; 0 without one.
    pub(super) fn install_end(&mut self, side: Side, now: u64, lasts_ns: u64) -> u64 {
        let installs = self.running.as_ref().is_some_and(|running| running.raft.is_installing());
        if side != Side::Apply || !installs {
            self.installs_since = self.installs_since.filter(|_| installs);
            return 0;
        }
        *self.installs_since.get_or_insert(now) + lasts_ns
    }

    /// The time at which a side next has work; `None` if it waits for another event.
    pub(super) fn next_round(&self, side: Side, now: u64) -> Option<u64> {
        let running = self.running.as_ref()?;
        let busy = running.busy_until(side);
        let (ready, deadline) = match side {
            Side::Raft => (running.raft.is_ready(), running.raft.next_deadline()),
            Side::Apply => running.next_apply(),
            Side::Beside => (running.backlog.len() > 0, None),
            Side::Log => (running.log.is_ready(), None),
        };
        if ready {
            return Some(now.max(busy));
        }
        deadline.map(|deadline| self.world_time(deadline.0).max(now).max(busy))
    }
}
