//! One run from one seed: 4, 5 or 7 engines, of which `f` have a random set of Byzantine
//! behaviours.
//!
//! For four seconds the network loses, delays and partitions messages, and members crash with a
//! torn log. In a third of the runs the membership changes. Then the network heals, while the liars
//! continue. Every honest member must then commit all that it has submitted since its start, and
//! the agreed time must pass the time of the healing.
//!
//! That is the engine world, whose requests mean nothing. `server` adds the server world to it.

mod checker;
mod driver;
mod host;
mod liar;
mod plan;
mod server;

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_bft::{
    self as bft,
    protocol::{Signer, liars_tolerated},
};
use quorate_etcd_bft_server::simulated::named;
use quorate_random::SplitMix64;
use quorate_sim_kit::EventQueue;

use self::{
    checker::{Checker, ensure},
    host::{Host, Process},
    liar::Adversary,
    server::{ServerEvent, Service},
};
pub use self::{
    liar::Lie,
    plan::RunPlan,
    server::{ServerBug, ServerLie},
};
use crate::stand_in::{StandInKey, genesis, members};

const TICK_MS: u64 = 50;
const HEARTBEAT_MS: u64 = 100;
const TIMEOUT_MS: u64 = 300;
/// The time at which the network heals, unless the run is shrunk.
const HEAL_MS: u64 = 4000;
/// The same in the server world, whose clients need several blocks before their first write.
const SERVER_HEAL_MS: u64 = 8000;
/// The time after healing within which the run must be live.
const RECOVERY_MS_MAX: u64 = 200 * TIMEOUT_MS;
/// Honest wall clocks start within `SKEW_MS` after this.
const WALL_MS: u64 = 1_000_000;
const SKEW_MS: u64 = 200;

/// Event counts of one or several runs, by name.
pub type RunCounts = BTreeMap<String, u64>;

/// The result of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunVerdict {
    /// The event counts.
    pub counts: RunCounts,
    /// The first check that failed, as `check: detail`.
    pub violation: Option<String>,
}

/// A callback with the time, the receiver and the bytes of each delivered message.
pub type Wiretap<'a> = &'a mut dyn FnMut(u64, bft::MemberId, &Bytes);

#[derive(Debug)]
enum Event {
    Deliver {
        host: usize,
        from: bft::MemberId,
        bytes: Bytes,
    },
    Tick {
        host: usize,
        incarnation: u64,
    },
    Sync {
        host: usize,
        incarnation: u64,
    },
    Hash {
        host: usize,
        incarnation: u64,
        height: u64,
    },
    Download {
        host: usize,
        incarnation: u64,
        from: bft::MemberId,
    },
    Start {
        host: usize,
    },
    /// Begins the next phase of faults, or heals the network and checks liveness.
    Faults,
    Server(ServerEvent),
}

struct World {
    now_ms: u64,
    rng: SplitMix64,
    events: EventQueue<u64, Event>,
    /// Its quotas are used up as the run goes.
    plan: RunPlan,
    hosts: Vec<Host>,
    adversary: Adversary,
    checker: Checker,
    /// `None` in the engine world.
    service: Option<Service>,
    /// One in this many messages is lost; none if 0.
    loss: u64,
    delay_ms: u64,
    /// One in this many ticks submits requests.
    idleness: u64,
    /// The time at which the members approve a new membership, and that membership.
    change: Option<(u64, Vec<bft::Member>)>,
    counts: RunCounts,
}

/// Runs one plan.
pub fn run(plan: RunPlan, wiretap: Wiretap<'_>) -> RunVerdict {
    let mut world = World::new(plan);
    let violation = world.run(wiretap).err();
    for host in 0..world.hosts.len() {
        world.count_refusals(host);
    }
    world.count("blocks", world.checker.height());
    world.count("requests", world.checker.requests);
    RunVerdict { counts: world.counts, violation }
}

