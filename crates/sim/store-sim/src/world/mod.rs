//! The event loop. One event runs at a time: a round, a job, a packet, an order or a fault.

mod cluster;
mod directory;
mod faults;
mod host;
mod illness;
mod lasting;
mod network;
mod placement;
mod table;

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use quorate_etcd_kv::StoreTable;
use quorate_sim_kit::{EventQueue, Quota};
use quorate_tikv_region::{RegionDescriptor, StoreId};
use quorate_tikv_store::{JobKind, RegionMachine, StoreEvent};

pub use self::{cluster::StoreCluster, table::RegionLocation};
pub(crate) use self::{faults::Fault, host::Host, illness::Illness, placement::Order};
use self::{network::Network, placement::Placement};
use crate::{
    Breach, StoreCheck, StorePlan, StoreRun, StoreWorkload,
    checks::{Invariants, unquiet, unsettled},
    plan::MS,
};

/// The time limit of each phase after the faults.
const PHASE_NS: u64 = 60_000 * MS;
/// A leader keeps its log for so long after it last heard from the receiver of a snapshot.
const HOLD_NS: u64 = 60_000 * MS;
/// The interval between audits, which read all engines.
const AUDIT_GAP_NS: u64 = 200 * MS;
/// More rounds than this in one run mean that a store spins.
const ROUNDS_MAX: u64 = 1_000_000;

enum Event {
    Packet { from: StoreId, to: StoreId, packet: Bytes },
    Job(StoreId, u64),
    Start(StoreId),
    Reconnect(StoreId, StoreId),
    Clients,
    Order,
    Fault,
    Audit,
    Tend,
}

struct World<'a> {
    plan: &'a StorePlan,
    workload: &'a mut dyn StoreWorkload,
    machine: Arc<dyn RegionMachine>,
    initial_regions: Vec<RegionDescriptor>,
    cluster: StoreCluster,
    network: Network,
    placement: Placement,
    invariants: Invariants,
    events: EventQueue<u64, Event>,
    faults_left: Quota,
    orders_left: Quota,
    rounds: u64,
    hash: u64,
    is_healed: bool,
    /// Whether the phase of lasting faults runs.
    is_lasting: bool,
    /// The time from which a full store must get no entries.
    spared_from: u64,
    /// The numbers of the stores' starts and steps.
    store_table: StoreTable,
}

/// Runs `plan` with `workload`, up to the first check that fails.
pub fn simulate(plan: &StorePlan, workload: &mut dyn StoreWorkload) -> StoreRun {
    let mut world = World::new(plan, workload);
    let outcome = catch_unwind(AssertUnwindSafe(|| world.run()));
    let outcome = outcome.unwrap_or_else(|_| Err(StoreCheck::Failure.breach("a panic")));
    let StoreCluster { hosts, mut coverage, trace, now, .. } = world.cluster;
    for host in hosts.values() {
        host.count(&mut coverage);
    }
    coverage.add("rounds", world.rounds);
    let dated = |it: Breach| it.check.breach(format!("at {} ms: {}", now / MS, it.detail));
    let breach = outcome.err().map(dated);
    StoreRun { breach, hash: world.hash, coverage, trace: trace.unwrap_or_default() }
}

impl<'a> World<'a> {
    fn new(plan: &'a StorePlan, workload: &'a mut dyn StoreWorkload) -> Self {
        let mut cluster = StoreCluster::new(plan);
        let (placement, initial_regions) =
            Placement::new(plan, workload.boundaries(), &mut cluster.rng);
        cluster.table.bootstrap(&initial_regions);
        Self {
            plan,
            machine: workload.machine(),
            workload,
            initial_regions,
            cluster,
            network: Network::default(),
            placement,
            invariants: Invariants::default(),
            events: EventQueue::default(),
            faults_left: plan.fault_quota,
            orders_left: plan.order_quota,
            rounds: 0,
            hash: 0,
            is_healed: false,
            is_lasting: false,
            spared_from: u64::MAX,
            store_table: StoreTable::default(),
        }
    }

    fn run(&mut self) -> Result<(), Breach> {
        for store in self.cluster.stores() {
            self.schedule(0, Event::Start(store));
        }
        for event in [Event::Clients, Event::Order, Event::Fault, Event::Audit] {
            self.schedule(250 * MS, event);
        }
        self.advance_to(self.plan.faults_end)?;
        self.heal();
        self.wait_until_served()?;
        self.wait_until_quiet()?;
        if self.plan.lasting_ns > 0 {
            if self.run_lasting_faults()? {
                self.wait_until_served()?;
                self.wait_until_quiet()?;
            } else {
                self.finish_requests()?;
            }
        }
        self.cluster.coverage.add("regions", self.cluster.table.iter().count() as u64);
        self.workload.check()
    }

