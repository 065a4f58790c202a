//! The world: nodes, their disks and machines, the network between them, and a clock that jumps to
//! the next event.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, BytesMut};
use quorate_node::{
    Apply, Envelope, GroupConfig, GroupStart, LogRecord, LogStore, MemoryLogStore, Node,
    NodeConfig, NodeEffects, NodeEvent, NodeIo, PeerMessage, Proposal, ProposeError, Scope,
    SnapshotOrder,
};
use quorate_raft::{
    Config, EntryId, EntryKind, GroupId, Index, Membership, Mono, NodeId, Role, SnapshotMeta, Term,
};
use quorate_random::Xorshift64;
use quorate_sim_kit::EventQueue;

use crate::away::Away;
use crate::recordings;
use crate::requests::{Asked, Outcome};

pub(crate) const GROUP: GroupId = GroupId(0);
pub(crate) const MS: u64 = 1_000_000;
pub(crate) const ELECTION_NS: u64 = 1_000 * MS;

/// The state machine: every number that was applied, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Machine {
    pub(crate) applied: EntryId,
    /// The snapshot that it began with.
    installed: Option<EntryId>,
    pub(crate) numbers: Vec<u64>,
}

pub(crate) struct Running {
    pub(crate) node: Node,
    pub(crate) machines: BTreeMap<GroupId, Machine>,
    inbox: Vec<NodeEvent>,
    /// Until then the disk is busy and the node takes nothing in.
    busy_until: Option<Mono>,
    tokens: Vec<(GroupId, quorate_raft::IoToken)>,
    sequences: BTreeMap<u64, u64>,
    sequence: u64,
    pub(crate) roles: Vec<(Role, Term)>,
}

/// Changes settings.
pub(crate) type Tweak = dyn Fn(&mut NodeConfig, &mut GroupConfig);

impl Running {
    /// The state machine of the group that is there from the start.
    pub(crate) fn machine(&self) -> &Machine {
        &self.machines[&GROUP]
    }
}

pub(crate) struct World {
    pub(crate) now: Mono,
    pub(crate) choices: Xorshift64,
    pub(crate) running: BTreeMap<NodeId, Running>,
    pub(crate) disks: BTreeMap<NodeId, MemoryLogStore>,
    durable: BTreeMap<(NodeId, GroupId), Machine>,
    /// Which groups each node is to have.
    placed: BTreeSet<(NodeId, GroupId)>,
    members: Vec<NodeId>,
    flying: EventQueue<Mono, (NodeId, NodeEvent, NodeId)>,
    snapshots: BTreeMap<(NodeId, GroupId, Index), Machine>,
    pub(crate) cut: BTreeSet<(NodeId, NodeId)>,
    /// One message in this many is lost; 0: none.
    pub(crate) loss: u64,
    pub(crate) disk_ns: u64,
    /// While events are taken in, the log is being written and can't be read; it can at the end of
    /// a round.
    pub(crate) always_writing: bool,
    /// How long a message takes.
    pub(crate) delay_ns: u64,
    /// How long a snapshot is on its way.
    pub(crate) snapshot_ns: u64,
    /// A snapshot is of the last checkpoint, as where a state machine's newest state can't be given
    /// away.
    pub(crate) sends_checkpoints: bool,
    /// The log that state machines ask to retain for receivers of their snapshots.
    pub(crate) log_hold_bytes: u64,
    /// Whether state machines take checkpoints now and then by themselves.
    pub(crate) takes_checkpoints: bool,
    /// How many snapshots were ordered.
    pub(crate) ordered: usize,
    pub(crate) proposals: BTreeMap<u64, Asked>,
    pub(crate) reads: BTreeMap<u64, Asked>,
    /// How many numbers of each group were acknowledged.
    acknowledged: BTreeMap<GroupId, usize>,
    pub(crate) messages: Vec<(NodeId, NodeId, PeerMessage)>,
    pub(crate) record_messages: bool,
    effects: NodeEffects,
    numbers: u64,
    incarnations: u64,
    tweak: Box<Tweak>,
}

