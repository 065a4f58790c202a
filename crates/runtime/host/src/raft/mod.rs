//! The Raft loop: decides what forms a batch. It owns the node, which has all groups of this
//! process.
//!
//! This is step 3 of "One write" in `ARCHITECTURE.md`. Proposals come from
//! [`Replica::propose_in_place`] through the loop's queue. The node appends or forwards them, and
//! `effects` passes the result on to the peers, the log loop and the apply loops.
//!
//! # A round
//!
//! 1. Take all queued input.
//! 2. Step the node with each input. A proposal is only queued in its group at this point.
//! 3. Let the node finish the round: each group turns its queued proposals into one append.
//! 4. Execute the effects: send messages, dispatch committed entries, queue a write of the log.
//!
//! A batch needs no timer, because the entries that are appended during one write of the log form
//! the next write. So batches grow with the load, and a lone write does not wait (Raft thesis,
//! section 10.2.2). The node may space a leader's batches further, and a
//! [tuning](crate::HostTuning) the log's writes.
//!
//! # Threads
//!
//! The loop has no thread of its own. Any thread that holds the lock of
//! [`RaftThreads`](crate::RaftThreads) may run a round, usually the one that brought the input. A
//! simulator calls [`RaftLoop::round`] directly.
//!
//! A round never uses the disk and never waits for a thread that does: jobs read and remove files
//! for it. So a leader whose disk hangs still keeps its deadlines and can step down. A round visits
//! only [active](ActiveGroups) groups, so an idle group costs it nothing.
//!
//! # Durability order
//!
//! - The node holds back votes and acknowledgements until it learns that their batch is synced
//!   (Raft paper, figure 2).
//! - Entries go to the state machine only when they are durable on this member.
//! - The record of a snapshot's install, and the group's later records, are written only when the
//!   state machine has durably installed the snapshot.

mod active_groups;
mod bugs;
mod echoes;
mod effects;
mod erasure;
mod groups;
mod hung_disk;
mod inspect;
mod log_outcomes;
mod notices;
mod old_copy;
mod pause;
mod screening;
mod shutdown;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use quorate_node::{Node, NodeEffects, NodeEvent, NodeIo, earliest};
use quorate_raft::{GroupId, Index, Mono, NodeId, SnapshotMeta, Term, View};

pub(crate) use self::echoes::Echoes;
use self::{
    active_groups::ActiveGroups, erasure::Erasures, inspect::Inspections, notices::Notices,
};
use crate::{
    bugs::Bug,
    datadir::{SYSTEM_GROUP, flight_files::Reason},
    env::{Observed, nanoseconds},
    host::{ApplyInput, Floors, Host, OldCopyGuard, RaftInput, Replica},
    log::{HostLog, LogWriter},
    oneshot::WakeBatch,
    requests::Waiter,
    snapshot::Snapshots,
};

/// The time beyond the request timeout in which the state machine may still answer a committed
/// proposal.
const GRACE: Duration = Duration::from_millis(100);

