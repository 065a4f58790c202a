//! The apply loop of a group: decides which entries form a run, and when the state is synced.
//!
//! This is step 7 of "One write" in `ARCHITECTURE.md`. The Raft loop queues committed entries, and
//! this loop gives them to the group's [`StateMachine`] in log order (Raft paper, section 5.3). The
//! state machine then publishes the results and answers the clients.
//!
//! The loop runs on a thread of its own, on a peer's reader for a few small commands
//! ([`ApplyThread`](crate::ApplyThread)), or on a driver's pool, but on one thread at a time. It
//! may block on the disk: neither Raft nor another group's state machine runs in it.
//!
//! # Runs
//!
//! A *run* is a sequence of entries that is applied as one atomic write. That write includes the
//! applied index, so after a crash the state says exactly where to resume, and no entry is applied
//! twice (Raft thesis, section 3.8). No run begins until all results of the last one are visible.
//!
//! # Checkpoints
//!
//! A run's write is not synced, because its entries are durable in the log and can be replayed. A
//! *checkpoint* syncs the state every few seconds, in a background job if the state machine
//! supports that. Only then may the log be compacted up to it (Raft thesis, section 5.2); otherwise
//! a crash could lose entries from both the state and the log.

mod bugs;
mod stall;
mod state_machine;

use std::{
    collections::VecDeque,
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use anyhow::Context;
use quorate_engine::Engine;
use quorate_node::{Apply, Entry, NodeEvent, earliest};
use quorate_raft::{EntryKind, Index, Membership, Mono, SnapshotMeta};

pub use self::state_machine::{Install, Run, StateMachine};
use crate::{
    env::{Activity, ActivityGuard, nanoseconds},
    host::{ApplyInput, RaftInput, Replica},
    requests::Milestone,
    snapshot,
};

/// The longest time that applied entries stay without a checkpoint. A restart replays the entries
/// after the last one.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
/// The most runs without a checkpoint.
const CHECKPOINT_RUNS_MAX: u64 = 50_000;
/// A run ends once its payload reaches this many bytes.
const RUN_BYTES_MAX: usize = 4 << 20;
/// The most replaced states that stay open for their readers.
const REPLACED_MAX: usize = 2;
/// The period at which an idle loop checks whether a replaced state still has readers.
const REPLACED_CHECK_INTERVAL: Duration = Duration::from_secs(1);

const NOT_DURABLE: &str = "the state can't be made durable";

/// The apply loop of one group.
pub struct ApplyLoop<M> {
    pub(crate) replica: Arc<Replica>,
    machine: M,
    /// The buffer in which inputs leave the queue.
    taken: Vec<ApplyInput>,
    /// Inputs that are not processed yet, oldest first.
    inputs: VecDeque<ApplyInput>,
    /// The entries to apply next.
    entries: VecDeque<(Index, Entry)>,
    /// The number of runs and maintenance writes since the last checkpoint began.
    runs_unsynced: u64,
    last_checkpoint: Mono,
    /// The index that the running checkpoint makes durable.
    checkpointing: Option<Index>,
    /// States that a snapshot or a rewrite replaced and that still have readers, oldest first.
    replaced: VecDeque<Box<dyn Engine>>,
    /// When the replaced states were last checked for readers.
    replaced_checked_at: Mono,
    /// A snapshot was installed, and the Raft loop has not been notified yet.
    installed: bool,
    /// The last entry of a snapshot that ended a stall, until the node has handed that entry over.
    skips_to: Option<Index>,
    /// The last entry that was dropped for that snapshot, until the node is told.
    skipped: Option<Index>,
    stopping: bool,
}

impl<M: StateMachine> fmt::Debug for ApplyLoop<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let group = self.replica.group;
        let applied = self.machine.applied();
        let mut debug = f.debug_struct("ApplyLoop");
        debug.field("group", &group).field("applied", &applied).finish_non_exhaustive()
    }
}

impl<M: StateMachine> ApplyLoop<M> {
    /// Creates the apply loop of `replica`, which owns `machine`.
    pub fn new(replica: Arc<Replica>, machine: M) -> Self {
        let last_checkpoint = replica.host.clock.now();
        Self {
            replica,
            machine,
            taken: Vec::new(),
            inputs: VecDeque::new(),
            entries: VecDeque::new(),
            runs_unsynced: 0,
            last_checkpoint,
            checkpointing: None,
            replaced: VecDeque::new(),
            replaced_checked_at: last_checkpoint,
            installed: false,
            skips_to: None,
            skipped: None,
            stopping: false,
        }
    }

