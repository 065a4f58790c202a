//! One Raft group on this node: its core and the requests, messages and writes that wait for it.
//!
//! [`Group::step`] takes one event. [`Group::finish`] ends a round, turning what was queued into
//! one `Propose`, one `ReadIndex` request and the messages that forward proposals.
//!
//! | File | Topic |
//! |---|---|
//! | `recovery` | the state that a group starts from |
//! | `write_path`, `read_path` | proposals and linearizable reads |
//! | `effects` | the core's effects: log records, messages, committed entries |
//! | `membership` | membership changes |
//! | `log_compaction`, `snapshot_holds` | dropping applied entries, except those a snapshot needs |
//! | `unwritten` | the limit on entries that are not yet durable |
//! | `hibernation` | the compact form of an idle group |
//!
//! Invariant: `applied <= handed <= committed`. `handed` is the last entry given to the state
//! machine, which receives every entry once and in order.

mod effects;
mod hibernation;
mod log_compaction;
mod membership;
mod read_path;
mod recovery;
mod snapshot_holds;
mod unwritten;
mod write_path;

pub(crate) use hibernation::{GroupSlot, HibernatedGroup};
pub use recovery::{GroupStart, StateLogMismatch};

use std::collections::VecDeque;

use quorate_flight::Recorder;
use quorate_raft::{
    Core, Event, GroupId, Index, IoToken, Mono, NodeId, RecoverError, Recovered, Role,
    SnapshotMeta, Term,
};

use self::effects::Content;
use self::membership::Change;
use self::snapshot_holds::SnapshotHolds;
use self::unwritten::Unwritten;
use crate::api::{Answer, NodeEffects, NodeEvent, ProposeError, ReadAnswer};
use crate::config::{GroupConfig, NodeConfig};
use crate::log::{EntryCache, LogStore};
use crate::peers::PeerMessage;
use crate::requests::{ForwardedQueue, Proposals, Reads};
use crate::sharing::{Amounts, ScheduleEntry};

/// One group on this node.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) id: GroupId,
    pub(crate) core: Core,
    pub(crate) recorder: Option<Recorder>,
    pub(crate) cache: EntryCache,
    /// Messages that wait for a token.
    pub(crate) held: Vec<(IoToken, NodeId, PeerMessage)>,
    /// The newest token that is done.
    pub(crate) done: Option<IoToken>,
    pub(crate) unwritten: Unwritten,
    /// Proposals wait until less of this process waits to be durable: there was no room for one.
    pub(crate) lacks_room: bool,
    /// Appends whose entries are in the log only, which has yet to read them.
    pub(crate) starved: VecDeque<quorate_raft::Send>,
    /// Committed entries are in the log only, which has yet to read them.
    pub(crate) is_unread: bool,
    pub(crate) committed: Index,
    pub(crate) handed: Index,
    pub(crate) applied: Index,
    /// What was handed and is not applied: each range's end and bytes of content.
    pub(crate) at_machine: VecDeque<(Index, u64)>,
    pub(crate) bytes_at_machine: u64,
    pub(crate) checkpoint: Index,
    pub(crate) proposals: Proposals,
    pub(crate) forwarded_queue: ForwardedQueue,
    pub(crate) reads: Reads,
    /// The change of the members that this node makes, and somebody waits for.
    pub(crate) change: Option<Change>,
    pub(crate) holds: SnapshotHolds,
    /// The log is not looked at again before this much may be cut.
    pub(crate) next_compaction: Index,
    pub(crate) config: GroupConfig,
    /// What the node's scheduler knows of it.
    pub(crate) schedule: ScheduleEntry,
    /// What the node's budget knows of it.
    pub(crate) counted: Amounts,
    /// A full round was taken, and there is more.
    more: bool,
    /// The node counts it among its quiet groups.
    pub(crate) is_quiet: bool,
}

/// What goes with every call: time, settings, log, and where effects go.
pub(crate) struct Round<'a> {
    pub(crate) now: Mono,
    pub(crate) config: &'a NodeConfig,
    /// The newest version of commands that every member can apply.
    pub(crate) command_version: u8,
    /// How much the group may hold.
    pub(crate) allowance: Amounts,
    /// What all groups hold together.
    pub(crate) held: Amounts,
    /// Where the core's effects go: one buffer for all groups.
    pub(crate) effects: &'a mut quorate_raft::Effects,
    pub(crate) log: &'a mut dyn LogStore,
    pub(crate) out: &'a mut NodeEffects,
}