impl World {
    fn new(mut plan: RunPlan) -> Self {
        let RunPlan { seed, mutant, .. } = plan;
        let mut rng = SplitMix64::new(seed);
        let count = rng.one_of([4, 4, 4, 4, 4, 4, 5, 7]);
        let mut genesis = genesis(count);
        if plan.has_server {
            genesis.members = genesis.members.iter().map(named).collect();
        }
        genesis.checkpoint_blocks = 4 + rng.below(28);
        let mut checker = Checker::default();
        while checker.liars.len() < liars_tolerated(genesis.members.len()) {
            let among = if rng.one_in(2) { 2 } else { count };
            checker.liars.insert(1 + rng.below(among));
        }
        let change = rng.one_in(3).then(|| {
            // Member 0 does not exist, so that choice only adds one.
            let leaving = rng.below(count + 1);
            (rng.below(HEAL_MS), members((1..=count + 1).filter(|id| *id != leaving)))
        });
        let change = change.filter(|_| !plan.has_server && plan.changes.take());
        checker.add_epoch(&genesis.members);
        if let Some((_, next)) = &change {
            checker.add_epoch(next);
        }
        let everyone: Vec<bft::MemberId> = (1..=count + u64::from(change.is_some())).collect();
        let chosen = rng.choose(&Lie::ALL).copied();
        let lies = Lie::ALL.into_iter().filter(|lie| Some(*lie) == chosen || rng.one_in(6));
        let lies: Vec<Lie> = lies.filter(|_| plan.lies.take()).collect();
        let mut hosts = Vec::new();
        for id in everyone.iter().copied() {
            let is_liar = checker.liars.contains(&id);
            let mut config = bft::Config::new(id, genesis.clone());
            (config.heartbeat_ms, config.timeout_ms) = (HEARTBEAT_MS, TIMEOUT_MS);
            config.mutant = mutant;
            plan.draw_limits(&mut config);
            let ahead_ms = u64::from(is_liar && lies.contains(&Lie::Clock)) * 86_400_000;
            for _ in 0..=u8::from(is_liar && lies.contains(&Lie::Twins)) {
                let wall_ms = WALL_MS + rng.below(SKEW_MS) + ahead_ms;
                hosts.push(Host::new(config.clone(), is_liar, wall_ms));
            }
        }
        let signer = |id: &bft::MemberId| Some((*id, Signer::new(&genesis, StandInKey(*id)).ok()?));
        let signers = checker.liars.iter().filter_map(signer).collect();
        let counts = lies.iter().map(|lie| (format!("runs with {lie:?}"), 1)).collect();
        Self {
            now_ms: 0,
            events: EventQueue::default(),
            plan,
            hosts,
            adversary: Adversary::new(lies, signers, everyone, SplitMix64::new(!seed)),
            checker,
            service: None,
            loss: 0,
            delay_ms: 1,
            idleness: rng.one_of([2, 4, 8, 60]),
            change,
            counts,
            rng,
        }
    }

    fn run(&mut self, wiretap: Wiretap<'_>) -> Result<(), String> {
        if self.plan.has_server {
            self.begin_service()?;
        }
        for host in 0..self.hosts.len() {
            self.start(host)?;
        }
        self.after(0, Event::Faults);
        while let Some((now_ms, event)) = self.events.pop() {
            self.now_ms = now_ms;
            match event {
                Event::Deliver { host, from, bytes } => {
                    wiretap(now_ms, self.id(host), &bytes);
                    self.deliver(host, from, bytes)?;
                }
                Event::Tick { host, incarnation } if self.is_running(host, incarnation) => {
                    self.tick(host)?;
                }
                Event::Sync { host, incarnation } if self.is_running(host, incarnation) => {
                    self.sync(host)?;
                }
                Event::Hash { host, incarnation, height } if self.is_running(host, incarnation) => {
                    let kept = self.process(host).and_then(|at| at.checkpoints.get(&height));
                    if let Some(state) = kept.map(host::Application::state) {
                        self.step(host, bft::Event::Checkpointed { height, state })?;
                    }
                }
                Event::Download { host, incarnation, from }
                    if self.is_running(host, incarnation) =>
                {
                    self.download(host, from)?;
                }
                Event::Start { host } => self.start(host)?,
                Event::Server(event) => self.serve(event)?,
                Event::Faults if now_ms < self.plan.heal_ms => self.next_fault_phase(),
                Event::Faults => {
                    (self.loss, self.delay_ms) = (0, 10);
                    self.hosts.iter_mut().for_each(|host| host.side = 0);
                    let Some(problem) = self.unfinished_service() else { break };
                    let deadline_ms = self.plan.heal_ms + RECOVERY_MS_MAX;
                    ensure(now_ms < deadline_ms, || format!("liveness: {problem}"))?;
                    self.after(TICK_MS, Event::Faults);
                }
                Event::Tick { .. }
                | Event::Sync { .. }
                | Event::Hash { .. }
                | Event::Download { .. } => {}
            }
        }
        self.count("longest recovery, ms", self.now_ms - self.plan.heal_ms);
        self.count("changes of members", self.change.is_some().into());
        Ok(())
    }