    fn unsettled(&self) -> Option<String> {
        unsettled(&self.cluster, &*self.machine)
    }

    fn wait_until_served(&mut self) -> Result<(), Breach> {
        self.wait_until(|world| world.unsettled())?;
        self.finish_requests()
    }

    fn finish_requests(&mut self) -> Result<(), Breach> {
        self.wait_until(|world| {
            let is_served = world.workload.finish(&mut world.cluster);
            (!is_served).then(|| "a region does not serve".to_owned())
        })
    }

    fn wait_until_quiet(&mut self) -> Result<(), Breach> {
        // Periodic checksums keep a small cluster awake.
        let falls_quiet = self.plan.config.checksum_interval.is_none();
        self.wait_for(PHASE_NS + HOLD_NS, |world| {
            let waiting = || world.placement.unanswered();
            let awake = || falls_quiet.then(|| unquiet(&world.cluster)).flatten();
            world.unsettled().or_else(waiting).or_else(awake)
        })?;
        self.audit()
    }

    /// Runs until `obstacle` returns `None`.
    fn wait_until(&mut self, obstacle: impl Fn(&mut Self) -> Option<String>) -> Result<(), Breach> {
        self.wait_for(PHASE_NS, obstacle)
    }

    fn wait_for(
        &mut self,
        limit_ns: u64,
        obstacle: impl Fn(&mut Self) -> Option<String>,
    ) -> Result<(), Breach> {
        let deadline = self.cluster.now + limit_ns;
        while let Some(obstacle) = obstacle(self) {
            StoreCheck::Liveness.require(self.cluster.now < deadline, || obstacle)?;
            self.advance_to(self.cluster.now + 100 * MS)?;
        }
        Ok(())
    }

    fn advance_to(&mut self, end: u64) -> Result<(), Breach> {
        loop {
            let round = self.next_round();
            let event_at = self.events.next_at().unwrap_or(u64::MAX);
            let at = round.map_or(event_at, |(at, _)| at.min(event_at));
            // No two events share an instant, so the history's order is the real one.
            self.cluster.now = at.min(end).max(self.cluster.now + 1);
            if at > end {
                return Ok(());
            } else if let Some((_, store)) = round.filter(|(at, _)| *at < event_at) {
                self.round(store)?;
            } else if let Some((_, event)) = self.events.pop() {
                self.handle(event)?;
            }
        }
    }

    fn next_round(&mut self) -> Option<(u64, StoreId)> {
        let odds = self.odds(self.plan.delay_odds);
        let StoreCluster { hosts, rng, now, .. } = &mut self.cluster;
        let due = hosts.iter_mut().filter_map(|(id, host)| {
            let process = host.process.as_mut()?;
            if !process.is_called && process.store.has_input() {
                let wait = if rng.one_in(odds) { 10 * MS } else { MS / 2 };
                process.round_at = process.round_at.min(*now + rng.between(0, wait));
                process.is_called = true;
            }
            Some((process.round_at.max(host.paused_until), *id))
        });
        due.min()
    }

    /// The odds of a fault: `odds` before healing, and 0 after it.
    fn odds(&self, odds: u64) -> u64 {
        if self.is_healed { 0 } else { odds }
    }

    fn schedule(&mut self, delay: u64, event: Event) {
        self.events.push(self.cluster.now + delay, event);
    }

    fn handle(&mut self, event: Event) -> Result<(), Breach> {
        match event {
            Event::Packet { from, to, packet } => self.deliver(from, to, packet),
            Event::Job(store, number) => self.run_job(store, number),
            Event::Start(store) => self.start(store)?,
            Event::Reconnect(store, other) => self.reconnect(store, other),
            Event::Audit => {
                self.audit()?;
                self.schedule(AUDIT_GAP_NS, event);
            }
            Event::Fault if self.is_healed => {}
            Event::Clients | Event::Order | Event::Tend if self.is_healed && !self.is_lasting => {}
            Event::Tend => self.tend(),
            Event::Clients => {
                self.workload.act(&mut self.cluster);
                self.schedule(MS, event);
            }
            Event::Order => {
                // Moves to an ill store wait long, and must not take a tiny limit from the clients.
                let orders_max = self.plan.config.requests_max as u64 / 4;
                let has_room = !self.is_lasting || self.placement.unanswered < orders_max;
                if has_room && self.orders_left.take() {
                    self.placement.order(self.plan, &mut self.cluster);
                }
                let gap = self.cluster.rng.between(0, 2 * self.plan.order_gap);
                self.schedule(gap, event);
            }
            Event::Fault => {
                self.inject(None);
                let gap = self.cluster.rng.between(0, 2 * self.plan.fault_gap);
                self.schedule(gap, event);
            }
        }
        Ok(())
    }