impl World {
    pub(crate) fn new(
        count: u64,
        seed: u64,
        tweak: impl Fn(&mut NodeConfig, &mut GroupConfig) + 'static,
    ) -> Self {
        let mut world = Self {
            now: Mono(1_000 * MS),
            choices: Xorshift64::new(seed),
            running: BTreeMap::new(),
            disks: BTreeMap::new(),
            durable: BTreeMap::new(),
            placed: BTreeSet::new(),
            members: (1..=count).map(NodeId).collect(),
            flying: EventQueue::default(),
            snapshots: BTreeMap::new(),
            cut: BTreeSet::new(),
            loss: 0,
            disk_ns: MS / 5,
            always_writing: false,
            delay_ns: MS / 10,
            snapshot_ns: 50 * MS,
            sends_checkpoints: false,
            log_hold_bytes: 0,
            takes_checkpoints: true,
            ordered: 0,
            proposals: BTreeMap::new(),
            reads: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            messages: Vec::new(),
            record_messages: false,
            effects: NodeEffects::default(),
            numbers: 0,
            incarnations: seed << 20,
            tweak: Box::new(tweak),
        };
        for id in world.members.clone() {
            world.disks.insert(id, MemoryLogStore::new());
            world.placed.insert((id, GROUP));
            world.start(id);
        }
        world
    }

    pub(crate) fn members(&self) -> Vec<NodeId> {
        self.members.clone()
    }

    pub(crate) fn start(&mut self, id: NodeId) {
        self.incarnations += 1;
        let raft = Config { id, election_timeout_ns: ELECTION_NS, ..Config::default() };
        let mut config = NodeConfig::new(raft, self.incarnations);
        (self.tweak)(&mut config, &mut GroupConfig::default());
        let seed = self.choices.below(u64::MAX);
        let running = Running {
            node: Node::recover(config, [], self.now, seed).unwrap(),
            machines: BTreeMap::new(),
            inbox: Vec::new(),
            busy_until: None,
            tokens: Vec::new(),
            sequences: BTreeMap::new(),
            sequence: self.choices.below(u64::MAX / 2),
            roles: Vec::new(),
        };
        self.running.insert(id, running);
        self.forget_removed(id);
        for group in self.groups_of(id) {
            self.start_group(id, group);
        }
    }

    /// The groups that a node is to have.
    pub(crate) fn groups_of(&self, id: NodeId) -> Vec<GroupId> {
        let placed = self.placed.iter().filter(|(node, _)| *node == id);
        placed.map(|(_, group)| *group).collect()
    }

    /// Groups that were removed while their node was down, or whose removal a crash took back.
    fn forget_removed(&mut self, id: NodeId) {
        let log = self.disks.get_mut(&id).unwrap();
        let gone: Vec<_> =
            log.groups().filter(|group| !self.placed.contains(&(id, *group))).collect();
        for group in gone {
            log.append(&[LogRecord::Removed { group }]).unwrap();
        }
        log.sync().unwrap();
    }

    fn start_group(&mut self, id: NodeId, group: GroupId) {
        let mut config = GroupConfig::default();
        let raft = Config { id, ..Config::default() };
        (self.tweak)(&mut NodeConfig::new(raft, 0), &mut config);
        let machine = self.durable.entry((id, group)).or_default().clone();
        let members = Membership::of_voters(self.members.iter().copied());
        let mut start = GroupStart {
            group,
            log: self.disks[&id].group(group).without_content(),
            memberships: Vec::new(),
            applied: machine.applied,
            installed: machine
                .installed
                .map(|last| SnapshotMeta { last, membership: members.clone() }),
            first_membership: members,
            config,
        };
        if let Some((hard_state, snapshot)) = start.catch_up().unwrap() {
            let log = self.disks.get_mut(&id).unwrap();
            let install = LogRecord::Install { group, hard_state, snapshot: &snapshot };
            log.append(&[install]).unwrap();
            log.sync().unwrap();
        }
        let now = self.now;
        let seed = self.choices.below(u64::MAX);
        let running = self.running.get_mut(&id).unwrap();
        running.node.add_group(start, now, seed).unwrap();
        running.machines.insert(group, machine);
    }

    /// A group is made, on one member after the other; on one that is down when it starts.
    pub(crate) fn make_group(&mut self, group: GroupId) {
        for id in self.members() {
            self.placed.insert((id, group));
            if self.running.contains_key(&id) {
                self.start_group(id, group);
            }
            self.pause();
        }
    }

    /// A group is removed, from one member after the other.
    pub(crate) fn remove_group(&mut self, group: GroupId) {
        for id in self.members() {
            self.placed.remove(&(id, group));
            self.durable.remove(&(id, group));
            if let Some(running) = self.running.get_mut(&id) {
                let mut out = NodeEffects::default();
                assert!(running.node.remove_group(group, &mut out));
                running.machines.remove(&group);
                self.carry_out(id, &out);
            }
            self.pause();
        }
    }

