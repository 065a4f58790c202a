//! The Raft loop: owns the node, with all groups of this process.
//!
//! A round takes all queued input, steps the node, sends the messages that may leave at once, and
//! then hands the log loop the records to make durable, one batch at a time. Meanwhile the peers
//! already work on the same entries, and the next batch gathers. The node may space a leader's
//! batches, and a [tuning](crate::HostTuning) the log's writes.
//!
//! Durability order: the node holds back votes and acknowledgements until it learns that their
//! batch is synced. Entries go to the state machine only when they are durable here. The record of
//! a snapshot's install, and the group's later records, are written only when the state machine has
//! durably installed it. Neither a write nor an install blocks this loop.
//!
//! This loop never uses the disk, and never waits for a thread that does: jobs read and remove
//! files for it. It visits only [active](ActiveGroups) groups, so an idle group costs a round
//! nothing.

mod active_groups;
mod echoes;
mod groups;
mod inspect;
mod notices;
mod screening;
mod shutdown;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

use anyhow::Context;
use quorate_node::{Node, NodeEffects, NodeEvent, NodeIo, REMOVED, ReadAnswer, earliest};
use quorate_raft::{GroupId, Index, Mono, NodeId, Notice, SnapshotMeta, Term, View};

pub(crate) use self::echoes::Echoes;
use self::{active_groups::ActiveGroups, inspect::Inspections, notices::Notices};
#[cfg(feature = "mutants")]
use crate::log::LogJob;
use crate::{
    Error,
    bugs::Bug,
    datadir::{SYSTEM_GROUP, flight_files::Reason},
    env::{Observed, nanoseconds},
    host::{ApplyInput, Host, RaftInput, Replica},
    log::{HostLog, LogWriter},
    oneshot::WakeBatch,
    requests::{Milestone, Waiter},
    snapshot::Snapshots,
};

/// The time beyond the request timeout in which the state machine may still answer a committed
/// proposal.
const GRACE: Duration = Duration::from_millis(100);