/// The loop that feeds input to the node and executes the node's effects.
pub struct RaftLoop {
    pub(crate) host: Arc<Host>,
    node: Node,
    log: LogWriter,
    replicas: BTreeMap<GroupId, Arc<Replica>>,
    active: ActiveGroups,
    /// The effects that the node has produced in this round.
    effects: Box<NodeEffects>,
    /// An empty buffer, which takes the place of `effects` while those are executed.
    spare_effects: Option<Box<NodeEffects>>,
    /// The input of this round; empty between rounds.
    inputs: Vec<RaftInput>,
    /// The waiters of linearizable reads, by the id that the node knows.
    reads: BTreeMap<u64, (GroupId, Vec<Waiter<()>>)>,
    reads_begun: u64,
    /// The reads that were requested in this round.
    new_reads: BTreeMap<GroupId, Vec<Waiter<()>>>,
    /// Pending requests for a group's Raft state.
    inspections: Inspections,
    erasures: Erasures,
    notices: Notices,
    /// What this process may have promised and forgotten; empty unless it is an old copy.
    floors: Floors,
    /// This process is an old copy that knows no floors yet, so it takes no peer's message.
    is_frozen: bool,
    /// The group and the receiver of each message that could not be sent. The next round reports
    /// them to the node, so that a leader stops sending entries to an unreachable peer.
    unsent: BTreeSet<(GroupId, NodeId)>,
    /// The waiters of membership changes, by the id that the node knows.
    changes: BTreeMap<u64, Waiter<()>>,
    changes_begun: u64,
    /// The groups that are being removed, with their waiters.
    removing: BTreeMap<GroupId, Vec<Waiter<()>>>,
    /// Seeds the random choices of added groups.
    seed: u64,
    /// The tuned time from one write of the log to the next, in nanoseconds.
    sync_interval_ns: u64,
    /// The log's next write begins no earlier.
    next_write_at: Mono,
    /// The deadline for stopping, once a stop was requested.
    end_at: Option<Mono>,
    /// When the log's oldest job or sync counts as hung; `None` if it has none.
    log_hangs_at: Option<Mono>,
    /// When a hung disk last ended the waiting calls.
    calls_ended_at: Mono,
    /// When the last round began.
    pub(crate) round_begun: Mono,
    /// The buffer for the applied indexes of one round.
    newly_applied: Vec<(GroupId, Index)>,
    /// The filter that drops redundant heartbeat replies; `None` unless the driver has set one.
    pub(crate) echoes: Option<Echoes>,
    /// The group whose apply loop the driver runs or wakes itself after this round.
    pub(crate) driver_applies: Option<GroupId>,
    /// Has a thread take the queued job, whose sync overlaps; `None` if the driver polls for it.
    pub(crate) call_sync_thread: Option<Box<dyn Fn() + Send + Sync>>,
}

impl fmt::Debug for RaftLoop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RaftLoop").field("groups", &self.replicas.len()).finish_non_exhaustive()
    }
}

/// Fails all waiters, even if no round ever ran: a queued request may keep the whole host in
/// memory.
impl Drop for RaftLoop {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.fail(Some(Reason::Panic));
        } else {
            self.close();
        }
    }
}

impl RaftLoop {
    pub(crate) fn new(
        host: Arc<Host>,
        node: Node,
        log: Box<dyn HostLog>,
        replicas: BTreeMap<GroupId, Arc<Replica>>,
        seed: u64,
    ) -> Self {
        let log = LogWriter::new(log, host.makes(Bug::RaftReadsLog));
        let active = ActiveGroups::new(replicas.values(), &node);
        let this = Self {
            host,
            node,
            log,
            replicas,
            active,
            effects: Box::default(),
            spare_effects: None,
            inputs: Vec::new(),
            reads: BTreeMap::new(),
            reads_begun: 0,
            new_reads: BTreeMap::new(),
            inspections: Inspections::default(),
            erasures: Erasures::default(),
            notices: Notices::default(),
            floors: Floors::new(),
            is_frozen: false,
            unsent: BTreeSet::new(),
            changes: BTreeMap::new(),
            changes_begun: 0,
            removing: BTreeMap::new(),
            seed,
            sync_interval_ns: 0,
            next_write_at: Mono(0),
            end_at: None,
            log_hangs_at: None,
            calls_ended_at: Mono(0),
            round_begun: Mono(0),
            newly_applied: Vec::new(),
            echoes: None,
            driver_applies: None,
            call_sync_thread: None,
        };
        OldCopyGuard::of(&this.host).note_first_logs(&this.logs());
        this
    }