    fn pause(&mut self) {
        let pause = self.choices.below(200 * MS);
        self.run(pause);
    }

    /// The process dies: unsynced writes may be lost, and its clients get no answers.
    pub(crate) fn crash(&mut self, id: NodeId) {
        let Some(running) = self.running.remove(&id) else { return };
        recordings::agree(&running.node);
        let disk = self.disks.get_mut(&id).unwrap();
        let kept = self.choices.below(disk.unsynced_records() as u64 + 1);
        disk.crash(usize::try_from(kept).unwrap());
        for asked in self.proposals.values_mut().chain(self.reads.values_mut()) {
            if asked.node == id && asked.outcome == Outcome::Open {
                asked.outcome = Outcome::Lost;
            }
        }
        self.flying.retain(|(to, _, _)| *to != id);
    }

    /// Partitions `id` from all other nodes, or reconnects it.
    pub(crate) fn isolate(&mut self, id: NodeId, is_cut: bool) {
        for other in self.members() {
            for pair in [(id, other), (other, id)] {
                if is_cut {
                    self.cut.insert(pair);
                } else {
                    self.cut.remove(&pair);
                }
            }
        }
        if !is_cut {
            for other in self.members().into_iter().filter(|other| *other != id) {
                self.give(id, NodeEvent::PeerUp { node: other });
                self.give(other, NodeEvent::PeerUp { node: id });
            }
        }
    }

    pub(crate) fn give(&mut self, id: NodeId, event: NodeEvent) {
        if let Some(running) = self.running.get_mut(&id) {
            running.inbox.push(event);
        }
    }

    pub(crate) fn give_to_all(&mut self, event: &NodeEvent) {
        self.members().into_iter().for_each(|id| self.give(id, event.clone()));
    }

    /// A client proposes the next number at `id`.
    pub(crate) fn propose(&mut self, id: NodeId, scope: Scope) -> u64 {
        self.propose_to(GROUP, id, scope)
    }

    pub(crate) fn propose_to(&mut self, group: GroupId, id: NodeId, scope: Scope) -> u64 {
        self.numbers += 1;
        let number = self.numbers;
        let Some(running) = self.running.get_mut(&id) else { return number };
        running.sequence += 1;
        let sequence = running.sequence;
        running.sequences.insert(sequence, number);
        let mut payload = BytesMut::new();
        Envelope::begin(id, sequence, &mut payload);
        payload.put_u64(number);
        let proposal = Proposal { sequence, payload: payload.freeze(), scope };
        running.inbox.push(NodeEvent::Propose { group, proposal });
        self.proposals.insert(number, self.asked(group, id));
        number
    }

    /// A client reads at `id`.
    pub(crate) fn read(&mut self, id: NodeId) -> u64 {
        self.read_from(GROUP, id)
    }

    pub(crate) fn read_from(&mut self, group: GroupId, id: NodeId) -> u64 {
        self.numbers += 1;
        let number = self.numbers;
        if self.running.contains_key(&id) {
            self.give(id, NodeEvent::Read { group, id: number });
            self.reads.insert(number, self.asked(group, id));
        }
        number
    }

    /// How many numbers of a group were acknowledged.
    pub(crate) fn acknowledged(&self, group: GroupId) -> usize {
        self.acknowledged.get(&group).copied().unwrap_or_default()
    }

    fn asked(&self, group: GroupId, node: NodeId) -> Asked {
        let at = self.now;
        let must_see = self.acknowledged(group);
        Asked { group, node, at, answered_at: at, outcome: Outcome::Open, must_see }
    }

    /// Lets the world go on for this long.
    pub(crate) fn run(&mut self, for_ns: u64) {
        let end = self.now.after(for_ns);
        loop {
            self.run_until_idle();
            let flying = self.flying.next_at();
            let nodes = self
                .running
                .values()
                .filter_map(|running| running.busy_until.or_else(|| running.node.next_deadline()));
            let Some(next) = nodes.chain(flying).min().filter(|next| *next <= end) else {
                self.now = end;
                return;
            };
            self.now = next.max(self.now);
            while let Some((to, event, from)) = self.flying.pop_due(next) {
                if !self.cut.contains(&(from, to)) {
                    self.give(to, event);
                }
            }
        }
    }

    /// Runs until a leader has committed in its term; panics after a long time.
    pub(crate) fn run_until_led(&mut self) -> NodeId {
        for _ in 0..1_000 {
            self.run(20 * MS);
            if let Some(leader) = self.leader() {
                return leader;
            }
        }
        panic!("nobody leads");
    }

