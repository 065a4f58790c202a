//! The cluster: its nodes, the network between them, the clock, and the visitor's actions.
//!
//! Each link has a fixed latency, so messages keep their order unless one is delayed. Within a
//! millisecond, messages arrive first, then timers expire, and then the visitor acts.

use std::collections::BTreeSet;

use quorate_raft::{Membership, Message, NodeId, Role, Verdict};
use quorate_random::mix;

use crate::{
    node::{Clock, Input, Node},
    packet::{Flight, Packet},
    rules::{Before, Note, Step},
    run::{Action, Run, STEPS_MAX, Setup},
    safety::{Checker, Violation},
    trace::{Happening, Scene, Trace},
};

/// A link's latency is one of the [`LATENCY_SPREAD_MS`] values from this on.
const LATENCY_MS_MIN: u64 = 16;
const LATENCY_SPREAD_MS: u64 = 6;
/// The time that the action `delay` adds.
const DELAY_MS: u64 = 50;

#[derive(Debug)]
pub(crate) struct World {
    pub(crate) now_ms: u64,
    pub(crate) nodes: Vec<Node>,
    /// In order of their ids.
    pub(crate) flying: Vec<Flight>,
    pub(crate) violation: Option<Violation>,
    /// The record of the steps since [`Self::begin_trace`].
    pub(crate) trace: Option<Trace>,
    setup: Setup,
    clock: Clock,
    /// The cut links, each with the lower id first.
    cuts: BTreeSet<(NodeId, NodeId)>,
    checker: Checker,
    steps: usize,
    messages: u64,
    writes: u64,
    reads: u64,
}

/// The next thing that happens without an action: a place in `flying`, or a node's timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    Flight(usize),
    Timer(NodeId),
}

impl World {
    /// A new cluster whose clock runs.
    pub(crate) fn timed(setup: Setup) -> Self {
        Self::new(setup, Clock::Running)
    }

    pub(crate) fn new(setup: Setup, clock: Clock) -> Self {
        let mut world = Self {
            now_ms: 0,
            nodes: Vec::new(),
            flying: Vec::new(),
            violation: None,
            trace: None,
            setup,
            clock,
            cuts: BTreeSet::new(),
            checker: Checker::default(),
            steps: 0,
            messages: 0,
            writes: 0,
            reads: 0,
        };
        (1..=setup.nodes).for_each(|id| world.add_node(NodeId(id)));
        world
    }

    /// Plays `run` up to `until_ms`, and traces the steps after `after_ms`.
    pub(crate) fn play(run: &Run, after_ms: u64, until_ms: u64) -> Self {
        let mut world = Self::timed(run.setup);
        let mut actions = run.actions.iter().peekable();
        let mut play_until = |world: &mut Self, end_ms| {
            while let Some((at_ms, action)) = actions.next_if(|(at_ms, _)| *at_ms <= end_ms) {
                world.run_until(*at_ms);
                world.act(action);
            }
            world.run_until(end_ms);
        };
        play_until(&mut world, after_ms);
        world.begin_trace();
        play_until(&mut world, until_ms);
        world
    }

    pub(crate) fn begin_trace(&mut self) {
        let scene = Scene { nodes: &self.nodes, flying: &self.flying, cuts: &self.cuts };
        self.trace = Some(Trace::new(self.now_ms, &scene));
    }

    /// Whether a violation or the limit on steps has ended the run.
    pub(crate) fn has_ended(&self) -> bool {
        self.violation.is_some() || self.steps >= STEPS_MAX
    }