    /// Chooses the faults of the next phase.
    fn next_fault_phase(&mut self) {
        self.loss = self.rng.one_of([0, 0, 0, 50, 8, 3]);
        self.delay_ms = self.rng.one_of([5, 20, 20, 40, 300]);
        let is_split = self.rng.one_in(2);
        let is_blackout = self.rng.one_in(30);
        let is_faulty = self.plan.network_faults.take();
        if !is_faulty {
            (self.loss, self.delay_ms) = (0, 5);
        }
        let left_ms = self.plan.heal_ms - self.now_ms;
        for host in 0..self.hosts.len() {
            let side = u64::from(is_split && self.rng.one_in(3) && is_faulty);
            if let Some(host) = self.hosts.get_mut(host) {
                host.side = side;
            }
            if is_blackout || self.rng.one_in(12) {
                let longest_ms = if self.rng.one_in(2) { 10 } else { 2000 };
                self.crash(host, left_ms.min(longest_ms));
            }
        }
        let phase_ms = 50 + self.rng.below(900);
        self.after(phase_ms.min(left_ms), Event::Faults);
    }

    /// The first liveness condition that is not met yet.
    fn unfinished(&self) -> Option<String> {
        let stays = |id: bft::MemberId| {
            self.change.as_ref().is_none_or(|(_, list)| list.iter().any(|member| member.id == id))
        };
        self.hosts.iter().filter(|host| !host.is_liar && stays(host.config.id)).find_map(|host| {
            let id = host.config.id;
            let Some(process) = &host.process else { return Some(format!("{id} is down")) };
            let status = process.engine.status();
            let is_done = process.has_probed
                && process.waiting == 0
                && status.time_ms >= WALL_MS + SKEW_MS + self.plan.heal_ms
                && (self.plan.has_server || status.epoch == u64::from(self.change.is_some()));
            (!is_done).then(|| format!("{id} has {} requests left at {status:?}", process.waiting))
        })
    }

    fn crash(&mut self, host: usize, longest_ms: u64) {
        if self.process(host).is_none() || !self.plan.crashes.take() {
            return;
        }
        self.count_refusals(host);
        self.count("crashes", 1);
        if let Some(host) = self.hosts.get_mut(host) {
            host.crash(&mut self.rng);
        }
        let down_ms = self.rng.below(longest_ms);
        self.after(down_ms, Event::Start { host });
    }

    fn send(&mut self, index: usize, to: bft::MemberId, bytes: Bytes) -> Result<(), String> {
        let from = self.id(index);
        let mut sends = Vec::new();
        let is_liar = self.checker.liars.contains(&from);
        if !is_liar {
            self.checker.sent(from, &bytes)?;
        }
        if to == from {
            self.after(0, Event::Deliver { host: index, from, bytes });
        } else if is_liar {
            self.adversary.say(from, to, &bytes, &mut sends);
        } else {
            sends.push((to, bytes));
        }
        self.transmit(index, sends);
        Ok(())
    }

    fn transmit(&mut self, index: usize, sends: liar::Sends) {
        let from = self.id(index);
        let side = self.hosts.get(index).map(|host| host.side);
        for (to, bytes) in sends.into_iter().filter(|(to, _)| *to != from) {
            for host in 0..self.hosts.len() {
                let receiver = self.hosts.get(host).filter(|host| host.config.id == to);
                let is_reached = receiver.is_some_and(|host| Some(host.side) == side);
                if is_reached && (self.loss == 0 || !self.rng.one_in(self.loss)) {
                    let delay_ms = 1 + self.rng.below(self.delay_ms);
                    self.after(delay_ms, Event::Deliver { host, from, bytes: bytes.clone() });
                }
            }
        }
    }

    fn after(&mut self, delay_ms: u64, event: Event) {
        self.events.push(self.now_ms + delay_ms, event);
    }

    fn id(&self, index: usize) -> bft::MemberId {
        self.hosts.get(index).map_or(0, |host| host.config.id)
    }

    fn now(&self, index: usize) -> bft::Now {
        let wall_ms = self.hosts.get(index).map_or(0, |host| host.wall_ms);
        bft::Now { mono_ms: self.now_ms, wall_ms: wall_ms + self.now_ms }
    }

    fn process(&mut self, index: usize) -> Option<&mut Process> {
        self.hosts.get_mut(index)?.process.as_mut()
    }

    fn is_running(&self, index: usize, incarnation: u64) -> bool {
        self.hosts
            .get(index)
            .is_some_and(|host| host.incarnation == incarnation && host.process.is_some())
    }

    fn count(&mut self, name: &str, count: u64) {
        *self.counts.entry(name.to_owned()).or_default() += count;
    }

    fn count_refusals(&mut self, index: usize) {
        let honest = self.hosts.get(index).filter(|host| !host.is_liar);
        let process = honest.and_then(|host| host.process.as_ref());
        let refusals = process.map(|process| process.engine.refusals().clone());
        for ((_, reason), count) in refusals.unwrap_or_default() {
            self.count(&format!("refused: {}", reason.name()), count);
        }
    }
}