    /// The state machine.
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// Whether a round has work to do now.
    pub fn is_ready(&self) -> bool {
        let due = self.next_deadline().is_some_and(|due| due <= self.replica.host.clock.now());
        self.has_pending_work() || due || !self.replica.apply.is_empty()
    }

    /// When the next round is due at the latest.
    pub fn next_deadline(&self) -> Option<Mono> {
        let checkpoint = || self.last_checkpoint.after(self.checkpoint_interval_ns());
        let checkpoint = self.may_checkpoint().then(checkpoint);
        let check = self.replaced_checked_at.after(nanoseconds(REPLACED_CHECK_INTERVAL));
        let check = (!self.replaced.is_empty()).then_some(check);
        earliest([checkpoint, check])
    }

    /// Blocks until a round has work to do.
    pub fn wait(&mut self) {
        if !self.has_pending_work() {
            let until = self.next_deadline().and_then(|due| self.replica.host.clock.instant(due));
            self.replica.apply.wait(until);
        }
    }

    /// Whether there is work left without new input.
    pub(crate) fn has_pending_work(&self) -> bool {
        let has_work = self.machine.has_work()
            && !self.replica.snapshots.is_healing()
            && !self.machine.is_stalled();
        has_work || !self.is_drained()
    }

    /// Whether all taken inputs are applied, as far as they can be. Their results may still be
    /// unpublished.
    fn is_drained(&self) -> bool {
        !self.has_entries() && self.inputs.is_empty()
    }

    /// Applies all queued input, or as much as [`Turns`](crate::Turns) allows. Returns `true` if
    /// the loop was asked to stop; the state is then durable.
    ///
    /// # Errors
    /// The state machine failed; the error names the file or table and the cause. It is fatal.
    pub fn round(&mut self) -> anyhow::Result<bool> {
        self.take_inputs();
        self.finish_round()
    }

    /// Ends a loop that has stopped, or whose state machine has failed, while the group continues.
    /// Another loop may [take over](Replica::rewind).
    pub fn abandon(self) {
        // The group's log records wait for each install. So a finished one is reported, and the
        // others are left to the next loop. Entries need no such care: the node dispatches them
        // again.
        if self.installed {
            self.replica.host.raft.put(RaftInput::Installed(self.replica.group));
        }
        for install in self.inputs.into_iter().filter(|it| matches!(it, ApplyInput::Install(_))) {
            self.replica.apply.put(install);
        }
    }

    /// The first half of a round: takes the queued input. An inline thread looks at its size before
    /// it decides to run the second half.
    pub(crate) fn take_inputs(&mut self) {
        self.replica.apply.take(&mut self.taken);
        self.inputs.extend(self.taken.drain(..));
    }

    /// The number and the payload bytes of the taken commands; `None` if there is other input.
    pub(crate) fn commands_taken(&self) -> Option<(usize, usize)> {
        self.inputs.iter().try_fold((0, 0), |sum, input| {
            let ApplyInput::Entries(apply) = input else { return None };
            apply.entries.iter().try_fold(sum, |(count, bytes), entry| {
                let is_command = entry.meta.kind == EntryKind::Normal;
                is_command.then_some((count + 1, bytes + entry.payload.len()))
            })
        })
    }

    /// The second half of a round: applies the taken input. It returns as [`round`](Self::round).
    pub(crate) fn finish_round(&mut self) -> anyhow::Result<bool> {
        // A round without input is idle time for the state machine's maintenance.
        if self.is_drained() {
            self.maintain(true)?;
        }
        // Publishing precedes every step, so results become visible in the order of their entries.
        // Only a simulator ends the round with some of them unpublished.
        while self.publish()? {
            if !self.step()? {
                self.machine.end_round();
                self.drop_replaced();
                // The log replays what a stalled state machine has applied.
                if self.stopping && !self.machine.is_stalled() {
                    self.machine.finish().context(NOT_DURABLE)?;
                    self.checkpoint()?;
                }
                return Ok(self.stopping);
            }
        }
        Ok(false)
    }

    /// Publishes applied results. Returns whether all of them are visible.
    fn publish(&mut self) -> anyhow::Result<bool> {
        if !self.machine.publish() {
            return Ok(false);
        }
        // The Raft loop may record the install and acknowledge it, since the new state is both
        // durable and visible.
        if std::mem::take(&mut self.installed) {
            self.replica.host.raft.put(RaftInput::Installed(self.replica.group));
            self.checkpoint()?;
        }
        self.report_skipped();
        Ok(true)
    }

