//! One node: a core, and the driver that carries out its effects on a disk and a register.
//!
//! A log keeps its compacted entries, for the state machine and the checks; the core does not see
//! them.

use std::collections::VecDeque;

use quorate_raft::{
    Append, Config, Core, Effects, EntryRange, Event, HardState, Index, Io, IoToken, Membership,
    Message, Mono, NOW, NodeId, Notice, Origin, ReadContext, ReadGrant, Recovered, Role,
    SnapshotMeta, Timer, Verdict, View,
};
use quorate_random::mix;

use crate::{
    entry::{Content, Entry, count, last_id, prefix, register},
    packet::Packet,
    run::{Bug, Setup},
};

/// The interval between heartbeats.
const HEARTBEAT_MS: u64 = 80;
/// The core's election timeout. A wait is at most twice as long.
const ELECTION_TIMEOUT_MS: u64 = 200;
const MILLISECOND_NS: u64 = 1_000_000;

/// The source of a run's time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clock {
    /// Timers expire and messages arrive as time passes, and writes are durable at once.
    Running,
    /// As in the model checker, a script fires each timer, and completes each message and write.
    Stopped,
}

/// An event, with the content that the core does not see.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Input<'a> {
    Wake,
    Receive(&'a Packet),
    Write(u64),
    Read(u64),
    Change(&'a Membership),
    Compact,
    /// The oldest pending write is durable.
    Synced,
    SnapshotSent {
        to: NodeId,
        snapshot: Option<&'a SnapshotMeta>,
    },
    Unreachable(NodeId),
}

/// What one input has caused.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) verdict: Verdict,
    /// The messages that the core made, including those that still wait for a write.
    pub(crate) made: Vec<Packet>,
    pub(crate) notices: Vec<Notice>,
    /// Whether the core granted a read.
    pub(crate) grants_read: bool,
    /// The reads that were served, each with the applied index.
    pub(crate) served: Vec<(u64, Index)>,
    /// The replies to clients, as sentences.
    pub(crate) replies: Vec<String>,
}

#[derive(Debug, Default)]
struct Disk {
    hard_state: HardState,
    log: Vec<Entry>,
    /// The last entry that is only in the snapshot.
    compacted: Index,
}

/// A write that is not durable yet.
#[derive(Debug)]
struct Write {
    token: u64,
    hard_state: Option<HardState>,
    /// The number of entries to keep, and the entries that follow them.
    entries: Option<(usize, Vec<Entry>)>,
    is_snapshot: bool,
}

/// The state that a crash loses.
#[derive(Debug)]
struct Process {
    core: Core,
    writes: VecDeque<Write>,
    /// Messages to send, each with the token that it waits for, or 0.
    outbox: Vec<(u64, Packet)>,
    synced: u64,
    /// The sum that [`Core::explore_normalize`] has subtracted from the core's tokens.
    token_base: u64,
    reads: Vec<ReadGrant>,
    /// Clients' writes that wait for their entry to be applied.
    proposals: Vec<(Index, u64)>,
}

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    /// The log from index 1 on; that of the disk while the node is down.
    pub(crate) log: Vec<Entry>,
    /// The start and the end of the election timer, in the run's milliseconds.
    pub(crate) timer: Option<(u64, u64)>,
    /// Rises with every input, crash and start.
    pub(crate) version: u64,
    setup: Setup,
    clock: Clock,
    process: Option<Process>,
    disk: Disk,
    starts: u64,
    /// The node's clock is ahead by this much, since a forced timeout moves it.
    skew_ms: u64,
}

impl Node {
    /// A node that is down, with an empty disk.
    pub(crate) fn new(id: NodeId, setup: Setup, clock: Clock) -> Self {
        Self {
            id,
            log: Vec::new(),
            timer: None,
            version: 0,
            setup,
            clock,
            process: None,
            disk: Disk::default(),
            starts: 0,
            skew_ms: 0,
        }
    }

    /// `None` while the node is down.
    pub(crate) fn core(&self) -> Option<&Core> {
        self.process.as_ref().map(|process| &process.core)
    }

