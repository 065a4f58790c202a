//! Adapts a program's state machine to the host, and adds the library's own replicated state.
//!
//! A checkpoint freezes the state between two runs, and a job writes it while later runs are
//! applied. For an on-disk state machine it syncs that instead, and writes only the library's part.

mod hashes;
pub(crate) mod library_state;
mod placement;
mod records;
mod sessions;
mod shared;

use std::{
    cell::Cell,
    fmt,
    marker::PhantomData,
    sync::{
        Arc,
        atomic::Ordering::{Relaxed, SeqCst},
        mpsc::{self, Receiver, TryRecvError},
    },
};

use anyhow::{Context, anyhow, bail};
use quorate_host::{Install, Job, Run, StateMachine as HostMachine, oneshot::WakeBatch};
use quorate_node::{Envelope, RoleChange};
use quorate_raft::{EntryId, EntryKind, Index};

pub(crate) use self::{
    hashes::{Hashes, StateHash},
    records::{Change, Goal, Record, Records, later_node},
    shared::SharedState,
};
use self::{sessions::Admitted, shared::Position};
use crate::{
    Error, FrozenState, StateMachine,
    command::Command,
    member::Changing,
    process::Group,
    snapshot::{Head, Pace, SnapshotFile},
};

/// The log may always grow to this many bytes, however small the state is.
const LOG_BYTES_LEAST: u64 = 64 << 20;
/// The fixed cost of replaying an entry, expressed in snapshot bytes.
const ENTRY_COST_BYTES: u64 = 1 << 10;

/// The apply loop's state: a program's state machine, and its newest snapshot on disk.
pub struct Replicated<M: StateMachine> {
    state: Arc<SharedState<M>>,
    is_on_disk: bool,
    applied: EntryId,
    /// The answers that are applied but not yet delivered.
    answers: Answers<M::Answer>,
    /// The number of entries after which a new snapshot is due.
    snapshot_count: u64,
    /// The bytes applied since the newest snapshot began.
    bytes_since: u64,
    /// The outcome of the job that writes a snapshot.
    writing: Option<Receiver<anyhow::Result<()>>>,
    /// The last index for which `work` has made the loop consider a requested snapshot.
    noticed: u64,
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

impl<M: StateMachine> fmt::Debug for Replicated<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replicated").field("applied", &self.applied).finish_non_exhaustive()
    }
}

impl<M: StateMachine> Replicated<M> {
    /// Gives a group its state machine, and restores the newest snapshot into it.
    pub(crate) fn open(group: Arc<Group>, machine: M, snapshot_count: u64) -> anyhow::Result<Self> {
        let on_disk = machine.applied_on_disk();
        let state = Arc::new(SharedState::new(group, machine));
        state.position.lock().on_disk = on_disk.unwrap_or(0);
        let store = Arc::clone(&state.group.store);
        let mut this = Self {
            state,
            is_on_disk: on_disk.is_some(),
            applied: EntryId::default(),
            answers: Answers { plain: vec![], once: vec![], control: vec![], is_news: false },
            snapshot_count,
            bytes_since: 0,
            writing: None,
            noticed: 0,
            not_sync: PhantomData,
        };
        if let Some(file) = store.newest_file() {
            this.become_file(&file)?;
        }
        if this.is_on_disk {
            let state = Arc::downgrade(&this.state);
            store.export_with(move || state.upgrade().context("the member has ended")?.freeze());
        }
        Ok(this)
    }

    pub(crate) fn state(&self) -> &Arc<SharedState<M>> {
        &self.state
    }

    /// Restores `file`. The file keeps the state until an on-disk state machine has it durably, so
    /// that an interrupted restore is repeated.
    fn become_file(&mut self, file: &SnapshotFile) -> anyhow::Result<()> {
        self.state.restore(file)?;
        (self.applied, self.bytes_since) = (file.head.applied, 0);
        self.answers.is_news = true;
        if self.is_on_disk && file.has_state {
            let head = Head { installed: file.head.installed.clone(), ..self.state.sync()? };
            self.state.group.store.save(head, None, Pace::Full)?;
        }
        Ok(())
    }

    fn is_requested(&self) -> bool {
        let (group, kept) = (&self.state.group, self.state.group.store.applied().index);
        let is_wanted = group.snapshot_wanted.load(SeqCst) > kept.0 || group.store.is_damaged();
        is_wanted && self.applied.index > kept
    }

