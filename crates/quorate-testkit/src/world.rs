//! The simulation: members, the network, clients and one event queue.

use std::{
    any::Any,
    collections::{BTreeMap, VecDeque},
    panic::{AssertUnwindSafe, catch_unwind},
};

use quorate::{StateMachine, simulation};
use quorate_node::{PeerInfo, PeerMessage};
use quorate_raft::NodeId;
use quorate_sim_kit::EventQueue;
use quorate_vfs::CrashStyle;

use crate::{
    Random, Test,
    clients::{Client, Heard},
    deploy::{self, Deploy},
    draft::{Draft, MS, Network, SECOND},
    failure::{Breach, Promise},
    judge::Judges,
    machines::Machines,
    member::{Member, Side},
    operator::Operator,
    recorder::State,
    story::{Story, in_group},
};

/// The interval of a member's tick, which drives snapshots in flight.
const TICK_NS: u64 = 200 * MS;
/// The longest scheduling delay of a thread.
const THREAD_DELAY_NS: u64 = 40_000;
/// The longest duration of a sync.
const SYNC_NS: u64 = 2 * MS;
/// The longest duration of a sync on a slow disk.
const SLOW_SYNC_NS: u64 = 800 * MS;
/// After this long without a successful reply, the operations not yet started are dropped.
const SILENCE_NS_MAX: u64 = 60 * SECOND;
/// After the last fault, and the operator's last step, every client must get an answer within this
/// time.
const PROGRESS_NS: u64 = 60 * SECOND;

/// A scheduled event.
#[derive(Debug)]
pub(crate) enum Event {
    /// An event for a member's process, identified by the member and its boot count.
    Member(usize, u64, Happening),
    /// A client's next turn.
    Client(usize),
    /// The fault of this number begins.
    Fault(usize),
    /// A member starts, if it does not run.
    Start(usize),
    /// The operator's next turn.
    Operator,
    /// The deploy's next turn.
    Deploy,
}

/// An event for a process.
#[derive(Debug)]
pub(crate) enum Happening {
    Round(Side),
    Tick,
    Message(NodeId, PeerMessage),
    Connected(usize, NodeId, PeerInfo),
    Disconnected(usize),
}

/// The state of one run.
pub(crate) struct World<'a, T: Test> {
    pub(crate) test: &'a T,
    pub(crate) draft: &'a Draft,
    pub(crate) now: u64,
    queue: EventQueue<u64, Event>,
    pub(crate) random: Random,
    pub(crate) network: Network,
    /// The time until which each directed link is cut.
    pub(crate) cuts: BTreeMap<(usize, usize), u64>,
    /// The arrival time of the last message on each lane.
    pub(crate) last_arrivals: BTreeMap<(usize, usize, bool), u64>,
    /// The time at which a member learns of a peer's last crash, by member and peer.
    pub(crate) disconnections: BTreeMap<(usize, usize), u64>,
    pub(crate) members: Vec<Member<T::Machine>>,
    pub(crate) clients: Vec<Client>,
    pub(crate) operator: Operator,
    pub(crate) deploy: Deploy,
    pub(crate) heard: Heard<T>,
    /// The operations that no client has started.
    pub(crate) operations: VecDeque<u64>,
    pub(crate) proposals: u64,
    /// The time of the last successful reply.
    pub(crate) answered_at: u64,
    pub(crate) judges: Judges<'a, T>,
    pub(crate) story: Story,
    healed_at: Option<u64>,
    /// Whether the last clients of the further groups have begun.
    asks_replicas: bool,
    /// A disaster may cut a history short, so it has checks of its own in place of the judges.
    pub(crate) is_in_disaster: bool,
}

/// Runs a draft until it ends or a promise breaks. Returns the outcome and the trace.
pub(crate) fn run<T: Test>(test: &T, draft: &Draft) -> (Result<(), Breach>, Story) {
    let mut world = None;
    let outcome = catch_unwind(AssertUnwindSafe(|| world.insert(World::new(test, draft)).run()));
    let story = world.map_or_default(|world| world.story);
    let outcome = outcome.unwrap_or_else(|panic| {
        Err(Breach::new(Promise::Survives, format!("A panic: {}", words(&*panic))))
    });
    (outcome, story)
}