    /// A view of the core of `group`.
    pub fn view(&self, group: GroupId) -> Option<View<'_>> {
        self.node.view(group)
    }

    /// When the next round is due at the latest.
    pub fn next_deadline(&self) -> Option<Mono> {
        let inspections = self.inspections.next_deadline(self.host.config.request_timeout);
        let pending =
            self.active.oldest_proposal().map(|since| since.after(self.proposal_timeout_ns()));
        let write = self.log.has_held_write().then(|| self.write_due());
        let erasure = self.erasures.look_at;
        earliest([self.node.next_deadline(), inspections, pending, write, erasure, self.end_at])
            .filter(|_| !self.is_stalled_by_bug())
    }

    /// The earliest time for the log's next write.
    fn write_due(&self) -> Mono {
        self.next_write_at.max(self.log.spaced_until())
    }

    /// Whether a round has work to do now.
    pub fn is_ready(&self) -> bool {
        let due = || self.next_deadline().is_some_and(|due| due <= self.host.clock.now());
        let has_work =
            || self.active.must_hear_of_applied(&self.node) || !self.host.raft.is_empty() || due();
        !self.is_stalled_by_bug() && has_work()
    }

    /// Whether a state machine is installing a snapshot that the log has not recorded yet.
    pub fn is_installing(&self) -> bool {
        self.log.is_installing()
    }

    /// The term of the entry at `index` in the log of `group`, if the core knows it.
    pub fn term_at(&self, group: GroupId, index: Index) -> Option<Term> {
        let view = self
            .view(group)
            .filter(|view| index >= view.compacted.index && index <= view.last.index)?;
        let mut runs = self.node.log_terms(group).rev();
        let run = runs.find(|first| first.index <= index);
        Some(run.map_or(view.compacted.term, |first| first.term))
    }

    /// The time until which the driver may wait for input; `None` if there is no deadline.
    ///
    /// Call it before sleeping: if the node waits for applied entries, this also asks the apply
    /// loops for a wake-up.
    pub(crate) fn sleep_deadline(&self) -> Option<Mono> {
        if self.active.must_hear_of_applied(&self.node) {
            Some(Mono(0))
        } else {
            self.next_deadline()
        }
    }

    /// The number and the payload bytes of forwarded proposals that this group's leader has yet to
    /// append.
    pub fn forwarded(&self, group: GroupId) -> (usize, u64) {
        self.node.progress(group).map_or_default(|progress| progress.forwarded)
    }

    /// The number of pending linearizable reads.
    pub fn reads_waiting(&self) -> usize {
        self.reads.values().map(|(_, waiters)| waiters.len()).sum()
    }

    /// The flight recording of `group`: its core's recent events, as a file for
    /// `quorate-sim replay`. `None` if nothing is recorded.
    pub fn recording(&self, group: GroupId) -> Option<Vec<u8>> {
        self.node.recording(group)
    }

    /// Takes all queued input, steps the node, and hands the log loop its next job. Returns `true`
    /// when the loop has stopped on request.
    ///
    /// # Errors
    /// The log failed, or an invariant of a core is violated. That is fatal; the flight recordings
    /// are written to files.
    pub fn round(&mut self) -> anyhow::Result<bool> {
        let outcome = self.run_round();
        match &outcome {
            Ok(false) => {}
            Ok(true) => self.close(),
            Err(error) => self.fail(shutdown::reason(error)),
        }
        outcome
    }

    fn run_round(&mut self) -> anyhow::Result<bool> {
        let mut inputs = std::mem::take(&mut self.inputs);
        self.host.raft.take(&mut inputs);
        self.inputs = inputs;
        let now = self.host.clock.now();
        self.round_begun = now;
        self.observe_leader_lateness(now);
        // The node forgets a proposal once it is committed. Without this timeout, its client would
        // wait for as long as the state machine stalls.
        let limit = now.0.checked_sub(self.proposal_timeout_ns()).map(Mono);
        self.active.end_waits(limit);
        if self.log_hangs_at.is_some_and(|at| at <= now && self.must_end_calls(now, at)) {
            self.end_calls(now);
        }
        if self.erasures.look_at.is_some_and(|at| at <= now) {
            self.advance_erasure(now);
        }
        self.step_node(now)?;
        self.execute_effects(now)?;
        // An inspection waits until the records staged so far are durable, so it comes after this
        // round's records are staged.
        self.answer_inspections(now)?;
        self.active.rest(&self.node);
        Ok(self.end_at.is_some_and(|end| end <= now || self.can_stop_now()))
    }

    /// Reports how far this round is behind the node's deadline, if this process leads the system
    /// group. A leader that is late sends its heartbeats late.
    fn observe_leader_lateness(&self, now: Mono) {
        let Some(due) = self.node.next_deadline().filter(|due| *due < now) else { return };
        let first = self.replicas.get(&SYSTEM_GROUP);
        if first.is_some_and(|replica| replica.status.leads().is_some()) {
            self.host.observer.observe(Observed::LeaderLate(Duration::from_nanos(now.since(due))));
        }
    }

    /// The longest wait of a proposal. It is slightly longer than the node's own timeout, so that
    /// the node's more precise error comes first.
    fn proposal_timeout_ns(&self) -> u64 {
        nanoseconds(self.host.config.request_timeout.saturating_add(GRACE))
    }

    /// Steps the node with everything that has happened since the last round.
    fn step_node(&mut self, now: Mono) -> anyhow::Result<()> {
        // Applied indexes come first: a group refuses proposals while its state machine lags, and
        // must not do so because of an outdated index.
        let mut newly_applied = std::mem::take(&mut self.newly_applied);
        newly_applied.extend(self.active.newly_applied());
        for (group, index) in newly_applied.drain(..) {
            self.step(now, NodeEvent::Applied { group, index });
        }
        self.newly_applied = newly_applied;
        // Take the log back first: serving the peers' messages may need entries from it.
        self.handle_inputs(now, |input| matches!(input, RaftInput::LogDone(_)))?;
        self.handle_inputs(now, |_| true)?;
        self.inputs.clear();
        self.begin_reads(now);
        while let Some((group, to)) = self.unsent.pop_first() {
            self.step(now, NodeEvent::Unsent { group, to });
        }
        // Timers fire after the messages are handled. Otherwise a follower whose round is late
        // would begin an election although its leader's heartbeat is in the queue.
        if self.node.next_deadline().is_some_and(|deadline| deadline <= now) {
            self.step(now, NodeEvent::Wake);
        }
        if self.end_at.is_some() {
            self.transfer_leaderships(now);
        }
        if let Some(clock) = self.host.entry_clock.get()
            && self.node.has_proposals_to_append(SYSTEM_GROUP)
        {
            self.node.date_entries(SYSTEM_GROUP, clock.wall_ms());
        }
        // Each group appends or forwards its queued proposals here, as one batch.
        self.node.finish(now, &mut self.log, &mut self.effects);
        self.host.cached_entry_bytes.store(self.node.cached_entry_bytes(), Relaxed);
        Ok(())
    }

    /// Handles the inputs that `wanted` selects, in order. They leave the buffer one by one, so
    /// that after an error or a panic the remaining ones are still there and their waiters get an
    /// error.
    fn handle_inputs(
        &mut self,
        now: Mono,
        wanted: impl Fn(&RaftInput) -> bool,
    ) -> anyhow::Result<()> {
        let mut next = 0;
        while let Some(slot) = self.inputs.get_mut(next) {
            next += 1;
            if wanted(slot) {
                // `Applied` serves as the placeholder, since handling it does nothing.
                let input = std::mem::replace(slot, RaftInput::Applied);
                self.handle_input(now, input)?;
            }
        }
        Ok(())
    }

    fn handle_input(&mut self, now: Mono, input: RaftInput) -> anyhow::Result<()> {
        match input {
            RaftInput::Event(NodeEvent::Peer { .. }) if self.is_frozen => {}
            RaftInput::Event(NodeEvent::Peer { from, message }) if self.host.screen().is_some() => {
                self.take_screened(now, from, message);
            }
            RaftInput::Event(NodeEvent::Peer { from, message }) if !self.floors.is_empty() => {
                self.take_above_floor(now, from, message);
            }
            RaftInput::Event(NodeEvent::SnapshotReceived { group, from, term, snapshot }) => {
                let received = snapshot.clone();
                self.step(now, NodeEvent::SnapshotReceived { group, from, term, snapshot });
                self.discard_unwanted_snapshot(group, received);
            }
            RaftInput::Event(event) => self.step(now, event),
            RaftInput::Read(group, waiter) => {
                self.new_reads.entry(group).or_default().push(waiter);
            }
            RaftInput::Inspect(group, waiter) => self.inspections.push(now, group, waiter),
            RaftInput::Change(group, change, waiter) => {
                self.changes_begun += 1;
                let id = self.changes_begun;
                self.changes.insert(id, waiter);
                self.step(now, NodeEvent::ChangeMembership { group, id, change });
            }
            RaftInput::Pause(group) => self.pause(now, group),
            RaftInput::Tune => {
                let tuning = self.host.tuning();
                self.sync_interval_ns = tuning.log_sync_interval.map_or(0, nanoseconds);
                self.node.tune(now, tuning.node, &mut self.log, &mut self.effects);
            }
            RaftInput::Aliases(aliases) => self.node.set_aliases(aliases),
            RaftInput::Add(new, waiter) => {
                waiter.give(self.add_group(now, *new), &mut WakeBatch::default());
            }
            RaftInput::Remove(group, waiter) => self.remove_group(group, waiter),
            RaftInput::Rewind(group, applied, waiter) => {
                waiter.give(self.rewind(now, group, applied), &mut WakeBatch::default());
            }
            RaftInput::EraseLog(upto, waiter) => self.erasures.push(now, upto, waiter),
            RaftInput::Retired(group, outcome) => self.retired(group, outcome),
            RaftInput::LogDone(done) => self.end_job(now, *done)?,
            RaftInput::LogSynced(ended) => self.end_sync(now, *ended)?,
            // This input only causes a round, which reads the applied indexes by itself.
            RaftInput::Applied => {}
            RaftInput::Send(to, message) => self.effects.send.push((to, message)),
            RaftInput::Installed(group) => {
                self.log.installed(group);
                if let Some(replica) = self.replicas.get(&group) {
                    replica.refusals.end_conflict();
                }
            }
            RaftInput::Failed(error) => return Err(error),
            RaftInput::Recording(group, waiter) => {
                waiter.give(Ok(self.node.recording(group)), &mut WakeBatch::default());
            }
            RaftInput::ShowLogs(answer) => self.show_logs(answer),
            RaftInput::Floors(floors) => (self.floors, self.is_frozen) = (floors, false),
            RaftInput::KeepRecording => self.keep_asked_recordings(),
            RaftInput::Stop => self.begin_to_stop(now),
        }
        Ok(())
    }

    /// Passes one event to the node. It is inlined, since an event is large and each call would
    /// move it.
    #[inline]
    fn step(&mut self, now: Mono, event: NodeEvent) {
        self.note_active(event.group());
        self.node.step(now, event, &mut self.log, &mut self.effects);
    }

    /// Adds the group of an event to those that the rounds visit.
    fn note_active(&mut self, group: Option<GroupId>) {
        let group = group.filter(|group| !self.active.contains(*group));
        if let Some(replica) = group.and_then(|group| self.replicas.get(&group)) {
            self.active.note(replica, &self.node);
        }
    }

    /// Discards a received snapshot that the node does not install, to make room for another. A
    /// stalled state machine may want it, so that decides for itself.
    fn discard_unwanted_snapshot(&self, of: GroupId, received: SnapshotMeta) {
        let installs = |io: &NodeIo| matches!(io, NodeIo::Install { group, .. } if *group == of);
        if let Some(replica) = self.replicas.get(&of)
            && !self.effects.io.iter().any(installs)
        {
            let last = received.last.index;
            let is_in_log = self.node.view(of).is_some_and(|it| last <= it.commit.min(it.durable));
            if is_in_log && replica.state.survives_damage() {
                replica.apply.put(ApplyInput::SkipTo(received));
            } else {
                Snapshots::discard(replica, received);
            }
        }
    }

    /// Merges each group's reads of this round into one read of the node, so that they share one
    /// confirmation of the leadership (Raft thesis, section 6.4). All of them arrived before that
    /// confirmation begins, so it is valid for each.
    fn begin_reads(&mut self, now: Mono) {
        while let Some((group, waiters)) = self.new_reads.pop_first() {
            self.reads_begun += 1;
            let id = self.reads_begun;
            self.reads.insert(id, (group, waiters));
            self.step(now, NodeEvent::Read { group, id });
        }
    }

    /// Captures the Raft state for new inspections, and answers those whose state is durable. Fails
    /// if the capture finds a violated invariant.
    fn answer_inspections(&mut self, now: Mono) -> anyhow::Result<()> {
        if self.inspections.is_empty() {
            return Ok(());
        }
        let Self { log, replicas, .. } = self;
        let applied = |group| {
            replicas.get(&group).map_or(Index(0), |replica| Index(replica.status.applied()))
        };
        let of_group = |group| (log.counts(group).0, applied(group));
        let broken = self.inspections.capture(&mut self.node, of_group);
        let written = |group| replicas.contains_key(&group).then(|| log.counts(group).1);
        self.inspections.answer(written, now, self.host.config.request_timeout);
        broken.map_or(Ok(()), |broken| Err(broken.into()))
    }
}