    pub(crate) fn view(&self) -> Option<View<'_>> {
        self.core().map(Core::view)
    }

    /// The value of `x`; `None` while the node is down.
    pub(crate) fn value(&self) -> Option<u64> {
        self.view().map(|view| register(prefix(&self.log, view.emitted)))
    }

    /// The term, the vote and the last compacted index on its disk.
    pub(crate) fn stored(&self) -> (HardState, Index) {
        (self.disk.hard_state, self.disk.compacted)
    }

    /// The time at which the core must be woken.
    pub(crate) fn deadline_ms(&self) -> Option<u64> {
        let deadline = self.core()?.next_deadline().filter(|_| self.clock == Clock::Running)?;
        Some(deadline.0.div_ceil(MILLISECOND_NS).saturating_sub(self.skew_ms))
    }

    /// Starts a core from the state on disk.
    pub(crate) fn start(&mut self, now_ms: u64) -> Result<(), String> {
        let snapshot = self.snapshot(self.disk.compacted);
        let entries = self.log.get(count(snapshot.last.index)..).unwrap_or_default();
        let recovered = Recovered {
            hard_state: self.disk.hard_state,
            entries: entries.iter().map(Entry::meta).collect(),
            memberships: entries.iter().filter_map(Entry::membership).collect(),
            applied: snapshot.last,
            snapshot,
        };
        // The model checker seeds a core with its number of starts.
        let seed = match self.clock {
            Clock::Running => mix(mix(self.setup.seed) ^ (self.id.0 << 32) ^ self.starts),
            Clock::Stopped => self.starts,
        };
        let mut core = Core::recover(self.config(), recovered, self.now(now_ms), seed)
            .map_err(|error| format!("Node {} cannot start: {error}.", self.id))?;
        let token_base = if self.clock == Clock::Stopped { core.explore_normalize() } else { 0 };
        self.process = Some(Process {
            core,
            writes: VecDeque::new(),
            outbox: Vec::new(),
            synced: 0,
            token_base,
            reads: Vec::new(),
            proposals: Vec::new(),
        });
        self.starts += 1;
        self.note_change(now_ms);
        Ok(())
    }

    /// Ends the process. The oldest `kept` pending writes reach the disk.
    pub(crate) fn crash(&mut self, kept: usize) {
        let Some(process) = self.process.take() else { return };
        for write in process.writes.into_iter().take(kept) {
            self.disk.store(write);
        }
        if self.setup.bug == Bug::ForgetVote {
            self.disk.hard_state.vote = None;
        }
        self.log.clone_from(&self.disk.log);
        self.timer = None;
        self.version += 1;
    }

    /// Moves the node's clock past the longest election timeout.
    pub(crate) fn expire_election_timer(&mut self) {
        self.skew_ms += 2 * ELECTION_TIMEOUT_MS;
    }

    /// Makes a timer due while the clock is stopped.
    pub(crate) fn make_due(&mut self, timer: Timer) {
        if let Some(process) = &mut self.process {
            process.core.explore_due(timer);
        }
    }

    /// Gives one input to the core and carries out its effects. `None` if the node is down.
    pub(crate) fn step(&mut self, now_ms: u64, input: Input<'_>) -> Option<Outcome> {
        let mut process = self.process.take()?;
        let mut outcome = Outcome {
            verdict: Verdict::Ok,
            made: Vec::new(),
            notices: Vec::new(),
            grants_read: false,
            served: Vec::new(),
            replies: Vec::new(),
        };
        let now = self.now(now_ms);
        outcome.verdict = self.drive(&mut process, now, input, &mut outcome);
        if !self.setup.pre_vote && process.core.view().role == Role::PreCandidate {
            self.grant_own_pre_vote(&mut process, now, &mut outcome);
        }
        while self.clock == Clock::Running && !process.writes.is_empty() {
            self.drive(&mut process, now, Input::Synced, &mut outcome);
        }
        self.reply_to_clients(&mut process, &mut outcome);
        self.process = Some(process);
        self.note_change(now_ms);
        Some(outcome)
    }

    /// Takes the messages that wait for no write.
    pub(crate) fn take_sent(&mut self) -> Vec<Packet> {
        let Some(Process { outbox, synced, .. }) = &mut self.process else { return Vec::new() };
        outbox.extract_if(.., |(token, _)| token <= synced).map(|(_, packet)| packet).collect()
    }

    fn config(&self) -> Config {
        let mut config =
            Config { id: self.id, append_entries_max: self.setup.batch, ..Config::default() };
        match self.clock {
            Clock::Running => {
                config.heartbeat_interval_ns = HEARTBEAT_MS * MILLISECOND_NS;
                config.election_timeout_ns = ELECTION_TIMEOUT_MS * MILLISECOND_NS;
            }
            Clock::Stopped => config.inflight_appends_max = 2,
        }
        #[cfg(feature = "mutants")]
        if let Bug::Core(mutant) = self.setup.bug {
            config.mutant = Some(mutant);
        }
        config
    }

    fn now(&self, now_ms: u64) -> Mono {
        match self.clock {
            Clock::Running => Mono((now_ms + self.skew_ms) * MILLISECOND_NS),
            Clock::Stopped => NOW,
        }
    }

    /// The snapshot of the log up to `index`. A node that joins later starts with the first
    /// membership too, in which it has no vote.
    fn snapshot(&self, index: Index) -> SnapshotMeta {
        let state = prefix(&self.log, index);
        let first = || Membership::of_voters((1..=self.setup.nodes).map(NodeId));
        let membership = state.iter().rev().find_map(Entry::membership).unwrap_or_else(first);
        SnapshotMeta { last: last_id(state), membership }
    }

    fn note_change(&mut self, now_ms: u64) {
        self.version += 1;
        let follows = self.view().is_some_and(|view| view.role != Role::Leader);
        let due_ms = self.deadline_ms().filter(|_| follows);
        if due_ms != self.timer.map(|(_, due_ms)| due_ms) {
            self.timer = due_ms.map(|due_ms| (now_ms, due_ms));
        }
    }

    /// Answers the core's pre-vote in place of its peers, since the core cannot be told to hold
    /// none. That is safe, because a granted pre-vote promises nothing.
    fn grant_own_pre_vote(&mut self, process: &mut Process, now: Mono, outcome: &mut Outcome) {
        let is_pre_vote =
            |packet: &Packet| matches!(packet.message, Message::RequestVote { pre_vote: true, .. });
        process.outbox.retain(|(_, packet)| !is_pre_vote(packet));
        let requests: Vec<_> = outcome.made.extract_if(.., |packet| is_pre_vote(packet)).collect();
        for Packet { from, to, message, state } in requests {
            let message =
                Message::RequestVoteReply { term: message.term(), pre_vote: true, granted: true };
            let reply = Packet { from: to, to: from, message, state };
            self.drive(process, now, Input::Receive(&reply), outcome);
        }
    }

    /// One step of the core, with the duties that [`Effects`] lists.
    fn drive(
        &mut self,
        process: &mut Process,
        now: Mono,
        input: Input<'_>,
        outcome: &mut Outcome,
    ) -> Verdict {
        let applied = process.core.view().emitted;
        let mut effects = Effects::default();
        let verdict = self.give(process, now, input, &mut effects);
        for io in &effects.io {
            let write = self.begin_write(io, input, process);
            process.writes.push_back(write);
        }
        let from = self.id;
        for send in effects.send {
            let entries = |range: EntryRange| {
                let places = count(range.first.previous())..count(range.last);
                self.log.get(places).unwrap_or_default().to_vec()
            };
            let message = send.message.map_entries(entries);
            let packet = Packet { from, to: send.to, message, state: Vec::new() };
            let after = send.after.filter(|_| self.setup.bug != Bug::AckBeforeDurable);
            outcome.made.push(packet.clone());
            process.outbox.push((after.map_or(0, |token| token.0 + process.token_base), packet));
        }
        for to in effects.snapshots {
            let term = process.core.view().term;
            let message = Message::InstallSnapshot { term, snapshot: self.snapshot(applied) };
            let packet = Packet { from, to, message, state: prefix(&self.log, applied).to_vec() };
            outcome.made.push(packet.clone());
            process.outbox.push((0, packet));
        }
        for read in effects.reads_dropped {
            outcome.replies.push(format!(
                "Read {read} at node {from} fails, since no leader could confirm it."
            ));
        }
        outcome.grants_read |= !effects.reads.is_empty();
        outcome.notices.append(&mut effects.notices);
        process.reads.append(&mut effects.reads);
        if let (Input::Write(value), Verdict::Proposed { range, .. }) = (input, verdict) {
            process.proposals.push((range.first, value));
        }
        if self.clock == Clock::Stopped {
            process.token_base += process.core.explore_normalize();
        }
        verdict
    }

    fn give(
        &mut self,
        process: &mut Process,
        now: Mono,
        input: Input<'_>,
        effects: &mut Effects,
    ) -> Verdict {
        let event = match input {
            Input::Receive(packet) => return receive(&mut process.core, now, packet, effects),
            Input::Wake => Event::Wake,
            Input::Write(_) => Event::Propose { sizes: &[1] },
            Input::Read(id) if self.setup.bug == Bug::ReadLocally => {
                let index = process.core.view().commit;
                effects.reads.push(ReadGrant { context: ReadContext(id), index });
                return Verdict::Ok;
            }
            Input::Read(id) => Event::Read { context: ReadContext(id) },
            Input::Change(membership) => Event::ChangeMembership { membership },
            Input::Compact => {
                let upto = process.core.view().emitted;
                self.disk.compacted = last_id(prefix(&self.disk.log, upto)).index;
                Event::Compacted { upto }
            }
            Input::Synced => {
                let Some(write) = process.writes.pop_front() else { return Verdict::Stale };
                process.synced = write.token;
                if self.setup.bug != Bug::LoseWrites {
                    self.disk.store(write);
                }
                Event::IoDone { token: IoToken(process.synced.saturating_sub(process.token_base)) }
            }
            Input::SnapshotSent { to, snapshot } => Event::SnapshotSent { to, snapshot },
            Input::Unreachable(node) => Event::Unreachable { node },
        };
        process.core.step(now, event, effects)
    }

    /// Changes the log in memory, and returns the same change for the disk.
    fn begin_write(&mut self, io: &Io, input: Input<'_>, process: &Process) -> Write {
        let packet = if let Input::Receive(packet) = input { Some(packet) } else { None };
        let content = |Append { range, origin }| {
            let one = |term, content| vec![Entry { term, content }];
            let entries = match (origin, input) {
                (Origin::Noop { term }, _) => one(term, Content::Noop),
                (Origin::Proposed { term }, Input::Write(value)) => {
                    one(term, Content::Write(value))
                }
                (Origin::Membership { term }, _) => {
                    one(term, Content::Members(process.core.view().membership.clone()))
                }
                (Origin::Received { skip }, Input::Receive(packet)) => {
                    packet.entries().iter().skip(skip).cloned().collect()
                }
                // The checker reports a log that differs from the core's.
                (Origin::Proposed { .. } | Origin::Received { .. }, _) => Vec::new(),
            };
            (count(range.first.previous()), entries)
        };
        let (hard_state, entries) = match io {
            Io::Save { hard_state, append, .. } => (*hard_state, append.map(content)),
            Io::Install { hard_state, .. } => {
                (Some(*hard_state), packet.map(|packet| (0, packet.state.clone())))
            }
        };
        if let Some((kept, entries)) = &entries {
            self.log.truncate(*kept);
            self.log.extend_from_slice(entries);
        }
        let token = io.token().0 + process.token_base;
        Write { token, hard_state, entries, is_snapshot: matches!(io, Io::Install { .. }) }
    }

    /// Answers the writes and reads whose index is applied.
    fn reply_to_clients(&self, process: &mut Process, outcome: &mut Outcome) {
        let id = self.id;
        let applied = process.core.view().emitted;
        for (index, value) in process.proposals.extract_if(.., |(index, _)| *index <= applied) {
            let entry = prefix(&self.log, index).last();
            outcome.replies.push(if entry.is_some_and(|it| it.content == Content::Write(value)) {
                format!("The write x={value} succeeds.")
            } else {
                format!("The write x={value} fails: another entry was committed at index {index}.")
            });
        }
        for ReadGrant { context, .. } in process.reads.extract_if(.., |it| it.index <= applied) {
            let value = register(prefix(&self.log, applied));
            outcome.replies.push(format!("Read {context} at node {id} returns x={value}."));
            outcome.served.push((context.0, applied));
        }
    }
}

impl Disk {
    fn store(&mut self, write: Write) {
        self.hard_state = write.hard_state.unwrap_or(self.hard_state);
        if let Some((kept, entries)) = write.entries {
            self.log.truncate(kept);
            self.log.extend(entries);
        }
        if write.is_snapshot {
            self.compacted = last_id(&self.log).index;
        }
    }
}

fn receive(core: &mut Core, now: Mono, packet: &Packet, effects: &mut Effects) -> Verdict {
    let from = packet.from;
    if let Message::InstallSnapshot { term, snapshot } = &packet.message {
        return core.step(now, Event::SnapshotReceived { from, term: *term, snapshot }, effects);
    }
    let metas: Vec<_> = packet.entries().iter().map(Entry::meta).collect();
    let memberships: Vec<_> = packet.entries().iter().filter_map(Entry::membership).collect();
    let message = packet.message.clone().map_entries(|_| metas.as_slice());
    core.step(now, Event::Message { from, message: &message, memberships: &memberships }, effects)
}