fn words(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message")
}

fn ended(number: usize, error: &anyhow::Error) -> Breach {
    Breach::new(
        Promise::Survives,
        format!("member {} stopped with an error: {error:#}", number + 1),
    )
}

impl<'a, T: Test> World<'a, T> {
    fn new(test: &'a T, draft: &'a Draft) -> Self {
        let judges = Judges::new(test, draft);
        let earlier = test.earlier_machine().map(|machine| machine.declared_version());
        let mut deploy = Deploy::new(draft, earlier, judges.first.declared_version());
        let mut world = Self {
            test,
            draft,
            now: 0,
            queue: EventQueue::default(),
            random: Random::fork(draft.seed, 1),
            network: draft.network,
            cuts: BTreeMap::new(),
            last_arrivals: BTreeMap::new(),
            disconnections: BTreeMap::new(),
            members: (0..draft.members).map(|number| Member::new(draft, number)).collect(),
            clients: Vec::new(),
            operator: Operator::new(draft),
            heard: Heard::<T>::default(),
            operations: deploy.take_operations(),
            deploy,
            proposals: 0,
            answered_at: 0,
            judges,
            story: Story::default(),
            healed_at: None,
            asks_replicas: false,
            is_in_disaster: false,
        };
        world.members.iter_mut().for_each(|member| member.runs_earlier = earlier.is_some());
        if !world.deploy.is_done() {
            world.put(0, Event::Deploy);
        }
        for member in 0..draft.members {
            let at = world.random.below(50 * MS);
            world.put(at, Event::Start(member));
        }
        for (number, fault) in draft.faults.iter().enumerate() {
            world.put(fault.at, Event::Fault(number));
        }
        for number in 0..draft.clients {
            let has_session = number % 2 == 0;
            world.add_client(Client::new(number % draft.members, has_session), SECOND);
        }
        if !world.operator.is_idle() {
            world.put(0, Event::Operator);
        }
        world
    }

    /// Schedules an event.
    pub(crate) fn put(&mut self, at: u64, event: Event) {
        self.queue.push(at.max(self.now), event);
    }

    fn run(&mut self) -> Result<(), Breach> {
        while !self.is_over() {
            self.step()?;
        }
        self.judges.finish()?;
        crate::disaster::play(self)
    }

    /// Handles the next event.
    fn step(&mut self) -> Result<(), Breach> {
        if self.healed_at.is_none() && self.is_calm() {
            self.heal();
        }
        if self.healed_at.is_some() && self.operator.is_idle() && !self.asks_replicas {
            self.asks_replicas = true;
            self.ask_all_replicas();
        }
        let since = self.healed_at.map(|at| at.max(self.operator.done_at));
        let is_late = since.is_some_and(|at| self.now > at + PROGRESS_NS);
        if is_late || !self.advance(u64::MAX)? { Err(self.no_progress()) } else { Ok(()) }
    }

    /// Handles the next event, if there is one up to the time `end`.
    pub(crate) fn advance(&mut self, end: u64) -> Result<bool, Breach> {
        let Some((at, event)) = self.queue.pop() else { return Ok(false) };
        if at > end {
            self.queue.push(at, event);
            return Ok(false);
        }
        self.now = at;
        match event {
            Event::Member(member, boot, what) => self.happen(member, boot, what)?,
            Event::Client(client) => self.turn(client)?,
            Event::Fault(number) => self.begin_fault(number),
            Event::Start(member) => self.start(member)?,
            Event::Operator => self.operate()?,
            Event::Deploy => self.roll()?,
        }
        Ok(true)
    }