impl Round<'_> {
    /// Where the answers to this group's proposals go.
    pub(crate) fn answer(&mut self, group: GroupId) -> impl FnMut(u64, ProposeError) {
        move |sequence, error| self.out.answers.push(Answer { group, sequence, error })
    }
}

impl Group {
    /// A group whose core is as `start` says.
    ///
    /// # Errors
    /// Which invariant does not hold.
    pub(crate) fn recover(
        raft: &quorate_raft::Config,
        start: GroupStart,
        now: Mono,
        seed: u64,
    ) -> Result<Self, RecoverError> {
        let GroupStart { group: id, log, memberships, applied, first_membership, config, .. } =
            start;
        let snapshot = log.base.unwrap_or_else(|| SnapshotMeta {
            membership: first_membership,
            ..SnapshotMeta::default()
        });
        let (hard_state, entries) = (log.hard_state, log.entries);
        let recovered = Recovered { hard_state, snapshot, entries, memberships, applied };
        let core = Core::recover(raft.clone(), recovered, now, seed)?;
        Ok(Self::new(id, core, applied.index, config))
    }

    /// A group that was put away. `None`: its core was broken.
    pub(crate) fn resume(
        id: GroupId,
        hibernated: &mut HibernatedGroup,
        raft: &quorate_raft::Config,
    ) -> Option<Self> {
        let core = hibernated.unpack(raft)?;
        Some(Self {
            checkpoint: hibernated.checkpoint,
            next_compaction: hibernated.next_compaction,
            done: hibernated.done,
            proposals: Proposals::resume(hibernated.forwarded),
            forwarded_queue: hibernated
                .forwarded_queue
                .take()
                .map_or_else(ForwardedQueue::default, |forwarded_queue| *forwarded_queue),
            is_quiet: true,
            ..Self::new(id, core, hibernated.applied, hibernated.config)
        })
    }

    /// A group that has applied everything up to `applied`, and waits for nothing.
    fn new(id: GroupId, core: Core, applied: Index, config: GroupConfig) -> Self {
        let flight_bytes_max = config.flight_bytes_max;
        Self {
            id,
            recorder: (flight_bytes_max > 0).then(|| Recorder::new(flight_bytes_max)),
            cache: EntryCache::new(core.view().last.index.next()),
            core,
            held: Vec::new(),
            done: None,
            unwritten: Unwritten::default(),
            lacks_room: false,
            starved: VecDeque::new(),
            is_unread: false,
            committed: applied,
            handed: applied,
            applied,
            at_machine: VecDeque::new(),
            bytes_at_machine: 0,
            checkpoint: applied,
            proposals: Proposals::default(),
            forwarded_queue: ForwardedQueue::default(),
            reads: Reads::default(),
            change: None,
            holds: SnapshotHolds::default(),
            next_compaction: Index(0),
            config,
            schedule: ScheduleEntry::default(),
            counted: Amounts::default(),
            more: false,
            is_quiet: false,
        }
    }

    /// Whether nothing here would be missed if the group were [put away](HibernatedGroup).
    pub(crate) fn is_idle(&self) -> bool {
        let waits = self.waits_for_log() || self.more || self.change.is_some();
        let held =
            [self.proposals.len(), self.reads.len(), self.forwarded_queue.len(), self.held.len()];
        !waits
            && held == [0; 4]
            && self.applied == self.committed
            && self.unwritten.is_empty()
            && self.holds.is_empty()
            && self.recorder.is_none()
    }