    /// Whether a snapshot is due. A large state waits for more log, which bounds the bytes written
    /// per command.
    fn is_due(&self) -> bool {
        let store = &self.state.group.store;
        let count = self.applied.index.0.saturating_sub(store.applied().index.0);
        let is_worthwhile = self.bytes_since + count * ENTRY_COST_BYTES >= store.state_bytes() / 4;
        let is_long = count >= self.snapshot_count && is_worthwhile;
        is_long || self.bytes_since > self.log_bytes_max() || self.is_requested()
    }

    fn capture(&mut self) -> anyhow::Result<(Head, Option<FrozenState>)> {
        self.bytes_since = 0;
        if self.is_on_disk {
            return Ok((self.state.sync()?, None));
        }
        self.state.freeze().map(|(head, state)| (head, Some(state)))
    }
}

/// The context in which one entry is applied.
struct Applying<'a, M: StateMachine> {
    state: &'a SharedState<M>,
    machine: &'a mut M,
    position: &'a mut Position,
    answers: &'a mut Answers<M::Answer>,
    index: u64,
    /// The proposal's sequence number, if this member made it.
    own: Option<u64>,
}

impl<M: StateMachine> Applying<'_, M> {
    fn apply(mut self, command: Command<'_>) -> anyhow::Result<()> {
        let (sessions, index) = (&mut self.position.sessions, self.index);
        let outcome = match command {
            Command::Plain(command) => {
                let answer = self.give(command)?;
                self.answers.plain.extend(self.own.zip(answer));
                return Ok(());
            }
            Command::Once(request, command) => {
                let codec = self.state.codec.as_ref();
                let answer = match sessions.admit(index, request, command) {
                    Ok(Admitted::New) => self.give_once(command)?,
                    Ok(Admitted::Repeated(_)) if self.own.is_none() => return Ok(()),
                    Ok(Admitted::Repeated(answer)) => {
                        codec.and_then(|it| it.decode(answer).ok()).ok_or(Error::AnswerLost)
                    }
                    Err(error) => Err(error),
                };
                self.answers.once.extend(self.own.map(|own| (own, answer)));
                return Ok(());
            }
            Command::OpenSession { id, ticks } => Ok(sessions.open(index, id, ticks)),
            Command::CloseSession(id) => {
                sessions.close(id);
                Ok(index)
            }
            Command::Tick => {
                sessions.tick();
                Ok(index)
            }
            Command::Hash => {
                self.hash();
                Ok(index)
            }
            Command::Change(seed, change) => {
                let mut records = Records::clone(&self.state.group.records.load());
                let outcome = records.apply(seed, change);
                self.state.group.records.store(Arc::new(records));
                self.answers.is_news = true;
                outcome.map(|()| index)
            }
        };
        self.answers.control.extend(self.own.map(|own| (own, outcome)));
        Ok(())
    }

    /// Applies a command to the state machine; `None` if the state on disk already has it.
    fn give(&mut self, command: &[u8]) -> anyhow::Result<Option<M::Answer>> {
        let index = self.index;
        self.position.given = index;
        if index <= self.position.on_disk {
            return Ok(None);
        }
        let answer = self.machine.try_apply(index, command).map_err(|error| anyhow!(error));
        answer
            .map(Some)
            .with_context(|| format!("the state machine cannot apply the command at index {index}"))
    }

    fn give_once(&mut self, command: &[u8]) -> anyhow::Result<Result<M::Answer, Error>> {
        let Some(answer) = self.give(command)? else { return Ok(Err(Error::AnswerLost)) };
        if let Some(encoded) = self.state.codec.as_ref().and_then(|it| it.encode(&answer).ok()) {
            self.position.sessions.keep(self.index, encoded);
        }
        Ok(Ok(answer))
    }

    fn hash(&self) {
        let (group, index) = (&self.state.group, self.index);
        if index <= self.position.on_disk || !group.hashes.begin(index) {
            return;
        }
        let (state, behind) = (self.machine.freeze_state().ok(), Arc::clone(group));
        let job = move || behind.hashes.end(index, state);
        if group.replica.host.jobs.run("hash", Box::new(job)).is_err() {
            group.hashes.end(index, None);
        }
    }
}