    /// Does the next piece of work. Returns whether there was one.
    fn step(&mut self) -> anyhow::Result<bool> {
        // Checkpoints and maintenance come before each run, so that constant load cannot starve
        // them.
        if self.advance_checkpoint()? || self.maintain(false)? {
            return Ok(true);
        }
        if self.has_entries() {
            self.apply_run()?;
            return Ok(true);
        }
        let Some(input) = self.inputs.pop_front() else { return Ok(false) };
        match input {
            ApplyInput::Entries(apply) => {
                self.take_entries(apply)?;
                // The maintenance above has just had its turn.
                if self.has_entries() {
                    self.apply_run()?;
                }
            }
            ApplyInput::Role(change) => self.machine.change_role(&change),
            ApplyInput::Install(snapshot) => {
                // Entries are left only by a stalled state machine, and the snapshot covers them.
                self.entries.clear();
                self.skips_to = None;
                self.install(&snapshot)?;
            }
            ApplyInput::SkipTo(snapshot) => self.skip_to(snapshot)?,
            ApplyInput::Look => self.machine.look()?,
            ApplyInput::Stop => self.stopping = true,
        }
        Ok(true)
    }

    /// Lets the state machine do its maintenance. Returns whether it wrote anything.
    fn maintain(&mut self, is_idle: bool) -> anyhow::Result<bool> {
        // The state is damaged and about to be replaced. Maintenance could hit the damage, which is
        // fatal.
        if self.replica.snapshots.is_healing() || self.machine.is_stalled() {
            return Ok(false);
        }
        let has_written = self.machine.work(is_idle)?;
        self.runs_unsynced += u64::from(has_written);
        self.replaced.extend(self.machine.take_replaced());
        Ok(has_written)
    }

    /// Merges `first` with the ranges that directly follow it, so that they share runs. It stops at
    /// any other input, which keeps its place in the order.
    fn take_entries(&mut self, first: Apply) -> anyhow::Result<()> {
        let known = self.entries.len();
        self.entries.extend(indexed(first));
        while matches!(self.inputs.front(), Some(ApplyInput::Entries(_))) {
            if let Some(ApplyInput::Entries(next)) = self.inputs.pop_front() {
                self.entries.extend(indexed(next));
            }
        }
        // Memberships are recorded before their entries are applied, so that a snapshot of any
        // applied state finds the membership at its index.
        let new = self.entries.iter().skip(known);
        for (index, entry) in new.filter(|(_, entry)| entry.meta.kind == EntryKind::Membership) {
            let membership = Membership::from_bytes(&entry.payload);
            let membership = membership.with_context(|| format!("entry {index} can't be read"))?;
            self.replica.members.change(*index, membership);
        }
        if let Some(last) = self.skips_to {
            self.drop_skipped(last);
        }
        if self.machine.is_stalled() {
            self.show_empty_entries();
        }
        Ok(())
    }

    /// Applies as many entries as fit into one write.
    fn apply_run(&mut self) -> anyhow::Result<()> {
        debug_assert!(!self.entries.is_empty(), "a state machine gets no empty run");
        let length = run_length(&self.entries, |entry| self.machine.ends_run(entry));
        let entries =
            self.entries.iter().take(length).map(|(_, entry)| (self.replica.group, entry));
        let timed = self.replica.host.stopwatches.among(entries);
        timed.reach(Milestone::Applying);
        let run = if length == self.entries.len() {
            std::mem::take(&mut self.entries).into()
        } else {
            self.entries.drain(..length).collect()
        };
        // The state machine may stop early. The entries that it returns begin the next run.
        for entry in self.machine.apply(run)?.into_iter().rev() {
            self.entries.push_front(entry);
        }
        timed.reach(Milestone::Applied);
        self.runs_unsynced += 1;
        Ok(())
    }

    /// Installs a received snapshot (Raft paper, section 7). The state becomes durable before the
    /// log records the install; in the other order, a crash could leave a log that begins after the
    /// state ends. Readers of the old state keep reading it.
    fn install(&mut self, snapshot: &SnapshotMeta) -> anyhow::Result<()> {
        debug_assert!(self.entries.is_empty(), "older entries would be applied after the snapshot");
        let replica = &*self.replica;
        let Replica { snapshots, host, members, .. } = replica;
        let arrived = snapshots.take_ready(snapshot)?;
        let dir = snapshots.dir()?;
        // Set before the new state is visible, so that every node that it names is a member or a
        // removed member.
        members.begin(snapshot.last.index, snapshot.membership.clone());
        let mut counted = ActivityGuard::begin(Activity::Installing, &host.observer, &host.clock);
        let replaced = &mut self.replaced;
        let mut is_new_file = false;
        let installed = &mut self.installed;
        let install = |old| {
            let (new, old) = snapshot::install(&dir, arrived, old, replica)?;
            snapshots.installed();
            // It is durable now, even if the state machine then fails to take it.
            *installed = true;
            is_new_file = old.is_some();
            replaced.extend(old);
            bugs::close_replaced_state(host, replaced, is_new_file);
            Ok(new)
        };
        self.machine.restore(Box::new(install)).context("switch to a snapshot")?;
        let applied = self.machine.applied();
        // The log continues after `snapshot.last`, so any other state would skip or repeat entries.
        anyhow::ensure!(
            applied == snapshot.last,
            "a snapshot of {} holds the state at {applied}",
            snapshot.last
        );
        let group = self.replica.group.0;
        tracing::info!(group, last = %snapshot.last, is_new_file, "installed a snapshot");
        counted.done();
        Ok(())
    }