    fn round(&mut self, store: StoreId) -> Result<(), Breach> {
        self.rounds += 1;
        StoreCheck::Liveness.require(self.rounds < ROUNDS_MAX, || "the stores spin".into())?;
        let now = self.cluster.now;
        self.hash = quorate_random::mix(self.hash ^ now);
        let may_be_brief = self.cluster.rng.one_in(self.plan.brief_odds);
        let Some(process) = self.cluster.process(store) else { return Ok(()) };
        process.store.handle().set_feature_level(self.plan.level(store, now));
        let elapsed = Duration::from_nanos(now - process.started);
        // As on threads: input triggers a brief round, and a deadline a full one.
        let outcome = if may_be_brief && elapsed < process.store.next_deadline() {
            process.store.brief_round(elapsed)
        } else {
            process.store.round(elapsed)
        };
        let deadline = u64::try_from(process.store.next_deadline().as_nanos()).unwrap_or(u64::MAX);
        process.round_at = process.started.saturating_add(deadline).max(now + MS / 20);
        process.is_called = false;
        let output = process.take_output();
        for (to, lane, packet) in output.packets {
            if now < self.plan.level_rise {
                network::check_first_level(&packet)?;
            }
            self.check_spared(store, to, &packet)?;
            self.send(store, to, lane, packet);
        }
        for (kind, job) in output.jobs {
            self.queue_job(store, kind, job);
        }
        self.workload.collect(&mut self.cluster)?;
        if let Err(error) = outcome {
            return self.failed(store, &error);
        }
        self.observe(store, &output.events)
    }

    fn observe(&mut self, store: StoreId, events: &[StoreEvent]) -> Result<(), Breach> {
        self.placement.collect(&mut self.cluster)?;
        if events.is_empty() {
            return Ok(());
        }
        for event in events {
            self.cluster.note(|| format!("store {store}: {event:?}"));
        }
        self.take_notices(store, events);
        self.workload.observe(store, events);
        self.cluster.table.merge(events)?;
        let has_changed = self.invariants.observe(&mut self.cluster, store, events)?;
        if let Some(leader) = self.cluster.table.replaced_leader.take()
            && self.cluster.rng.one_in(self.odds(self.plan.strand_odds))
        {
            self.apply_fault(Fault::Isolate, leader);
        }
        if has_changed && self.cluster.rng.one_in(self.odds(self.plan.ambush_odds)) {
            let is_here = self.cluster.rng.one_in(2);
            self.inject(is_here.then_some(store));
        }
        Ok(())
    }

    fn audit(&mut self) -> Result<(), Breach> {
        for (store, host) in &self.cluster.hosts {
            // The store's own reads and compactions should be the first to find the damage.
            if self.is_healed || !host.is_flipped {
                self.invariants.audit(*store, host, &*self.machine)?;
            }
        }
        Ok(())
    }

    fn queue_job(&mut self, store: StoreId, kind: JobKind, job: quorate_tikv_store::StoreJob) {
        let odds = self.odds(self.plan.delay_odds);
        let number = self.events.pushed();
        let StoreCluster { hosts, rng, now, .. } = &mut self.cluster;
        let Some(host) = hosts.get_mut(&store) else { return };
        let usual = if kind == JobKind::Log { MS } else { 6 * MS };
        let longest = if rng.one_in(odds) { 40 * usual } else { usual };
        let stalled = host.stalled_until.get(&kind).map_or(0, |until| until.saturating_sub(*now));
        let delay = stalled + rng.between(MS / 20, longest + host.job_delay);
        if let Some(process) = &mut host.process {
            process.jobs.insert(number, (kind, job));
        }
        self.schedule(delay, Event::Job(store, number));
    }

    fn run_job(&mut self, store: StoreId, number: u64) {
        let Some(host) = self.cluster.hosts.get_mut(&store) else { return };
        let Some(process) = &mut host.process else { return };
        let Some((kind, job)) = process.jobs.remove(&number) else { return };
        if host.illness.is_some_and(|illness| illness.hangs(kind)) {
            process.jobs.insert(number, (kind, job));
            return self.schedule(100 * MS, Event::Job(store, number));
        }
        if let Some(copy) = host.copy.as_mut().filter(|_| kind == JobKind::Log) {
            copy.note_log_write(self.cluster.now);
        }
        job();
        let odds = self.odds(self.plan.install_cut_odds);
        if kind == JobKind::Snapshot && self.cluster.rng.one_in(odds) {
            self.apply_fault(Fault::PowerCut, store);
        }
    }
}