    /// Takes in one event.
    pub(crate) fn step(&mut self, event: NodeEvent, round: &mut Round<'_>) {
        match event {
            NodeEvent::Wake => self.wake(round),
            NodeEvent::Peer { from, message } => self.receive(from, message, round),
            NodeEvent::PeerUp { node } => self.peer_up(node, round),
            NodeEvent::PeerDown { node } | NodeEvent::Unsent { to: node, .. } => {
                self.tell(Event::Unreachable { node }, round);
            }
            NodeEvent::PeerGone { node } => self.tell(Event::Gone { node }, round),
            // The node's own.
            NodeEvent::CommandVersion { .. } => {}
            NodeEvent::Propose { proposal, .. } => self.propose(proposal, round),
            NodeEvent::Read { id, .. } => self.read(id, round),
            NodeEvent::Applied { index, .. } => self.note_applied(index, round),
            NodeEvent::Checkpointed { index, log_bytes_max, .. } => {
                self.checkpoint = self.checkpoint.max(index);
                self.compact_large_log(log_bytes_max, round);
            }
            NodeEvent::IoDone { token, .. } => self.io_done(token, round),
            NodeEvent::Fault { fault, .. } => self.tell(Event::Fault(fault), round),
            NodeEvent::Repaired { .. } => self.tell(Event::Repaired, round),
            NodeEvent::SnapshotSent { to, snapshot, .. } => {
                let snapshot = snapshot.as_ref();
                self.holds.sent(to, snapshot.map(|snapshot| snapshot.last.index));
                self.tell(Event::SnapshotSent { to, snapshot }, round);
            }
            NodeEvent::SnapshotReceived { from, term, snapshot, .. } => {
                self.tell(Event::SnapshotReceived { from, term, snapshot: &snapshot }, round);
            }
            NodeEvent::ChangeMembership { id, change, .. } => {
                self.change_membership(id, *change, round);
            }
            NodeEvent::TransferLeader { to, .. } => {
                self.tell(Event::TransferLeader { to }, round);
            }
        }
    }

    /// Ends a round.
    pub(crate) fn finish(&mut self, round: &mut Round<'_>) {
        self.read_again(round);
        self.expire(round);
        self.send_proposals(round);
        self.ask_for_reads(round);
        self.release_reads(round);
        self.end_change(round);
        self.compact_log(round);
        let durable = self.core.view().durable;
        let Amounts { cache_bytes, apply_bytes, .. } = round.allowance;
        self.cache.evict(self.applied.min(durable), cache_bytes);
        // A state machine that stands still must not keep all that is committed meanwhile in memory.
        self.cache.evict(durable, cache_bytes + apply_bytes);
    }

    /// The group leaves this node: who waits for it hears so.
    pub(crate) fn close(mut self, out: &mut NodeEffects) {
        let group = self.id;
        let answer = &mut |sequence, error| out.answers.push(Answer { group, sequence, error });
        self.proposals.close(answer);
        self.reads.expire(Mono(u64::MAX), |id| {
            out.reads.push(ReadAnswer { group, id, result: Err(ProposeError::NoGroup) });
        });
        out.changes.extend(self.change.map(|change| change.close(group)));
    }

    /// What it holds of everything that has a limit for all groups together.
    pub(crate) fn amounts(&self) -> Amounts {
        Amounts {
            proposals: self.proposals.len() as u64,
            proposal_bytes: self.proposals.bytes(),
            reads: self.reads.len() as u64,
            forwarded: self.forwarded_queue.len() as u64,
            forwarded_bytes: self.forwarded_queue.bytes(),
            cache_bytes: self.cache.bytes(),
            apply_bytes: self.bytes_at_machine,
            unwritten_bytes: self.unwritten.bytes(),
            behind_install_bytes: self.unwritten.behind_install_bytes(),
        }
    }

    /// Whether something goes on as soon as the log can be read, or has written more.
    pub(crate) fn waits_for_log(&self) -> bool {
        !self.starved.is_empty() || self.is_unread || self.lacks_room
    }

    /// When to come back at the latest.
    pub(crate) fn next_deadline(&self, config: &NodeConfig) -> Option<Mono> {
        if self.more {
            return Some(Mono(0));
        }
        let follows = !self.is_leaderless();
        let question = self.reads.next_question().filter(|_| follows);
        let resend = self.proposals.resend_at().filter(|_| follows);
        let expiry = self.oldest().map(|oldest| oldest.after(config.request_timeout_ns));
        let change = self.change.as_ref().map(|one| one.deadline(config.request_timeout_ns));
        [self.core.next_deadline(), question, resend, expiry, change].into_iter().flatten().min()
    }

    /// The term in which this node leads, if it does.
    pub(crate) fn leads(&self) -> Option<Term> {
        let view = self.core.view();
        (view.role == Role::Leader).then_some(view.term)
    }