/// The loop that drives the node.
pub struct RaftLoop {
    pub(crate) host: Arc<Host>,
    node: Node,
    log: LogWriter,
    replicas: BTreeMap<GroupId, Arc<Replica>>,
    active: ActiveGroups,
    effects: Box<NodeEffects>,
    /// Empty effects, which stand in while the others are carried out.
    spare_effects: Option<Box<NodeEffects>>,
    inputs: Vec<RaftInput>,
    /// The waiters of linearizable reads, by the id that the node knows.
    reads: BTreeMap<u64, Vec<Waiter<()>>>,
    reads_begun: u64,
    /// The reads that were requested in this round.
    new_reads: BTreeMap<GroupId, Vec<Waiter<()>>>,
    /// Pending requests for a group's Raft state.
    inspections: Inspections,
    notices: Notices,
    /// The group and the receiver of messages that could not be sent.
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
    /// When the last round began.
    pub(crate) round_begun: Mono,
    /// The buffer for the applied indexes of one round.
    newly_applied: Vec<(GroupId, Index)>,
    /// Set by a driver that saves needless heartbeat replies.
    pub(crate) echoes: Option<Echoes>,
    /// The group whose apply loop the driver runs or wakes itself after this round.
    pub(crate) driver_applies: Option<GroupId>,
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
        Self {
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
            notices: Notices::default(),
            unsent: BTreeSet::new(),
            changes: BTreeMap::new(),
            changes_begun: 0,
            removing: BTreeMap::new(),
            seed,
            sync_interval_ns: 0,
            next_write_at: Mono(0),
            end_at: None,
            round_begun: Mono(0),
            newly_applied: Vec::new(),
            echoes: None,
            driver_applies: None,
        }
    }

    /// A view of the core of `group`.
    pub fn view(&self, group: GroupId) -> Option<View<'_>> {
        self.node.view(group)
    }

    /// When the next round is due at the latest.
    pub fn next_deadline(&self) -> Option<Mono> {
        if self.is_stalled_by_bug() {
            return None;
        }
        let inspections = self.inspections.next_deadline(self.host.config.request_timeout);
        let pending =
            self.active.oldest_proposal().map(|since| since.after(self.proposal_timeout_ns()));
        let write = self.log.has_held_write().then_some(self.next_write_at);
        earliest([self.node.next_deadline(), inspections, pending, write, self.end_at])
    }

    /// Whether a round has work to do now.
    pub fn is_ready(&self) -> bool {
        let due = || self.next_deadline().is_some_and(|due| due <= self.host.clock.now());
        let has_work =
            || self.active.must_hear_of_applied(&self.node) || !self.host.raft.is_empty() || due();
        !self.is_stalled_by_bug() && has_work()
    }

    /// Whether an injected bug makes the loop wait for the disk or a state machine now.
    fn is_stalled_by_bug(&self) -> bool {
        let log = &self.log;
        let host = &self.host;
        let writes = host.makes(Bug::RaftWaitsForDisk) && host.log.is_ready();
        let is_done = |input: &RaftInput| matches!(input, RaftInput::Installed(_));
        let installs = host.makes(Bug::DeafWhileInstalling) && log.is_installing();
        writes || (installs && !host.raft.any(is_done))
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

    /// Until when the driver may wait for input; `None`: without a deadline.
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
        self.node.progress(group).map(|progress| progress.forwarded).unwrap_or_default()
    }

    /// How many linearizable reads are pending.
    pub fn reads_waiting(&self) -> usize {
        self.reads.values().map(Vec::len).sum()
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
        let outcome = self.take_round();
        match &outcome {
            Ok(false) => {}
            Ok(true) => self.close(),
            Err(error) => self.fail(shutdown::reason(error)),
        }
        outcome
    }

    fn take_round(&mut self) -> anyhow::Result<bool> {
        let mut inputs = std::mem::take(&mut self.inputs);
        self.host.raft.take(&mut inputs);
        self.inputs = inputs;
        let now = self.host.clock.now();
        self.round_begun = now;
        self.count_lateness(now);
        let limit = now.0.checked_sub(self.proposal_timeout_ns()).map(Mono);
        self.active.end_waits(limit);
        self.step_all(now)?;
        self.carry_out(now)?;
        self.show(now)?;
        self.active.rest(&self.node);
        Ok(self.end_at.is_some_and(|end| end <= now || self.can_stop_now()))
    }

    fn count_lateness(&self, now: Mono) {
        let Some(due) = self.node.next_deadline().filter(|due| *due < now) else { return };
        let first = self.replicas.get(&SYSTEM_GROUP);
        if first.is_some_and(|replica| replica.status.leads().is_some()) {
            self.host.observer.observe(Observed::LeaderLate(Duration::from_nanos(now.since(due))));
        }
    }

    /// How long a proposal may wait: slightly longer than the node keeps it, because the node's
    /// error is more precise.
    fn proposal_timeout_ns(&self) -> u64 {
        nanoseconds(self.host.config.request_timeout.saturating_add(GRACE))
    }

    fn step_all(&mut self, now: Mono) -> anyhow::Result<()> {
        let mut newly_applied = std::mem::take(&mut self.newly_applied);
        newly_applied.extend(self.active.newly_applied());
        for (group, index) in newly_applied.drain(..) {
            self.step(now, NodeEvent::Applied { group, index });
        }
        self.newly_applied = newly_applied;
        // Take the log back first: serving the peers' messages may need entries from it.
        self.take_inputs(now, |input| matches!(input, RaftInput::LogDone(_)))?;
        self.take_inputs(now, |_| true)?;
        self.inputs.clear();
        self.begin_reads(now);
        while let Some((group, to)) = self.unsent.pop_first() {
            self.step(now, NodeEvent::Unsent { group, to });
        }
        if self.node.next_deadline().is_some_and(|deadline| deadline <= now) {
            self.step(now, NodeEvent::Wake);
        }
        if self.end_at.is_some() {
            self.transfer_leaderships(now);
        }
        self.node.finish(now, &mut self.log, &mut self.effects);
        Ok(())
    }

    /// Takes inputs one by one, so that after an error or a panic the remaining ones are still
    /// there, and their waiters get an error.
    fn take_inputs(
        &mut self,
        now: Mono,
        wanted: impl Fn(&RaftInput) -> bool,
    ) -> anyhow::Result<()> {
        let mut next = 0;
        while let Some(slot) = self.inputs.get_mut(next) {
            next += 1;
            if wanted(slot) {
                let input = std::mem::replace(slot, RaftInput::Applied);
                self.take_in(now, input)?;
            }
        }
        Ok(())
    }

    fn take_in(&mut self, now: Mono, input: RaftInput) -> anyhow::Result<()> {
        match input {
            RaftInput::Event(NodeEvent::Peer { from, message }) if self.host.screen().is_some() => {
                self.take_screened(now, from, message);
            }
            RaftInput::Event(NodeEvent::SnapshotReceived { group, from, term, snapshot }) => {
                let received = snapshot.clone();
                self.step(now, NodeEvent::SnapshotReceived { group, from, term, snapshot });
                self.discard_unwanted(group, received);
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
            RaftInput::Retired(group, outcome) => self.retired(group, outcome),
            RaftInput::LogDone(written) => {
                for (group, token) in self.log.take_back(*written)? {
                    self.step(now, NodeEvent::IoDone { group, token });
                    if token == REMOVED {
                        self.host.replicas.forgotten(group);
                        self.end_removal(group, Ok(()));
                    }
                }
            }
            RaftInput::Applied => {}
            RaftInput::Send(to, message) => self.effects.send.push((to, message)),
            RaftInput::Installed(group) => self.log.installed(group),
            RaftInput::Failed(error) => return Err(error),
            RaftInput::Recording(group, waiter) => {
                waiter.give(Ok(self.node.recording(group)), &mut WakeBatch::default());
            }
            RaftInput::KeepRecording => self.keep_asked_recordings(),
            RaftInput::Stop => self.begin_to_stop(now),
        }
        Ok(())
    }

    /// Inlined, since an event is large and each call would move it.
    #[inline]
    fn step(&mut self, now: Mono, event: NodeEvent) {
        self.note_active(event.group());
        self.node.step(now, event, &mut self.log, &mut self.effects);
    }

    fn note_active(&mut self, group: Option<GroupId>) {
        let group = group.filter(|group| !self.active.contains(*group));
        if let Some(replica) = group.and_then(|group| self.replicas.get(&group)) {
            self.active.note(replica, &self.node);
        }
    }

    /// Discards a received snapshot that the node does not install, to make room for another.
    fn discard_unwanted(&self, of: GroupId, received: SnapshotMeta) {
        let installs = |io: &NodeIo| matches!(io, NodeIo::Install { group, .. } if *group == of);
        if let Some(replica) = self.replicas.get(&of)
            && !self.effects.io.iter().any(installs)
        {
            Snapshots::discard(replica, received);
        }
    }

    /// A group's reads from one round become one read for the node.
    fn begin_reads(&mut self, now: Mono) {
        while let Some((group, waiters)) = self.new_reads.pop_first() {
            self.reads_begun += 1;
            let id = self.reads_begun;
            self.reads.insert(id, waiters);
            self.step(now, NodeEvent::Read { group, id });
        }
    }

    fn carry_out(&mut self, now: Mono) -> anyhow::Result<()> {
        // The steps borrow the whole loop. Boxes change places for less than the effects would.
        let mut effects = self.spare_effects.take().unwrap_or_default();
        std::mem::swap(&mut effects, &mut self.effects);
        let outcome = self.carry_out_all(now, &mut effects);
        effects.clear();
        self.spare_effects = Some(std::mem::replace(&mut self.effects, effects));
        outcome
    }

    /// Captures and answers the requests for Raft state.
    fn show(&mut self, now: Mono) -> anyhow::Result<()> {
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

    fn carry_out_all(&mut self, now: Mono, effects: &mut NodeEffects) -> anyhow::Result<()> {
        if let Some((group, broken)) = effects.broken.take() {
            return Err(anyhow::Error::new(broken).context(format!("the core of group {group}")));
        }
        if let Some(echoes) = &mut self.echoes {
            effects.send.retain(|(to, message)| !echoes.is_echo(now, *to, message));
        }
        if !effects.send.is_empty() {
            self.unsent.extend(self.host.send_all(&mut effects.send));
        }
        // A round has few kinds of effects, and even an empty list costs something to drain.
        if !effects.unsent.is_empty() {
            self.unsent.append(&mut effects.unsent);
        }
        let NodeEffects { roles, notices, refused, unreadable, .. } = &*effects;
        if roles.len() + notices.len() + refused.len() + unreadable.len() > 0 {
            self.report(now, effects);
        }
        self.active.show_commits(&self.node);
        if !effects.apply.is_empty() {
            self.hand_over(effects);
        }
        if effects.answers.len() + effects.reads.len() + effects.changes.len() > 0 {
            self.answer(effects);
        }
        if !effects.snapshots.is_empty() {
            self.order_snapshots(effects);
        }
        if let Some(error) = effects.fault.take() {
            return Err(error).context("the log can't be read");
        }
        self.write(now, effects);
        Ok(())
    }

    fn order_snapshots(&self, effects: &mut NodeEffects) {
        for order in effects.snapshots.drain(..) {
            if let Some(replica) = self.replicas.get(&order.group) {
                Snapshots::send(replica, order);
            }
        }
    }

    /// Passes committed entries to the apply loops.
    fn hand_over(&mut self, effects: &mut NodeEffects) {
        for mut apply in effects.apply.drain(..) {
            if self.host.makes(Bug::GroupsMixed) && apply.group != SYSTEM_GROUP {
                apply.group = self.replicas.keys().next_back().copied().unwrap_or(apply.group);
            }
            if let Some(replica) = self.replicas.get(&apply.group) {
                self.active.note(replica, &self.node);
                let entries = apply.entries.iter().map(|entry| (apply.group, entry));
                self.host.stopwatches.among(entries).reach(Milestone::Committed);
                if self.driver_applies == Some(apply.group) {
                    replica.apply.put_without_wake(ApplyInput::Entries(apply));
                } else {
                    replica.apply.put(ApplyInput::Entries(apply));
                }
            }
        }
    }

    fn answer(&mut self, effects: &mut NodeEffects) {
        let mut batch = WakeBatch::default();
        for answer in effects.answers.drain(..) {
            self.host.observer.observe(Observed::ProposalFailed);
            if let Some(replica) = self.replicas.get(&answer.group) {
                replica.unanswered.fail(answer.sequence, answer.error.into(), &mut batch);
            }
        }
        for read in effects.reads.drain(..) {
            self.end_read(read, &mut batch);
        }
        for change in effects.changes.drain(..) {
            if let Some(waiter) = self.changes.remove(&change.id) {
                waiter.give(change.result.map_err(Error::from), &mut batch);
            }
        }
    }

    /// Passes snapshots to the apply loops to install, and the next job to the log loop.
    fn write(&mut self, now: Mono, effects: &mut NodeEffects) {
        for io in &effects.io {
            if let NodeIo::Install { group, snapshot, .. } = io
                && let Some(replica) = self.replicas.get(group)
            {
                replica.apply.put(ApplyInput::Install(snapshot.clone()));
            }
        }
        if !effects.io.is_empty() {
            self.log.stage(&mut effects.io);
        }
        self.log.holds_writes = now < self.next_write_at;
        let job = self.log.next_job();
        if self.sync_interval_ns > 0 && job.is_some() && self.log.runs_write() {
            self.next_write_at = now.after(self.sync_interval_ns);
        }
        #[cfg(feature = "mutants")]
        let job = job.map(|job| LogJob { forget: self.forgotten(), ..job });
        if let Some(job) = job {
            self.host.log.put(job);
        }
    }

    /// The term of the log's last entry and the commit index, for the injected bug that forgets
    /// votes.
    #[cfg(feature = "mutants")]
    fn forgotten(&self) -> Option<(crate::bugs::Breaks, Term, Index)> {
        let view = self.view(*self.replicas.keys().next()?)?;
        Some((self.host.config.breaks, view.last.term, view.commit))
    }

    fn end_read(&mut self, read: ReadAnswer, batch: &mut WakeBatch) {
        for waiter in self.reads.remove(&read.id).into_iter().flatten() {
            if read.result.is_err() {
                self.host.observer.observe(Observed::ReadFailed);
            }
            waiter.give(read.result.map_err(Error::from), batch);
        }
    }

    fn report(&mut self, now: Mono, effects: &mut NodeEffects) {
        for change in effects.roles.drain(..) {
            let Some(replica) = self.replicas.get(&change.group) else { continue };
            if change.leader.is_some() && change.leader != replica.status.leader() {
                self.host.observer.observe(Observed::LeaderChanged);
            }
            replica.status.set_role(now, &change);
            self.host.idleness.note_work();
            let leader = change.leader.map(|leader| format!("{:x}", leader.0));
            let group = change.group.0;
            let term = change.term.0;
            tracing::info!(group, role = ?change.role, term, leader, "role");
            replica.apply.put(ApplyInput::Role(change));
        }
        for (group, notice) in effects.notices.drain(..) {
            let replica = self.replicas.get(&group);
            if let (Notice::AcknowledgedLost { member, acknowledged, last }, Some(replica)) =
                (notice, replica)
            {
                replica.losses.note(member, acknowledged, last);
                if member == replica.id {
                    self.host.observer.lost_acknowledged(group);
                }
            } else {
                self.notices.log(&*self.host.observer, now, group, notice);
            }
        }
        self.report_faults(effects);
        for refused in effects.refused.drain(..) {
            if let Some(replica) = self.replicas.get(&refused.group) {
                replica.refusals.note(now, refused);
            }
        }
        for (from, refusal) in effects.unreadable.drain(..) {
            self.notices.log_unreadable(&self.host, now, from, refusal);
        }
    }
}