impl<M: StateMachine> HostMachine for Replicated<M> {
    fn applied(&self) -> EntryId {
        self.applied
    }

    fn apply(&mut self, run: Run) -> anyhow::Result<Run> {
        let state = &*self.state;
        let me = state.group.replica.host.identity.me;
        let _changing = Changing::begin(&state.machine);
        let (mut machine, mut position) = (state.machine.write(), state.position.lock());
        state.is_incomplete.store(true, Relaxed);
        for (index, entry) in run {
            self.applied = EntryId { term: entry.meta.term, index };
            self.bytes_since += entry.payload.len() as u64;
            if entry.meta.kind != EntryKind::Normal {
                self.answers.is_news = true;
                continue;
            }
            let unreadable = || format!("entry {index} can't be read");
            let envelope = Envelope::open(&entry.payload).with_context(unreadable)?;
            let command = Command::decode(envelope.command).with_context(unreadable)?;
            let own = (envelope.origin == me).then_some(envelope.sequence);
            let (machine, position, answers) = (&mut *machine, &mut *position, &mut self.answers);
            Applying { state, machine, position, answers, index: index.0, own }.apply(command)?;
        }
        position.applied = self.applied;
        state.group.sessions.store(position.sessions.len(), Relaxed);
        state.is_incomplete.store(false, Relaxed);
        Ok(Run::new())
    }

    fn publish(&mut self) -> bool {
        let SharedState { group, pending, pending_once, .. } = &*self.state;
        let Answers { plain, once, control, is_news } = &mut self.answers;
        let batch = &mut WakeBatch::default();
        pending.answer(plain.drain(..), batch);
        if !once.is_empty() {
            pending_once.answer(once.drain(..), batch);
        }
        if !control.is_empty() {
            group.waiters.control.answer(control.drain(..), batch);
        }
        group.replica.set_applied(self.applied.index.0);
        if std::mem::take(is_news) {
            group.news.announce();
        }
        true
    }

    /// Writes a new snapshot, if one is due and none is being written.
    fn checkpoint(&mut self) -> anyhow::Result<Index> {
        if self.writing.is_none() && self.is_due() {
            let (head, state) = self.capture()?;
            self.state.group.store.save(head, state, Pace::Full)?;
        }
        Ok(self.state.group.store.applied().index)
    }

    fn wants_checkpoint(&self) -> bool {
        self.is_requested()
    }

    fn begin_checkpoint(&mut self) -> anyhow::Result<Option<Job>> {
        if !self.is_due() {
            return Ok(None);
        }
        let (head, state) = self.capture()?;
        let (store, (done, outcome)) = (Arc::clone(&self.state.group.store), mpsc::channel());
        self.writing = Some(outcome);
        // The receiver is gone once the member has stopped.
        Ok(Some(Box::new(move || drop(done.send(store.save(head, state, Pace::Background))))))
    }

    fn end_checkpoint(&mut self) -> anyhow::Result<bool> {
        match self.writing.as_ref().map_or(Ok(Ok(())), Receiver::try_recv) {
            Ok(outcome) => outcome?,
            Err(TryRecvError::Empty) => return Ok(false),
            Err(TryRecvError::Disconnected) => bail!("the job that writes a snapshot did not end"),
        }
        (self.writing, self.answers.is_news) = (None, true);
        Ok(true)
    }

    /// Replaying or sending a longer log would take more time than a snapshot.
    fn log_bytes_max(&self) -> u64 {
        LOG_BYTES_LEAST.max(2 * self.state.group.store.state_bytes())
    }

    fn restore(&mut self, install: Install<'_>) -> anyhow::Result<()> {
        let file = self.state.group.store.install(install)?;
        self.become_file(&file)
    }

    fn change_role(&mut self, _: &RoleChange) {
        self.answers.is_news = true;
    }

    /// The loop considers a checkpoint only after a write, so a request counts as one.
    fn work(&mut self, _is_idle: bool) -> anyhow::Result<bool> {
        let index = self.applied.index.0;
        Ok(self.is_requested() && std::mem::replace(&mut self.noticed, index) != index)
    }
}

impl<M: StateMachine> Drop for Replicated<M> {
    fn drop(&mut self) {
        self.state.group.store.close();
    }
}