    /// Closes replaced states without readers, and the oldest ones beyond the limit.
    fn drop_replaced(&mut self) {
        if self.replaced.is_empty() {
            return;
        }
        self.replaced_checked_at = self.replica.host.clock.now();
        self.replaced.retain(|engine| engine.views_held() > 0);
        while self.replaced.len() > REPLACED_MAX {
            tracing::warn!("too many replaced states have readers: the oldest is closed");
            self.replaced.pop_front();
        }
    }

    /// Whether there are unsynced writes and a checkpoint may begin. A damaged state is not
    /// checkpointed while it is stalled, or a snapshot is on its way to replace it. Nor may the log
    /// be cut before the node has handed over the entries that a snapshot has made needless.
    fn may_checkpoint(&self) -> bool {
        self.runs_unsynced > 0
            && self.checkpointing.is_none()
            && !self.replica.snapshots.is_healing()
            && !self.replica.holds_checkpoints()
            && self.skips_to.is_none()
            && !self.machine.is_stalled()
    }

    fn checkpoint_interval_ns(&self) -> u64 {
        nanoseconds(self.replica.host.tuned_checkpoint_interval().unwrap_or(CHECKPOINT_INTERVAL))
    }

    fn is_checkpoint_due(&self) -> bool {
        let lasted = self.replica.host.clock.now().since(self.last_checkpoint);
        lasted >= self.checkpoint_interval_ns()
            || self.runs_unsynced >= CHECKPOINT_RUNS_MAX
            || self.machine.wants_checkpoint()
    }

    /// Completes a finished checkpoint, or begins one that is due. Returns whether it did either.
    fn advance_checkpoint(&mut self) -> anyhow::Result<bool> {
        if let Some(index) = self.checkpointing
            && !self.replica.snapshots.is_healing()
            && self.machine.end_checkpoint().context(NOT_DURABLE)?
        {
            self.checkpointing = None;
            // Entries that were applied while the job ran may not be durable, so the index is the
            // one at which the checkpoint began.
            let index = self.machine.durable_max().map_or(index, |durable| durable.min(index));
            self.report_checkpoint(self.overtaken_by_bug(index));
            return Ok(true);
        }
        let begins = self.may_checkpoint() && self.is_checkpoint_due();
        if begins {
            self.begin_checkpoint()?;
        }
        Ok(begins)
    }

    /// Begins a checkpoint in a background job, so that entries are applied during the sync. If the
    /// state machine has no such job, or no thread can be started, it makes a blocking one.
    fn begin_checkpoint(&mut self) -> anyhow::Result<()> {
        debug_assert!(self.checkpointing.is_none(), "two background checkpoints overlap");
        if self.fakes_checkpoint_by_bug() {
            return Ok(());
        }
        let Some(flush) = self.machine.begin_checkpoint().context(NOT_DURABLE)? else {
            return self.checkpoint();
        };
        self.checkpointing = Some(self.machine.applied().index);
        self.restart_checkpoint_interval();
        let replica = Arc::clone(&self.replica);
        let job = move || {
            // The state machine reports a panic like any other failure, in `end_checkpoint`.
            let _ = catch_unwind(AssertUnwindSafe(flush));
            replica.wake_machine();
        };
        self.replica.host.jobs.run("flush", Box::new(job)).or_else(|_| self.checkpoint())
    }

    /// Makes a checkpoint and waits for it.
    fn checkpoint(&mut self) -> anyhow::Result<()> {
        if self.fakes_checkpoint_by_bug() {
            return Ok(());
        }
        let index = self.machine.checkpoint().context(NOT_DURABLE)?;
        self.restart_checkpoint_interval();
        if self.skips_to.is_none() {
            self.report_checkpoint(index);
        }
        Ok(())
    }

    fn restart_checkpoint_interval(&mut self) {
        self.runs_unsynced = 0;
        self.last_checkpoint = self.replica.host.clock.now();
    }

