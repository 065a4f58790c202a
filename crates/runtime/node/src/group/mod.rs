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
//! machine, which receives every entry once and in order. Only a new state machine rewinds it.

mod effects;
mod hibernation;
mod log_compaction;
mod membership;
mod read_path;
mod recorders;
mod recovery;
mod snapshot_holds;
mod unwritten;
mod write_path;

pub(crate) use hibernation::{GroupSlot, HibernatedGroup};
pub(crate) use recorders::RecorderPool;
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
use crate::command::EntryDater;
use crate::config::{GroupConfig, NodeConfig};
use crate::deadline::earliest;
use crate::log::{EntryCache, LogStore};
use crate::peers::{PeerMessage, PeerNews};
use crate::requests::{ForwardedQueue, Proposals, Reads, Spacing};
use crate::sharing::{Amounts, ScheduleEntry};

/// One group on this node.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) id: GroupId,
    pub(crate) core: Core,
    pub(crate) recorder: Option<Recorder>,
    pub(crate) cache: EntryCache,
    /// Messages that wait until the write with their token is durable.
    pub(crate) held: Vec<(IoToken, NodeId, PeerMessage)>,
    /// The newest durable token.
    pub(crate) done: Option<IoToken>,
    pub(crate) unwritten: Unwritten,
    /// Proposals wait because this process has too many bytes that are not yet durable.
    pub(crate) lacks_room: bool,
    /// Appends that wait for their entries to be read from the log.
    pub(crate) starved: VecDeque<quorate_raft::Send>,
    /// Committed entries wait to be read from the log.
    pub(crate) is_unread: bool,
    pub(crate) committed: Index,
    pub(crate) handed: Index,
    pub(crate) applied: Index,
    /// The ranges dispatched to the state machine and not yet applied: last index and payload
    /// bytes.
    pub(crate) at_machine: VecDeque<(Index, u64)>,
    pub(crate) bytes_at_machine: u64,
    pub(crate) checkpoint: Index,
    pub(crate) proposals: Proposals,
    pub(crate) forwarded_queue: ForwardedQueue,
    /// `None` until the group is given a time for its entries.
    pub(crate) dater: Option<Box<EntryDater>>,
    pub(crate) reads: Reads,
    /// The membership change that this node is making for a caller.
    pub(crate) change: Option<Change>,
    pub(crate) holds: SnapshotHolds,
    /// Compaction is not retried until the log can be compacted up to this index.
    pub(crate) next_compaction: Index,
    /// The entries after this index are kept for their bytes, as of the last checkpoint.
    pub(crate) kept_after: Option<Index>,
    /// The log that the state machine last asked to retain for receivers of its snapshots.
    pub(crate) log_hold_bytes: u64,
    pub(crate) config: GroupConfig,
    /// The generation of the node's tuning that the group has taken.
    pub(crate) tuning_generation: u64,
    pub(crate) tuned_snapshot_count: Option<u64>,
    /// The group's entry in the node's scheduler.
    pub(crate) schedule: ScheduleEntry,
    /// The amounts that the node's budget has counted for the group.
    pub(crate) counted: Amounts,
    /// The last batch was full, and more proposals wait.
    more: bool,
    spacing: Spacing,
    /// The next batch is held back until then.
    batch_due: Option<Mono>,
    /// The node counts it among its quiet groups.
    pub(crate) is_quiet: bool,
    /// Its election timer has expired, and it waits for one of the node's slots for elections.
    pub(crate) awaits_slot: bool,
    /// A client has asked for it since its last campaign.
    pub(crate) is_requested: bool,
}

/// The context of a call into a group: time, settings, log and output buffers.
pub(crate) struct Round<'a> {
    pub(crate) now: Mono,
    pub(crate) config: &'a NodeConfig,
    /// The least time between two batches, while the log's syncs overlap.
    pub(crate) spacing_ns_min: Option<u64>,
    /// The newest version of commands that every member can apply.
    pub(crate) command_version: u8,
    /// The amounts that the group may hold.
    pub(crate) allowance: Amounts,
    /// The amounts that all groups hold together.
    pub(crate) held: Amounts,
    /// The buffer for the core's effects, shared by all groups.
    pub(crate) effects: &'a mut Option<Box<quorate_raft::Effects>>,
    pub(crate) log: &'a mut dyn LogStore,
    pub(crate) out: &'a mut NodeEffects,
}