    /// Whether the faults are over, and the clients have finished or are stalled.
    fn is_calm(&self) -> bool {
        let is_idle = self.operations.is_empty() && self.clients.iter().all(Client::is_idle);
        let is_silent = self.now > self.answered_at + SILENCE_NS_MAX;
        self.now >= self.draft.calm_at() && ((is_idle && self.deploy.is_done()) || is_silent)
    }

    /// Ends all faults, and adds a client at each member that retries until it is answered.
    fn heal(&mut self) {
        let left_out = self.operations.len();
        if left_out > 0 {
            let told = format!("no client gets a reply: {left_out} operations are skipped");
            self.story.tell(self.now, told);
        }
        self.story.tell(self.now, "all faults have ended: every member must now answer");
        self.healed_at = Some(self.now);
        self.network = Network::CALM;
        self.cuts.clear();
        self.operations.clear();
        for number in 0..self.members.len() {
            if let Some(member) = self.members.get_mut(number) {
                (member.paused_until, member.slow_until) = (0, 0);
            }
            self.put(self.now + MS, Event::Start(number));
            self.add_client(Client::insisting(number, 0), self.now + SECOND);
        }
        self.plan(|placement| placement.await_all());
    }

    /// Whether all clients have their answers, and all members have applied the whole log.
    fn is_over(&self) -> bool {
        let last = self.judges.first.last();
        self.asks_replicas
            && self.deploy.is_done()
            && self.operations.is_empty()
            && self.operator.is_idle()
            && self.clients.iter().all(Client::is_idle)
            && self.members.iter().all(|member| member.index(0) == Some(last))
            && self.unsettled_replicas().is_empty()
    }

    fn no_progress(&self) -> Breach {
        let waits = |(number, client): (usize, &Client)| {
            let said = format!("client {} waits at member {}", number + 1, client.member + 1);
            (!client.is_idle()).then_some(said)
        };
        let waiting = self.clients.iter().enumerate().filter_map(waits);
        let shows = |(number, member): (usize, &Member<T::Machine>)| {
            format!("member {} is at index {}", number + 1, member.index(0).unwrap_or(0))
        };
        let states = self.members.iter().enumerate().map(shows);
        let all: Vec<_> = waiting
            .chain(self.operator.waits())
            .chain(self.deploy.waits())
            .chain(states)
            .chain(self.unsettled_replicas())
            .collect();
        let seconds = PROGRESS_NS / SECOND;
        let evidence = format!("{seconds} s after the last fault: {}", all.join(", "));
        Breach::new(Promise::Progress, evidence)
    }

    fn happen(&mut self, number: usize, boot: u64, what: Happening) -> Result<(), Breach> {
        let now = self.now;
        let Some(member) = self.members.get_mut(number) else { return Ok(()) };
        if member.boots != boot || member.running.is_none() {
            return Ok(());
        }
        if member.paused_until > now {
            let until = member.paused_until;
            self.put(until, Event::Member(number, boot, what));
            return Ok(());
        }
        member.tell_time(now);
        if let Some(running) = member.running.as_ref().filter(|_| self.draft.groups > 0) {
            running.machines.restock(|| deploy::machine(self.test, member.runs_earlier));
        }
        let outcome = match what {
            Happening::Round(side) => {
                member.running.as_mut().map_or(Ok(()), |running| running.round(side, now))
            }
            Happening::Tick => {
                let ticked =
                    member.running.as_ref().map_or(Ok(()), |it| simulation::tick(&it.member));
                self.put(now + TICK_NS, Event::Member(number, boot, Happening::Tick));
                if ticked.is_err() && self.operator.removes(number) {
                    self.story.tell(now, format!("member {} learns of its removal", number + 1));
                    self.crash(number, CrashStyle::LoseAll, now + SECOND);
                    return Ok(());
                }
                self.watch_replicas(number)?;
                ticked
            }
            Happening::Message(from, message) => {
                self.arrive(from, number, message);
                Ok(())
            }
            Happening::Connected(peer, id, peer_info) => {
                self.connect(number, peer, id, peer_info);
                Ok(())
            }
            Happening::Disconnected(peer) => {
                self.disconnect(number, peer);
                Ok(())
            }
        };
        outcome.map_err(|error| ended(number, &error))?;
        self.after_event(number)
    }