    /// Tells the Raft loop that the state is durable up to `index`, so that it may compact the log.
    fn report_checkpoint(&self, index: Index) {
        let group = self.replica.group;
        let log_bytes_max = self.machine.log_bytes_max();
        let log_bytes_kept = self.machine.log_bytes_kept();
        let log_hold_bytes = self.machine.log_hold_bytes();
        let event =
            NodeEvent::Checkpointed { group, index, log_bytes_kept, log_bytes_max, log_hold_bytes };
        self.replica.host.raft.put(RaftInput::Event(event));
    }
}

fn indexed(apply: Apply) -> impl Iterator<Item = (Index, Entry)> {
    (apply.first.0..).map(Index).zip(apply.entries)
}

/// The number of `entries` in the next run, which is at least one if there are any. An entry for
/// which `ends` is true is the last of its run.
fn run_length(entries: &VecDeque<(Index, Entry)>, ends: impl Fn(&Entry) -> bool) -> usize {
    let mut bytes = 0;
    let mut ended = false;
    let fitting = entries.iter().take_while(|(_, entry)| {
        let fits = bytes < RUN_BYTES_MAX && !ended;
        bytes += entry.payload.len();
        ended = ends(entry);
        fits
    });
    fitting.count()
}

#[cfg(test)]
mod tests {
    use quorate_raft::{EntryId, EntryMeta, GroupId, Term};

    use super::*;
    use crate::testing::Process;

    /// Records the calls that it gets.
    #[derive(Debug, Default)]
    struct RecordingMachine {
        /// The length of each run.
        runs: Vec<usize>,
        /// After how many runs each checkpoint was made.
        checkpoints: Vec<usize>,
        is_full: bool,
        replaced: Option<Box<dyn Engine>>,
    }

    impl StateMachine for RecordingMachine {
        fn applied(&self) -> EntryId {
            EntryId::default()
        }

        fn apply(&mut self, run: Run) -> anyhow::Result<Run> {
            self.runs.push(run.len());
            Ok(Run::new())
        }

        fn publish(&mut self) -> bool {
            true
        }

        fn checkpoint(&mut self) -> anyhow::Result<Index> {
            self.checkpoints.push(self.runs.len());
            Ok(Index(0))
        }

        fn wants_checkpoint(&self) -> bool {
            self.is_full
        }

        fn restore(&mut self, _: Install<'_>) -> anyhow::Result<()> {
            anyhow::bail!("no snapshot comes")
        }

        fn take_replaced(&mut self) -> Option<Box<dyn Engine>> {
            self.replaced.take()
        }
    }

    fn start() -> (ApplyLoop<RecordingMachine>, Process) {
        let process = Process::new();
        (ApplyLoop::new(Arc::clone(&process.replica), RecordingMachine::default()), process)
    }

    fn apply(side: &mut ApplyLoop<RecordingMachine>, count: usize, bytes: u32) {
        let meta = EntryMeta { term: Term(1), kind: EntryKind::Normal, bytes };
        let entry = Entry { meta, payload: vec![0; bytes as usize].into() };
        side.entries.extend(vec![(Index(1), entry); count]);
        side.round().unwrap();
    }

    #[test]
    fn run_takes_four_mebibytes_or_one_larger_entry() {
        let (mut side, _process) = start();
        apply(&mut side, 10, 1 << 20);
        apply(&mut side, 2, 5 << 20);
        assert_eq!(side.machine.runs, [4, 4, 2, 1, 1]);
    }

    #[test]
    fn checkpoint_follows_runs_time_or_a_full_memtable() {
        let (mut side, process) = start();
        (0..=CHECKPOINT_RUNS_MAX).for_each(|_| apply(&mut side, 1, 0));
        process.pass(CHECKPOINT_INTERVAL);
        (0..3).for_each(|_| apply(&mut side, 1, 0));
        side.machine.is_full = true;
        side.round().unwrap();
        assert_eq!(side.machine.checkpoints, [50_000, 50_001, 50_004]);
    }

    #[test]
    fn the_oldest_of_too_many_replaced_states_is_closed() {
        let (mut side, process) = start();
        let mut views = Vec::new();
        for group in 1..=3 {
            let engine = process.replica.host.make_state(GroupId(group)).unwrap().engine;
            views.push(engine.view().unwrap());
            side.machine.replaced = Some(engine);
            side.round().unwrap();
        }
        for kept in [REPLACED_MAX, REPLACED_MAX, 1] {
            assert_eq!(side.replaced.len(), kept);
            views.remove(0);
            side.round().unwrap();
        }
        assert!(side.replaced.is_empty());
    }
}
