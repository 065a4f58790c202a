//! Adapts a program's state machine to the host, and adds the library's own replicated state.
//!
//! A checkpoint freezes the state between two runs, and a job writes it while later runs are
//! applied. For an on-disk state machine it syncs that instead, and writes only the library's part.

mod applying;
mod beginning;
mod dropped;
mod hashes;
pub(crate) mod library_state;
mod lineage;
pub(crate) mod loading;
mod on_disk;
mod placement;
mod polls;
mod readers;
mod records;
mod removed;
mod restores;
mod sessions;
mod shared;
mod tail;
pub(crate) mod versions;

use std::{
    cell::Cell,
    fmt,
    marker::PhantomData,
    sync::{
        Arc,
        atomic::{
            AtomicBool,
            Ordering::{Relaxed, SeqCst},
        },
        mpsc::{self, Receiver, TryRecvError},
    },
    thread,
    time::Duration,
};

use anyhow::{Context, bail};
use quorate_host::{Install, Job, Run, StateMachine as HostMachine, oneshot::WakeBatch};
use quorate_node::{Envelope, RoleChange};
use quorate_raft::{EntryId, EntryKind, Index};
use tracing::{Span, error_span};

use self::applying::{Applying, Batch};
pub(crate) use self::{
    beginning::Fingerprint,
    hashes::{Hashes, StateHash},
    lineage::{ReplicaChange, mix, replica_id},
    on_disk::Provenance,
    placement::{GroupChange, NOBODY},
    polls::{Answer, CopyOutcome, OBJECTED, Poll, PollChange, SeenReplica, Standing},
    records::{Change, Goal, Record, Records, later_node},
    removed::Shortfall,
    restores::{OVERTAKEN, Origin, RestoreChange},
    shared::SharedState,
    tail::StoredCopy,
    versions::ReplicaVersions,
};
use crate::{
    Error, FrozenState, StateMachine,
    command::Command,
    jobs::machine_thread,
    machine::dropping,
    process::{Counters, Group, Process},
    snapshot::{Head, Pace, SnapshotFailure, SnapshotFile},
};

/// The fixed cost of replaying an entry, expressed in snapshot bytes.
const ENTRY_COST_BYTES: u64 = 1 << 10;
/// A run ends with the command or batch that takes it past this time, so that its answers are
/// delivered and reads get a turn.
const RUN_TIME_MAX: Duration = Duration::from_millis(5);

/// The apply loop's state: a program's state machine, and its newest snapshot on disk.
pub struct Replicated<M: StateMachine> {
    state: Arc<SharedState<M>>,
    is_on_disk: bool,
    provenance: Provenance,
    applied: EntryId,
    /// The answers that are applied but not yet delivered.
    answers: Answers<M::Answer>,
    /// The number of entries after which a new snapshot is due.
    snapshot_count: u64,
    /// The index of the last snapshot that was begun. The newest is older if that has failed.
    captured: u64,
    /// The outcome of the job that writes a snapshot.
    writing: Option<Receiver<anyhow::Result<()>>>,
    /// The last index for which `work` has made the loop consider a requested snapshot.
    noticed: u64,
    /// For an async state machine: whether its runtime runs while the member stops.
    stops_async: Option<Arc<AtomicBool>>,
    /// Whether a state stays if it cannot be copied.
    needs_copies: bool,
    /// Whether the newest snapshot or the log holds a value that the state has dropped.
    has_dropped: bool,
    counters: Arc<Counters>,
    span: Span,
    /// The promised interface says that this type is not `Sync`.
    not_sync: PhantomData<Cell<()>>,
}

/// Answers by the sequence numbers of their proposals.
struct Answers<A> {
    plain: Vec<(u64, A)>,
    once: Vec<(u64, Result<A, Error>)>,
    control: Vec<(u64, Result<u64, Error>)>,
    /// Whether subscribers may have a change to see.
    is_news: bool,
}

impl<A> Answers<A> {
    fn new() -> Self {
        Self { plain: vec![], once: vec![], control: vec![], is_news: false }
    }
}

impl<M: StateMachine> fmt::Debug for Replicated<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replicated").field("applied", &self.applied).finish_non_exhaustive()
    }
}