    pub(crate) fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }

    pub(crate) fn node_mut(&mut self, id: NodeId) -> Option<&mut Node> {
        self.nodes.iter_mut().find(|node| node.id == id)
    }

    /// Lets everything happen that is due up to `end_ms`.
    pub(crate) fn run_until(&mut self, end_ms: u64) {
        while !self.has_ended() {
            let Some((due_ms, due)) = self.next_due().filter(|(due_ms, _)| *due_ms <= end_ms)
            else {
                self.now_ms = self.now_ms.max(end_ms);
                return;
            };
            self.now_ms = self.now_ms.max(due_ms);
            match due {
                Due::Flight(place) => self.arrive(place),
                Due::Timer(id) => self.step(id, Input::Wake, None),
            }
        }
    }

    /// Carries out an action now. One that does not apply is a step that says why.
    pub(crate) fn act(&mut self, action: &Action) {
        if self.has_ended() {
            return;
        }
        if let Err(reason) = self.try_act(action) {
            self.announce(None, format!("Nothing happens: {reason}."));
        }
    }

    fn try_act(&mut self, action: &Action) -> Result<(), String> {
        match *action {
            Action::Write(id) => {
                self.running(id)?;
                self.writes += 1;
                self.step(id, Input::Write(self.writes), None);
            }
            Action::Read(id) => {
                self.running(id)?;
                self.reads += 1;
                self.checker.begin_read(self.reads);
                self.step(id, Input::Read(self.reads), None);
            }
            Action::Crash(id) => {
                self.running(id)?.crash(0);
                let text = format!(
                    "Node {id} crashes, and only its disk remains. It may forget what is committed \
                     (figure 2)."
                );
                self.announce(Some(id), text);
            }
            Action::Restart(id) => {
                if self.existing(id)?.core().is_some() {
                    return Err(format!("node {id} is running"));
                }
                self.restart(id);
            }
            Action::Timeout(id) => {
                let node = self.running(id)?;
                if node.timer.is_none() {
                    return Err(format!("node {id} has no election timer"));
                }
                node.expire_election_timer();
                self.step(id, Input::Wake, None);
            }
            Action::Compact(id) => {
                self.running(id)?;
                self.step(id, Input::Compact, None);
            }
            Action::Isolate(id) => {
                self.existing(id)?;
                let others = self.nodes.iter().map(|node| node.id).filter(|other| *other != id);
                self.cuts.extend(others.map(|other| link(id, other)));
                self.lose_cut_messages();
                self.announce(None, format!("All links of node {id} are cut."));
            }
            Action::Cut(one, other) => {
                self.existing(one)?;
                self.existing(other)?;
                self.cuts.insert(link(one, other));
                self.lose_cut_messages();
                self.announce(None, format!("The link between nodes {one} and {other} is cut."));
            }
            Action::Mend(one, other) => {
                self.existing(one)?;
                self.existing(other)?;
                self.cuts.remove(&link(one, other));
                self.announce(None, format!("The link between nodes {one} and {other} works."));
            }
            Action::Heal => {
                self.cuts.clear();
                self.announce(None, "All links work again.".to_owned());
            }
            Action::Drop(id) => {
                let packet = self.flying.remove(self.place_of(id)?).packet;
                self.report_snapshot(&packet, false);
                self.announce(None, format!("{} is dropped.", describe(&packet)));
            }
            Action::Delay(id) => {
                let place = self.place_of(id)?;
                if let Some(flight) = self.flying.get_mut(place) {
                    flight.due_ms = flight.due_ms.map(|due_ms| due_ms + DELAY_MS);
                    let text = format!("{} is delayed by {DELAY_MS} ms.", describe(&flight.packet));
                    self.announce(None, text);
                }
            }
            Action::Voters(ref voters) => {
                let views = self.nodes.iter().filter_map(Node::view);
                let leaders = views.filter(|view| view.role == Role::Leader);
                let leader = leaders.max_by_key(|view| view.term).ok_or("there is no leader")?.id;
                self.step(leader, Input::Change(&Membership::of_voters(voters.clone())), None);
            }
        }
        Ok(())
    }

    /// Starts a node that is down.
    pub(crate) fn restart(&mut self, id: NodeId) {
        self.start(id);
        let text = format!(
            "Node {id} restarts as a follower, with the term, the vote and the log on its disk \
             (figure 2)."
        );
        self.announce(Some(id), text);
    }

    /// Gives one input to a running node, checks the cluster, and records the step. `arrived` is
    /// the id of the message that the input is.
    pub(crate) fn step(&mut self, id: NodeId, input: Input<'_>, arrived: Option<u64>) {
        let now_ms = self.now_ms;
        let Some(node) = self.node_mut(id) else { return };
        let Some(before) = node.view().as_ref().map(Before::of) else { return };
        let Some(outcome) = node.step(now_ms, input) else { return };
        let note = node.view().and_then(|after| {
            Step { before, after, log: &node.log, outcome: &outcome }.explain(input)
        });
        for packet in node.take_sent() {
            self.send(packet);
        }
        if let (Input::Change(target), Verdict::Proposed { .. }) = (input, outcome.verdict) {
            target.voters.iter().for_each(|voter| self.add_node(*voter));
        }
        if let Input::Receive(packet) = input {
            self.report_snapshot(packet, true);
        }
        self.check(id);
        for (read, applied) in outcome.served {
            let violation = self.checker.check_read(read, applied).err();
            self.violation = self.violation.take().or(violation);
        }
        match note {
            Some(note) => {
                self.record(Happening { node: Some(id), arrived, note, replies: outcome.replies });
            }
            None => self.steps += 1,
        }
    }

    /// Records a step in which no core has decided anything.
    pub(crate) fn announce(&mut self, node: Option<NodeId>, text: String) {
        self.record(Happening::of(node, Note::event(text)));
    }

    fn record(&mut self, happening: Happening) {
        self.steps += 1;
        if let Some(trace) = &mut self.trace {
            let scene = Scene { nodes: &self.nodes, flying: &self.flying, cuts: &self.cuts };
            trace.record(self.now_ms, &scene, happening);
        }
    }

    fn check(&mut self, id: NodeId) {
        let node = self.nodes.iter().find(|node| node.id == id);
        if let (Some(node), None) = (node, &self.violation) {
            self.violation = self.checker.check(&self.nodes, node).err();
        }
    }

    fn add_node(&mut self, id: NodeId) {
        if let Err(place) = self.nodes.binary_search_by_key(&id, |node| node.id) {
            self.nodes.insert(place, Node::new(id, self.setup, self.clock));
            self.start(id);
        }
    }

    fn start(&mut self, id: NodeId) {
        let now_ms = self.now_ms;
        if let Some(Err(text)) = self.node_mut(id).map(|node| node.start(now_ms)) {
            self.violation = Some(Violation::of_core(text));
        }
        self.check(id);
    }

    fn existing(&mut self, id: NodeId) -> Result<&mut Node, String> {
        self.node_mut(id).ok_or_else(|| format!("there is no node {id}"))
    }

    fn running(&mut self, id: NodeId) -> Result<&mut Node, String> {
        let node = self.existing(id)?;
        if node.core().is_some() { Ok(node) } else { Err(format!("node {id} is down")) }
    }

    fn place_of(&self, id: u64) -> Result<usize, String> {
        let place = self.flying.iter().position(|flight| flight.id == id);
        place.ok_or_else(|| format!("message {id} is not in flight"))
    }

    fn next_due(&self) -> Option<(u64, Due)> {
        let flights = self.flying.iter().enumerate();
        let flights = flights.filter_map(|(place, it)| Some((it.due_ms?, Due::Flight(place))));
        let timers =
            self.nodes.iter().filter_map(|it| Some((it.deadline_ms()?, Due::Timer(it.id))));
        flights.chain(timers).min()
    }

    fn send(&mut self, packet: Packet) {
        let link = link(packet.from, packet.to);
        let is_doomed = self.cuts.contains(&link);
        let draw = mix(mix(self.setup.seed) ^ (link.0.0 << 8) ^ link.1.0);
        let latency_ms = LATENCY_MS_MIN + draw % LATENCY_SPREAD_MS;
        let due_ms = self.now_ms + if is_doomed { latency_ms / 2 } else { latency_ms };
        let due_ms = (self.clock == Clock::Running).then_some(due_ms);
        self.messages += 1;
        self.flying.push(Flight { id: self.messages, packet, due_ms, is_doomed });
    }

    fn arrive(&mut self, place: usize) {
        let Flight { id, packet, is_doomed, .. } = self.flying.remove(place);
        if !is_doomed && self.node(packet.to).and_then(Node::core).is_some() {
            return self.step(packet.to, Input::Receive(&packet), Some(id));
        }
        self.report_snapshot(&packet, false);
        let reason = if is_doomed { "the link is cut" } else { "its receiver is down" };
        let note = Note::routine(format!("The message is lost: {reason}."));
        self.record(Happening { arrived: Some(id), ..Happening::of(None, note) });
    }

    fn lose_cut_messages(&mut self) {
        let is_cut = |it: &mut Flight| self.cuts.contains(&link(it.packet.from, it.packet.to));
        let lost: Vec<Flight> = self.flying.extract_if(.., is_cut).collect();
        for flight in lost {
            self.report_snapshot(&flight.packet, false);
        }
    }

    /// Tells the sender of a snapshot how its stream has ended. A counterexample does that itself.
    fn report_snapshot(&mut self, packet: &Packet, has_arrived: bool) {
        let Message::InstallSnapshot { snapshot, .. } = &packet.message else { return };
        let input =
            Input::SnapshotSent { to: packet.to, snapshot: has_arrived.then_some(snapshot) };
        let now_ms = self.now_ms;
        if self.clock == Clock::Running
            && let Some(sender) = self.node_mut(packet.from)
        {
            sender.step(now_ms, input);
        }
    }
}

fn link(one: NodeId, other: NodeId) -> (NodeId, NodeId) {
    (one.min(other), one.max(other))
}

fn describe(packet: &Packet) -> String {
    format!("The {} from node {} to node {}", packet.name(), packet.from, packet.to)
}