    /// Follows up an event at a member: runs the checker, sends the member's messages, delivers
    /// replies, and schedules its next rounds.
    pub(crate) fn after_event(&mut self, number: usize) -> Result<(), Breach> {
        if let Some(running) = self.members.get_mut(number).and_then(|it| it.running.as_mut()) {
            running.poll_calls();
        }
        for (group, judge) in self.judges.all().filter(|_| !self.is_in_disaster) {
            let outcome = judge.look();
            for (member, index) in std::mem::take(&mut judge.restores) {
                let id = member + 1;
                let of = in_group(group);
                self.story.tell(
                    self.now,
                    format!("member {id} restores a snapshot of index {index}{of}"),
                );
            }
            outcome.map_err(|breach| breach.of_group(group))?;
        }
        self.send_all(number);
        self.hear()?;
        self.plan_rounds(number);
        self.note_leader(number);
        Ok(())
    }

    fn note_leader(&mut self, number: usize) {
        let member = self.members.get_mut(number);
        let Some(running) = member.and_then(|member| member.running.as_mut()) else { return };
        let term = running.sides.replica.status.leads();
        if term.is_some() && !running.leads {
            let term = term.map_or(0, |term| term.0);
            self.story.tell(self.now, format!("member {} leads term {term}", number + 1));
        }
        running.leads = term.is_some();
    }

    fn plan_rounds(&mut self, number: usize) {
        let now = self.now;
        for side in Side::ALL {
            let Some(member) = self.members.get_mut(number) else { return };
            let boot = member.boots;
            let lasts = match side {
                Side::Log if member.slow_until > now => SLOW_SYNC_NS,
                Side::Log | Side::Beside => SYNC_NS,
                Side::Raft | Side::Apply | Side::Groups => THREAD_DELAY_NS,
            };
            let earliest = match side {
                Side::Apply => member.backlog_until,
                Side::Beside => member.busy_until,
                Side::Raft | Side::Log | Side::Groups => 0,
            };
            let Some(running) = &mut member.running else { return };
            let Some(due) = running.due(side, now) else { continue };
            let at = due.max(earliest) + self.random.below(lasts);
            if running.plan(side, at) {
                self.put(at, Event::Member(number, boot, Happening::Round(side)));
            }
        }
    }

    /// Starts a member, and connects it with the running ones.
    fn start(&mut self, number: usize) -> Result<(), Breach> {
        let now = self.now;
        let Some(member) = self.members.get_mut(number).filter(|member| member.running.is_none())
        else {
            return Ok(());
        };
        let who = format!("member {} starts", number + 1);
        let mut survivors = BTreeMap::new();
        for (group, machine) in std::mem::take(&mut member.survivors) {
            let index = if self.is_in_disaster {
                Ok(machine.applied_on_disk().unwrap_or(0))
            } else {
                self.judges.of(group).reopened(&who, &machine)
            };
            let index = index.map_err(|breach| breach.of_group(group))?;
            survivors.insert(group, State { machine, index });
        }
        let machines = Machines::new(number, self.judges.records(), survivors);
        machines.restock(|| deploy::machine(self.test, member.runs_earlier));
        let outcome = member.start(now, machines);
        let boot = member.boots;
        outcome.map_err(|error| ended(number, &error))?;
        if member.running.is_none() {
            return Ok(());
        }
        self.story.tell(now, who);
        self.put(now + TICK_NS, Event::Member(number, boot, Happening::Tick));
        for peer in (0..self.members.len()).filter(|peer| *peer != number) {
            self.introduce(number, peer);
            self.introduce(peer, number);
        }
        self.after_event(number)
    }
}

#[cfg(test)]
mod recovery_tests;
#[cfg(test)]
mod sharing_tests;
#[cfg(test)]
mod tests;