    /// The leader of the newest term, if it has committed in it.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        let newest =
            self.running.values().filter_map(|one| one.node.view(GROUP)).map(|v| v.term).max()?;
        let leads = |running: &&Running| {
            let view = running.node.view(GROUP).unwrap();
            let applied = running.machine().applied.term == newest;
            view.role == Role::Leader && view.term == newest && applied
        };
        self.running.values().find(leads).and_then(|one| one.node.view(GROUP)).map(|view| view.id)
    }

    /// Rounds of all nodes that have something to do now.
    fn run_until_idle(&mut self) {
        for _ in 0..10_000 {
            let due = self.running.iter().find(|(_, running)| self.is_due(running));
            let Some(id) = due.map(|(id, _)| *id) else { return };
            self.round(id);
        }
        panic!("node spins at {:?}", self.now);
    }

    fn is_due(&self, running: &Running) -> bool {
        if let Some(until) = running.busy_until {
            return until <= self.now;
        }
        let deadline = running.node.next_deadline();
        !running.inbox.is_empty() || deadline.is_some_and(|deadline| deadline <= self.now)
    }

    fn round(&mut self, id: NodeId) {
        let mut out = std::mem::take(&mut self.effects);
        out.clear();
        let now = self.now;
        let always_writing = self.always_writing;
        let (running, log) = self.parts(id);
        let mut events = std::mem::take(&mut running.inbox);
        if running.busy_until.take().is_some() {
            log.sync().unwrap();
            let tokens = std::mem::take(&mut running.tokens);
            let done = tokens.into_iter().map(|(group, token)| NodeEvent::IoDone { group, token });
            events.splice(0..0, done);
        }
        events.push(NodeEvent::Wake);
        for event in events {
            if always_writing {
                running.node.step(now, event, &mut Away, &mut out);
            } else {
                running.node.step(now, event, log, &mut out);
            }
        }
        running.node.finish(now, log, &mut out);
        assert!(out.fault.is_none(), "{:?}", out.fault);
        assert_eq!(out.broken, None);
        self.carry_out(id, &out);
        self.effects = out;
    }

    fn parts(&mut self, id: NodeId) -> (&mut Running, &mut MemoryLogStore) {
        (self.running.get_mut(&id).unwrap(), self.disks.get_mut(&id).unwrap())
    }

    fn carry_out(&mut self, id: NodeId, out: &NodeEffects) {
        for (to, message) in &out.send {
            self.fly(id, *to, message);
        }
        for apply in &out.apply {
            self.apply(id, apply);
        }
        for io in &out.io {
            self.install(id, io);
        }
        if !out.io.is_empty() {
            let busy = self.now.after(self.choices.below(self.disk_ns) + self.disk_ns / 2);
            let (running, log) = self.parts(id);
            let records: Vec<LogRecord<'_>> = out.io.iter().map(NodeIo::record).collect();
            log.append(&records).unwrap();
            running.tokens.extend(out.tokens());
            running.busy_until = running.busy_until.max(Some(busy));
        }
        for answer in &out.answers {
            let number = self.running.get_mut(&id).unwrap().sequences.remove(&answer.sequence);
            let number = number.expect("a proposal is answered once");
            self.close(number, Outcome::Failed(answer.error));
        }
        for read in &out.reads {
            self.close_read(id, read.id, read.result);
        }
        for order in &out.snapshots {
            self.send_snapshot(id, *order);
        }
        for role in out.roles.iter().filter(|role| role.group == GROUP) {
            self.running.get_mut(&id).unwrap().roles.push((role.role, role.term));
        }
    }

    fn fly(&mut self, from: NodeId, to: NodeId, message: &PeerMessage) {
        if self.record_messages {
            self.messages.push((from, to, message.clone()));
        }
        let lost = self.loss > 0 && self.choices.one_in(self.loss);
        if lost || self.cut.contains(&(from, to)) || !self.running.contains_key(&to) {
            return;
        }
        let copies = if self.loss > 0 && self.choices.one_in(20) { 2 } else { 1 };
        for _ in 0..copies {
            let event = NodeEvent::Peer { from, message: message.clone() };
            let delay = if self.loss > 0 { self.choices.below(5 * MS) } else { 0 };
            self.schedule(self.delay_ns + delay, to, event, from);
        }
    }

    fn schedule(&mut self, after_ns: u64, to: NodeId, event: NodeEvent, from: NodeId) {
        self.flying.push(self.now.after(after_ns), (to, event, from));
    }

    fn apply(&mut self, id: NodeId, apply: &Apply) {
        let mut done = Vec::new();
        let group = apply.group;
        let running = self.running.get_mut(&id).unwrap();
        let machine = running.machines.get_mut(&group).unwrap();
        assert_eq!(apply.first, machine.applied.index.next(), "handed over in order");
        for entry in &apply.entries {
            let index = machine.applied.index.next();
            machine.applied = EntryId { term: entry.meta.term, index };
            if entry.meta.kind != EntryKind::Normal {
                continue;
            }
            let envelope = Envelope::open(&entry.payload).unwrap();
            let number = u64::from_be_bytes(envelope.command.try_into().unwrap());
            machine.numbers.push(number);
            if envelope.origin == id {
                done.extend(running.sequences.remove(&envelope.sequence));
            }
        }
        let index = machine.applied.index;
        running.inbox.push(NodeEvent::Applied { group, index });
        let applied = machine.numbers.len();
        for number in done {
            let acknowledged = self.acknowledged.entry(group).or_default();
            *acknowledged = applied.max(*acknowledged);
            self.close(number, Outcome::Applied);
        }
        if self.takes_checkpoints && self.choices.one_in(10) {
            self.durable.insert((id, group), self.running[&id].machines[&group].clone());
            self.checkpointed(id, group, index);
        }
    }

    fn checkpointed(&mut self, id: NodeId, group: GroupId, index: Index) {
        let log_bytes_kept = 0;
        let log_bytes_max = u64::MAX;
        let log_hold_bytes = self.log_hold_bytes;
        let event =
            NodeEvent::Checkpointed { group, index, log_bytes_kept, log_bytes_max, log_hold_bytes };
        self.give(id, event);
    }

    fn install(&mut self, id: NodeId, io: &NodeIo) {
        if let NodeIo::Install { group, snapshot, .. } = io {
            let group = *group;
            let index = snapshot.last.index;
            let mut machine = self.snapshots[&(id, group, index)].clone();
            machine.installed = Some(snapshot.last);
            let machines = &mut self.running.get_mut(&id).unwrap().machines;
            assert!(machine.applied.index > machines[&group].applied.index);
            machines.insert(group, machine.clone());
            self.durable.insert((id, group), machine);
            self.give(id, NodeEvent::Applied { group, index });
            self.checkpointed(id, group, index);
        }
    }

    fn send_snapshot(&mut self, from: NodeId, order: SnapshotOrder) {
        let SnapshotOrder { group, to, term } = order;
        self.ordered += 1;
        let newest = &self.running[&from].machines[&group];
        let kept = self.durable.get(&(from, group)).filter(|_| self.sends_checkpoints);
        let machine = kept.unwrap_or(newest).clone();
        let membership = self.running[&from].node.view(group).unwrap().membership.clone();
        let snapshot = SnapshotMeta { last: machine.applied, membership };
        let arrives = self.running.contains_key(&to) && !self.cut.contains(&(from, to));
        let sent = arrives.then(|| snapshot.clone());
        if arrives {
            self.snapshots.insert((to, group, machine.applied.index), machine);
            let event = NodeEvent::SnapshotReceived { group, from, term, snapshot };
            self.schedule(self.snapshot_ns, to, event, from);
        }
        let event = NodeEvent::SnapshotSent { group, to, snapshot: sent };
        self.schedule(self.snapshot_ns + 10 * MS, from, event, from);
    }

    fn close(&mut self, number: u64, outcome: Outcome) {
        let now = self.now;
        let asked = self.proposals.get_mut(&number).unwrap();
        assert_eq!(asked.outcome, Outcome::Open, "proposal {number} is answered once");
        (asked.outcome, asked.answered_at) = (outcome, now);
    }

    fn close_read(&mut self, id: NodeId, number: u64, result: Result<(), ProposeError>) {
        let asked = self.reads.get_mut(&number).unwrap();
        let machine = self.running[&id].machines.get(&asked.group);
        let now = self.now;
        let seen = machine.map_or(0, |machine| machine.numbers.len());
        assert_eq!(asked.outcome, Outcome::Open, "read {number} is answered once");
        asked.answered_at = now;
        asked.outcome = match result {
            Ok(()) => {
                assert!(seen >= asked.must_see, "a stale read: {seen} of {}", asked.must_see);
                Outcome::Applied
            }
            Err(error) => Outcome::Failed(error),
        };
    }
}