impl Round<'_> {
    /// A callback that records failed proposals of this group.
    pub(crate) fn answer(&mut self, group: GroupId) -> impl FnMut(u64, ProposeError) {
        move |sequence, error| self.out.answers.push(Answer { group, sequence, error })
    }
}

impl Group {
    /// Recovers a group from `start`.
    ///
    /// # Errors
    /// The stored state violates an invariant.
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
        let hard_state = log.hard_state;
        let entries = log.entries;
        let recovered = Recovered { hard_state, snapshot, entries, memberships, applied };
        let core = Core::recover(raft.clone(), recovered, now, seed)?;
        Ok(Self::new(id, core, applied.index, config))
    }

    /// Resumes a hibernated group. `None`: its core is broken.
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
            proposals: Proposals::resume(hibernated.forwarded.0, hibernated.forwarded.1),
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
            dater: None,
            reads: Reads::default(),
            change: None,
            holds: SnapshotHolds::default(),
            next_compaction: Index(0),
            config,
            tuning_generation: 0,
            tuned_snapshot_count: None,
            kept_after: None,
            log_hold_bytes: 0,
            schedule: ScheduleEntry::default(),
            counted: Amounts::default(),
            more: false,
            spacing: Spacing::default(),
            batch_due: None,
            is_quiet: false,
            awaits_slot: false,
            is_requested: false,
        }
    }

    /// Whether the group has no pending work, so that it can [hibernate](HibernatedGroup).
    pub(crate) fn is_idle(&self) -> bool {
        let waits = self.waits_for_log() || self.more || self.change.is_some();
        let held =
            [self.proposals.len(), self.reads.len(), self.forwarded_queue.len(), self.held.len()];
        !waits
            && held == [0; 4]
            && self.applied == self.committed
            && self.unwritten.is_empty()
            && self.holds.is_empty()
            && self.config.flight_bytes_max == 0
    }

    /// Takes one event.
    pub(crate) fn step(&mut self, event: NodeEvent, round: &mut Round<'_>) {
        match event {
            NodeEvent::Wake => self.wake(round),
            NodeEvent::Peer { from, message } => self.receive(from, message, round),
            NodeEvent::Unsent { to: node, .. } => self.tell(Event::Unreachable { node }, round),
            // The node handles these events itself.
            NodeEvent::PeerUp { .. }
            | NodeEvent::PeerDown { .. }
            | NodeEvent::PeerGone { .. }
            | NodeEvent::CommandVersion { .. } => {}
            NodeEvent::Propose { proposal, .. } => self.propose(proposal, round),
            NodeEvent::Read { id, .. } => self.read(id, round),
            NodeEvent::Applied { index, .. } => self.note_applied(index, round),
            NodeEvent::Checkpointed {
                index,
                log_bytes_kept,
                log_bytes_max,
                log_hold_bytes,
                ..
            } => {
                self.log_hold_bytes = log_hold_bytes;
                self.checkpoint = self.checkpoint.max(index);
                self.keep_log_bytes(log_bytes_kept);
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
        if self.awaits_slot {
            // With a new request, it queues again and further ahead.
            let is_overtaking = self.has_requests() && !self.is_requested;
            self.awaits_slot = self.is_campaign_due(round.now) && !is_overtaking;
        }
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
        self.cache.age(round.now, self.applied.min(durable));
        // A stalled state machine must not keep all newly committed entries in memory.
        self.cache.evict(durable, cache_bytes + apply_bytes);
    }

    /// Fails all pending requests, because the group leaves this node.
    pub(crate) fn close(mut self, out: &mut NodeEffects) {
        let group = self.id;
        let answer = &mut |sequence, error| out.answers.push(Answer { group, sequence, error });
        self.proposals.close(answer);
        self.reads.expire(Mono(u64::MAX), |id| {
            out.reads.push(ReadAnswer { group, id, result: Err(ProposeError::NoGroup) });
        });
        out.changes.extend(self.change.map(|change| change.close(group)));
    }

    /// The group's use of the limits that all groups share.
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

    /// Whether work is waiting for the log to finish a read or a write.
    pub(crate) fn waits_for_log(&self) -> bool {
        !self.starved.is_empty() || self.is_unread || self.lacks_room
    }

    /// When the group must be woken at the latest.
    pub(crate) fn next_deadline(&self, config: &NodeConfig) -> Option<Mono> {
        if self.more {
            return Some(Mono(0));
        }
        let follows = !self.is_leaderless();
        let question = self.reads.next_question().filter(|_| follows);
        let resend = self.proposals.resend_at().filter(|_| follows);
        let expiry = self.oldest().map(|oldest| oldest.after(config.request_timeout_ns));
        let change = self.change.as_ref().map(|one| one.deadline(config.request_timeout_ns));
        let core = self.core.next_deadline().filter(|_| !self.awaits_slot);
        earliest([core, question, resend, expiry, change, self.batch_due])
    }

    /// The term in which this node leads, if it does.
    pub(crate) fn leads(&self) -> Option<Term> {
        let view = self.core.view();
        (view.role == Role::Leader).then_some(view.term)
    }

    /// Whether the core's timer has expired while this node does not lead.
    pub(crate) fn is_campaign_due(&self, now: Mono) -> bool {
        self.leads().is_none() && self.core.next_deadline().is_some_and(|due| due <= now)
    }

    /// Whether a proposal or a read waits.
    pub(crate) fn has_requests(&self) -> bool {
        self.oldest().is_some()
    }

    fn is_leaderless(&self) -> bool {
        self.core.view().leader.is_none()
    }

    fn wake(&mut self, round: &mut Round<'_>) {
        let is_due = self.core.next_deadline().is_some_and(|deadline| deadline <= round.now);
        if is_due && !self.awaits_slot {
            self.tell(Event::Wake, round);
        }
        if self.proposals.resend_at().is_some_and(|at| at <= round.now) {
            self.proposals.take_for_lost(round.now);
        }
    }

    /// Takes in news about the node of the member `node`.
    pub(crate) fn hear(&mut self, node: NodeId, news: PeerNews, round: &mut Round<'_>) {
        if news == PeerNews::Up && self.core.view().leader == Some(node) {
            self.proposals.rewind();
            self.reads.hurry();
        }
        match news {
            PeerNews::Down => self.tell(Event::Unreachable { node }, round),
            PeerNews::Gone => self.tell(Event::Gone { node }, round),
            PeerNews::Silent => self.tell(Event::Silent { node }, round),
            PeerNews::Up | PeerNews::Heard => {
                if self.leads().is_some() && self.core.view().is_quiet {
                    self.tell(Event::Wake, round);
                }
            }
        }
    }

    fn receive(&mut self, from: NodeId, message: PeerMessage, round: &mut Round<'_>) {
        self.holds.heard(from, round.now);
        match message {
            PeerMessage::Raft { message, .. } => self.receive_raft(from, message, round),
            PeerMessage::Forward { term, incarnation, number, proposals, .. } => {
                self.receive_forward(from, term, incarnation, number, proposals, round);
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

    /// Dispatches the entries after `applied` again. If the log begins later, a snapshot waits for
    /// its install, and counts as dispatched.
    pub(crate) fn rewind(&mut self, applied: Index) {
        self.applied = applied.min(self.handed);
        self.handed = self.applied.max(self.core.view().compacted.index);
        self.at_machine.clear();
        self.bytes_at_machine = 0;
    }

    fn io_done(&mut self, token: IoToken, round: &mut Round<'_>) {
        self.tell(Event::IoDone { token }, round);
        self.done = self.done.max(Some(token));
        self.unwritten.done(token);
        let released = self.held.extract_if(.., |(after, _, _)| *after <= token);
        round.out.send.extend(released.map(|(_, to, message)| (to, message)));
    }

    /// Steps the core with an event that has no payloads.
    pub(crate) fn tell(&mut self, event: Event<'_>, round: &mut Round<'_>) {
        self.step_core(event, Content::None, round);
    }

    fn oldest(&self) -> Option<Mono> {
        earliest([self.proposals.oldest(), self.reads.oldest()])
    }

    /// Fails the requests that have timed out. An election fails none early: a request that is in
    /// no log can wait for the next leader, and that leader may commit one that is in a log.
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