impl<M: StateMachine> Replicated<M> {
    /// Gives a group its state machine, and restores the newest snapshot into it.
    pub(crate) fn open(process: &Process, group: Arc<Group>, machine: M) -> anyhow::Result<Self> {
        if !machine.needs_executor() {
            return Self::recover(process, group, machine);
        }
        // The caller may be on a thread of the runtime, where `block_on` is not allowed.
        process.needs_executor.store(true, SeqCst);
        thread::scope(|scope| {
            let recover = || Self::recover(process, group, machine);
            let thread = machine_thread("restore").spawn_scoped(scope, recover);
            let outcome = thread.context("start a thread")?.join();
            outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    fn recover(process: &Process, group: Arc<Group>, mut machine: M) -> anyhow::Result<Self> {
        let span = error_span!(parent: &process.span, "replica", group = group.replica.group.0);
        let _entered = span.enter();
        group.versions.declare(&machine);
        group.store.check()?;
        let provenance = Provenance::of(process, &group);
        let on_disk = machine.applied_on_disk();
        let owner = machine.claim_on_disk(provenance.owner);
        let index = on_disk.unwrap_or(0);
        let stops_async = machine.needs_executor().then(|| Arc::clone(&process.stops_async));
        let state = Arc::new(SharedState::new(group, machine));
        state.position.lock().on_disk = index;
        let store = Arc::clone(&state.group.store);
        let mut this = Self {
            state,
            is_on_disk: on_disk.is_some(),
            applied: store.base(),
            answers: Answers::new(),
            provenance,
            snapshot_count: process.config.snapshot_count / 2,
            captured: 0,
            writing: None,
            noticed: 0,
            stops_async,
            needs_copies: process.config.groups.needs_copies(),
            has_dropped: false,
            counters: Arc::clone(&process.counters),
            span: span.clone(),
            not_sync: PhantomData,
        };
        let group = &this.state.group;
        if this.is_on_disk || store.newest_file().is_none_or(|it| !it.replaces_state()) {
            let keep = || this.keep_on_disk(process, index);
            process.check_opening(group, &provenance, index, owner, keep)?;
        }
        group.is_on_disk.get_or_init(|| this.is_on_disk);
        dropping::take_loss();
        this.begin(process)?;
        let kept = this.keep_dropped();
        this.bear(kept)?;
        if this.is_on_disk && store.newest_file().is_some() {
            process.end_opening(&this.state.group);
        }
        let state = Arc::downgrade(&this.state);
        store.export_with(move || state.upgrade().context("the member has ended")?.freeze());
        Ok(this)
    }

    pub(crate) fn state(&self) -> &Arc<SharedState<M>> {
        &self.state
    }

    /// The span of the work of its apply loop.
    pub(crate) fn span(&self) -> &Span {
        &self.span
    }

    /// Restores `file`. The file keeps the state until an on-disk state machine has it durably, so
    /// that an interrupted restore is repeated.
    fn become_file(&mut self, file: &SnapshotFile) -> anyhow::Result<()> {
        let _watched = self.state.group.watchdog.watch();
        let continues = self.state.group.store.continues_after().is_some();
        self.state.restore(file)?;
        self.applied = file.head.applied;
        self.state.group.log.since.store(0, Relaxed);
        self.answers.is_news = true;
        let kept = self.keep_dropped();
        if kept.is_err() {
            return self.bear(kept);
        }
        if self.is_on_disk && (file.has_state || continues) {
            let head = Head { installed: file.head.installed.clone(), ..self.state.sync()? };
            self.bear(self.state.group.store.save(head, None, Pace::Full))?;
        } else if library_state::split_tail(&file.head.library)?.0.is_some() {
            // Members of release 0.3.0 cannot read a tail.
            let (head, state) = self.state.freeze()?;
            let head = Head { installed: file.head.installed.clone(), ..head };
            self.bear(self.state.group.store.save(head, Some(state), Pace::Full))?;
        }
        Ok(())
    }

    /// Goes on without a snapshot that has [failed](SnapshotFailure). The log stays.
    fn bear(&self, saved: anyhow::Result<()>) -> anyhow::Result<()> {
        let Err(error) = saved else { return Ok(()) };
        let Some(cause) = SnapshotFailure::of(&error) else { return Err(error) };
        let group = &self.state.group;
        let error = format!("{error:#}");
        tracing::error!(group = group.replica.group.0, error, "the log cannot be cut");
        self.counters.failed_snapshots.fetch_add(1, Relaxed);
        // The first regular snapshot makes up for that of an initial state.
        let index = self.captured.max(group.store.base().index.next().0);
        group.failed_snapshots.note(index, cause, error, group.reserve.measure());
        group.announce();
        Ok(())
    }

    /// The index of the newest snapshot, or of a later one that has failed.
    fn last_tried(&self) -> Index {
        let group = &self.state.group;
        group.store.applied().index.max(Index(group.failed_snapshots.index()))
    }

    fn is_requested(&self) -> bool {
        let group = &self.state.group;
        let kept = self.last_tried();
        let is_wanted = group.snapshot_wanted.load(SeqCst) > group.store.past_base(kept.0)
            || group.store.is_damaged();
        is_wanted && self.applied.index > kept
    }

    /// Whether a snapshot is due. A large state waits for more log, which bounds the bytes written
    /// per command.
    fn is_due(&self) -> bool {
        let store = &self.state.group.store;
        let count = self.applied.index.0.saturating_sub(self.last_tried().0);
        let bytes = self.state.group.log.since.load(Relaxed);
        let is_worthwhile = bytes + count * ENTRY_COST_BYTES >= store.state_bytes() / 4;
        let is_long = count >= self.snapshot_count && is_worthwhile;
        is_long || bytes > self.state.group.log_bytes_max() || self.is_requested()
    }

    fn capture(&mut self) -> anyhow::Result<(Head, Option<FrozenState>)> {
        let _watched = self.state.group.watchdog.watch();
        let log = &self.state.group.log;
        log.kept.fetch_add(log.since.swap(0, Relaxed), Relaxed);
        self.captured = self.applied.index.0;
        if let Err(error) = self.keep_dropped() {
            // The snapshot fails with this error, so the log stays.
            return Ok((Head::default(), Some(FrozenState::new(|_| Err(error.into())))));
        }
        if self.is_on_disk {
            return Ok((self.state.sync()?, None));
        }
        self.state.freeze().map(|(head, state)| (head, Some(state)))
    }
}

impl<M: StateMachine> HostMachine for Replicated<M> {
    fn applied(&self) -> EntryId {
        self.applied
    }

    fn apply(&mut self, mut run: Run) -> anyhow::Result<Run> {
        let state = &*self.state;
        let host = &state.group.replica.host;
        let _watched = state.group.watchdog.watch();
        let machine = state.machine()?;
        let machine = &mut *machine.write();
        let position = &mut *state.position.lock();
        state.is_incomplete.store(true, Relaxed);
        let answers = &mut self.answers;
        let batch = Batch::new();
        let id = state.group.replica.group;
        let mut applying =
            Applying { id, group: Some(&state.group), machine, position, answers, batch };
        let began = host.clock.now();
        let mut count = 0;
        let mut bytes = 0;
        for &(index, ref entry) in &run {
            self.applied = EntryId { term: entry.meta.term, index };
            bytes += entry.payload.len() as u64;
            count += 1;
            if entry.meta.kind == EntryKind::Normal {
                let unreadable = || format!("entry {index} can't be read");
                let envelope = Envelope::open(&entry.payload).with_context(unreadable)?;
                let command = Command::decode(envelope.command).with_context(unreadable)?;
                let own = (envelope.origin == host.identity.me).then_some(envelope.sequence);
                applying.apply(index.0, own, command)?;
            } else {
                applying.answers.is_news = true;
            }
            if index.0 == applying.position.on_disk {
                self.provenance.check_replay(index.0, applying.position.given)?;
            }
            if applying.batch.is_empty() && host.clock.elapsed(began) >= RUN_TIME_MAX {
                break;
            }
        }
        applying.flush()?;
        if let Some(records) = applying.batch.records.take() {
            state.group.records.store(Arc::new(records));
        }
        drop(applying);
        self.has_dropped |= dropping::take_loss();
        position.applied = self.applied;
        state.group.log.since.fetch_add(bytes, Relaxed);
        state.group.sessions.store(position.sessions.len(), Relaxed);
        state.is_incomplete.store(false, Relaxed);
        Ok(run.split_off(count))
    }

    fn publish(&mut self) -> bool {
        let SharedState { group, pending, pending_once, readers, .. } = &*self.state;
        let Answers { plain, once, control, is_news } = &mut self.answers;
        let mut woken = WakeBatch::default();
        let batch = &mut woken;
        let has_changed = group.replica.status.applied() != self.applied.index.0;
        // Before the answers, so that a proposer finds its command's index applied.
        group.replica.set_applied(self.applied.index.0);
        pending.answer(plain.drain(..), batch);
        if !once.is_empty() {
            pending_once.answer(once.drain(..), batch);
        }
        if !control.is_empty() {
            group.waiters.control.answer(control.drain(..), batch);
        }
        if std::mem::take(is_news) {
            group.announce();
        }
        drop(woken);
        group.shutdown.note_progress();
        if has_changed {
            group.changes.fire();
        }
        readers.give_turn(|| group.news.signal.fire());
        true
    }

    /// Writes a new snapshot, if one is due and none is being written, or the replica is closing.
    fn checkpoint(&mut self) -> anyhow::Result<Index> {
        let group = &self.state.group;
        // A replica that is to be deleted has set its log aside already.
        let is_last = group.is_closing()
            && self.applied.index > group.store.applied().index
            && (self.is_on_disk || !group.is_set_aside());
        if is_last || (self.writing.is_none() && self.is_due()) {
            let (head, state) = self.capture()?;
            match self.state.group.store.save(head, state, Pace::Full) {
                // A group may be removed or moved because the disk is nearly full.
                Err(error) if is_last => {
                    let group = self.state.group.replica.group.0;
                    let error = format!("{error:#}");
                    tracing::warn!(group, error, "a replica is closed without a last snapshot");
                }
                saved => self.bear(saved)?,
            }
        }
        Ok(self.state.group.store.applied().index)
    }

    /// The replay skips the commands that a state on disk has, so only a snapshot brings their
    /// answers back.
    fn finish(&mut self) -> anyhow::Result<()> {
        let store = Arc::clone(&self.state.group.store);
        // A blocking stop may hold the thread that an async `sync` needs.
        let can_sync = self.stops_async.as_ref().is_none_or(|it| it.load(SeqCst));
        let is_wanted = self.is_on_disk && can_sync && !store.is_closed();
        let kept = store.applied().index.0;
        if is_wanted && self.state.position.lock().sessions.has_answer_after(kept) {
            let (head, state) = self.capture()?;
            self.bear(store.save(head, state, Pace::Full))?;
        }
        Ok(())
    }

    fn wants_checkpoint(&self) -> bool {
        self.is_requested() || self.state.group.log.is_to_be_cut.load(Relaxed)
    }

    fn begin_checkpoint(&mut self) -> anyhow::Result<Option<Job>> {
        if !self.is_due() {
            return Ok(None);
        }
        let (head, state) = self.capture()?;
        let store = Arc::clone(&self.state.group.store);
        let (done, outcome) = mpsc::channel();
        self.writing = Some(outcome);
        // The receiver is gone once the member has stopped.
        Ok(Some(Box::new(move || drop(done.send(store.save(head, state, Pace::Background))))))
    }

    fn end_checkpoint(&mut self) -> anyhow::Result<bool> {
        match self.writing.as_ref().map_or(Ok(Ok(())), Receiver::try_recv) {
            Ok(outcome) => self.bear(outcome)?,
            Err(TryRecvError::Empty) => return Ok(false),
            Err(TryRecvError::Disconnected) => bail!("the job that writes a snapshot did not end"),
        }
        self.answers.is_news |= self.writing.take().is_some();
        Ok(true)
    }

    fn durable_max(&self) -> Option<Index> {
        Some(self.state.group.store.applied().index)
    }

    /// The loop asks at the end of a checkpoint, and has the log cut to it.
    fn log_bytes_max(&self) -> u64 {
        let group = &self.state.group;
        let keeps_none = group.log.is_to_be_cut.swap(false, Relaxed) || group.is_closing();
        let bytes_max = if keeps_none { 0 } else { group.log_bytes_max() };
        group.log.kept.fetch_min(bytes_max, Relaxed);
        bytes_max
    }

    fn restore(&mut self, install: Install<'_>) -> anyhow::Result<()> {
        self.keep_before_install()?;
        let kept = self.keep_dropped();
        self.bear(kept)?;
        let file = self.state.group.store.install(install)?;
        self.become_file(&file)
    }

    fn look(&mut self) -> anyhow::Result<()> {
        self.state.group.check_initial_state()
    }

    fn change_role(&mut self, _: &RoleChange) {
        self.answers.is_news = true;
    }

    /// The loop considers a checkpoint only after a write, so a request counts as one.
    fn work(&mut self, _is_idle: bool) -> anyhow::Result<bool> {
        let index = self.applied.index.0;
        let is_new = self.is_requested() && std::mem::replace(&mut self.noticed, index) != index;
        Ok(is_new || self.state.group.log.is_exceeded.swap(false, Relaxed))
    }
}

impl<M: StateMachine> Drop for Replicated<M> {
    fn drop(&mut self) {
        // A further group may get another state machine.
        if self.state.group.is_first() {
            self.state.group.store.close();
        }
    }
}