    fn is_leaderless(&self) -> bool {
        self.core.view().leader.is_none()
    }

    fn wake(&mut self, round: &mut Round<'_>) {
        if self.core.next_deadline().is_some_and(|deadline| deadline <= round.now) {
            self.tell(Event::Wake, round);
        }
        if self.proposals.resend_at().is_some_and(|at| at <= round.now) {
            self.proposals.take_for_lost(round.now);
        }
    }

    fn peer_up(&mut self, node: NodeId, round: &mut Round<'_>) {
        if self.core.view().leader == Some(node) {
            self.proposals.rewind();
            self.reads.hurry();
        }
        self.on_peer_liveness(node, true, round);
    }

    /// A node is silent, or is heard again: a quiet group may have to know.
    pub(crate) fn on_peer_liveness(&mut self, node: NodeId, is_back: bool, round: &mut Round<'_>) {
        if !is_back {
            self.tell(Event::Silent { node }, round);
        } else if self.leads().is_some() && self.core.view().is_quiet {
            self.tell(Event::Wake, round);
        }
    }

    fn receive(&mut self, from: NodeId, message: PeerMessage, round: &mut Round<'_>) {
        match message {
            PeerMessage::Raft { message, .. } => self.receive_raft(from, message, round),
            PeerMessage::Forward { term, incarnation, number, proposals, .. } => {
                self.receive_forward(from, term, (incarnation, number), proposals, round);
            }
            PeerMessage::ForwardAck { term, incarnation, next, gap, .. } => {
                if incarnation == round.config.incarnation {
                    self.proposals.ack(round.now, term, next, gap);
                }
            }
            PeerMessage::ForwardRefused { term, incarnation, numbers, .. } => {
                if incarnation == round.config.incarnation {
                    let mut answer = round.answer(self.id);
                    for number in numbers {
                        self.proposals.refused(term, number, &mut answer);
                    }
                }
            }
            PeerMessage::Alive
            | PeerMessage::ServiceRequest { .. }
            | PeerMessage::ServiceReply { .. }
            | PeerMessage::SnapshotChunk { .. }
            | PeerMessage::SnapshotAsk { .. }
            | PeerMessage::SnapshotHas { .. }
            | PeerMessage::SnapshotAck { .. } => {}
        }
    }

    fn note_applied(&mut self, index: Index, round: &mut Round<'_>) {
        self.applied = self.applied.max(index.min(self.handed));
        while self.at_machine.front().is_some_and(|(end, _)| *end <= self.applied) {
            self.bytes_at_machine -= self.at_machine.pop_front().map_or(0, |(_, bytes)| bytes);
        }
        self.dispatch_committed(round);
        self.release_reads(round);
    }

    fn io_done(&mut self, token: IoToken, round: &mut Round<'_>) {
        self.tell(Event::IoDone { token }, round);
        self.done = self.done.max(Some(token));
        self.unwritten.done(token);
        let released = self.held.extract_if(.., |(after, _, _)| *after <= token);
        round.out.send.extend(released.map(|(_, to, message)| (to, message)));
    }

    /// Gives the core an event that brings no content along.
    pub(crate) fn tell(&mut self, event: Event<'_>, round: &mut Round<'_>) {
        self.step_core(event, Content::None, round);
    }

    fn oldest(&self) -> Option<Mono> {
        [self.proposals.oldest(), self.reads.oldest()].into_iter().flatten().min()
    }

    /// Answers what has waited for the time of a request. An election that goes on ends nothing before: what is in nobody's log
    /// can wait for the next leader, and what may be in a log is perhaps about to be committed by it.
    fn expire(&mut self, round: &mut Round<'_>) {
        let timeout_ns = round.config.request_timeout_ns;
        if self.oldest().is_none_or(|oldest| oldest.after(timeout_ns) > round.now) {
            return;
        }
        let limit = Mono(round.now.0.saturating_sub(timeout_ns));
        let leaderless = self.is_leaderless();
        self.proposals.expire(limit, leaderless, &mut round.answer(self.id));
        let error = if leaderless { ProposeError::NoLeader } else { ProposeError::Timeout };
        let group = self.id;
        self.reads.expire(limit, |id| {
            round.out.reads.push(ReadAnswer { group, id, result: Err(error) });
        });
    }
}
