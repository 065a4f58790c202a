//! A program's state machine as the host drives it: in memory, with its snapshots in an engine.
//!
//! The engine holds the newest snapshot, cut into pieces, and the index that it stands at, as one atomic and durable write. What is
//! behind it is in the log. A snapshot for another member is the one in the engine.

use std::{
    fmt,
    ops::{Bound, ControlFlow},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use anyhow::{Context, anyhow};
use arc_swap::ArcSwap;
use parking_lot::RwLock;
use quorate_engine::{Batch, Direction, Durability, Engine, MemoryEngine, Table, View};
use quorate_host::{
    Install, NewestState, Pending, Replica, Run, StateMachine as HostMachine, StateSource,
    oneshot::WakeBatch,
};
use quorate_node::Envelope;
use quorate_raft::{EntryId, EntryKind, Index, Term};

use crate::{StateMachine, member::Changing};

/// Where the snapshot stands.
const HEAD: Table = Table("head");
/// Its pieces, by their number.
const PIECES: Table = Table("pieces");
/// The only key of [`HEAD`].
const APPLIED: &[u8] = b"applied";
/// The size of a piece, in bytes.
const PIECE_BYTES: usize = 64 << 10;
/// However small the state is, so much of the log may stay, in bytes.
const LOG_BYTES_LEAST: u64 = 64 << 20;

/// The newest snapshot, for whoever sends it.
#[derive(Debug)]
pub(crate) struct Kept(ArcSwap<NewestState>);

impl StateSource for Kept {
    fn newest(&self) -> NewestState {
        NewestState::clone(&self.0.load())
    }

    /// Groups of programs have no witnesses.
    fn witness_tables(&self) -> Vec<Table> {
        self.newest().tables
    }
}

impl Kept {
    /// What an engine holds.
    pub(crate) fn of(engine: &dyn Engine) -> anyhow::Result<Self> {
        Ok(Self(ArcSwap::from_pointee(newest(engine)?)))
    }

    /// The last entry in it.
    pub(crate) fn applied(&self) -> EntryId {
        self.0.load().applied
    }
}

fn newest(engine: &dyn Engine) -> anyhow::Result<NewestState> {
    let view = engine.view()?;
    let applied = view.get(HEAD, APPLIED)?.map(|head| entry_id(&head)).transpose()?;
    let held_bytes = engine.size_bytes()?.in_use;
    let tables = vec![HEAD, PIECES];
    Ok(NewestState { view, tables, applied: applied.unwrap_or_default(), held_bytes })
}

fn entry_id(head: &[u8]) -> anyhow::Result<EntryId> {
    let (words, rest) = head.as_chunks::<8>();
    let [term, index] = words else { anyhow::bail!("a snapshot's place has {} bytes", head.len()) };
    anyhow::ensure!(rest.is_empty(), "a snapshot's place has {} bytes", head.len());
    let (term, index) = (u64::from_le_bytes(*term), u64::from_le_bytes(*index));
    Ok(EntryId { term: Term(term), index: Index(index) })
}

/// The bytes of the snapshot in a view.
fn read(view: &dyn View) -> anyhow::Result<Vec<u8>> {
    let mut snapshot = Vec::new();
    view.scan(
        PIECES,
        (Bound::Unbounded, Bound::Unbounded),
        Direction::Forward,
        &mut |_, piece| {
            snapshot.extend_from_slice(piece);
            ControlFlow::Continue(())
        },
    )?;
    Ok(snapshot)
}

/// Makes `machine` the state of a snapshot in the engine.
fn restore<M: StateMachine>(machine: &mut M, state: &NewestState) -> anyhow::Result<()> {
    let snapshot = read(&*state.view).context("read the snapshot")?;
    machine.try_restore(&snapshot).map_err(|error| anyhow!(error)).with_context(|| {
        let (index, bytes) = (state.applied.index, snapshot.len());
        format!("the state machine cannot restore the snapshot of index {index} ({bytes} bytes)")
    })
}

/// What the apply side owns: a program's state machine, and its newest snapshot on the disk.
pub struct Replicated<M: StateMachine> {
    replica: Arc<Replica>,
    machine: Arc<RwLock<M>>,
    /// A change of `machine` has begun and not ended. Written under its write lock, so a reader that finds it set has a state that
    /// an error or a panic left half changed.
    pub(crate) is_incomplete: Arc<AtomicBool>,
    pending: Arc<Pending<M::Answer>>,
    kept: Arc<Kept>,
    engine: Box<dyn Engine>,
    applied: EntryId,
    /// What was applied and not answered.
    answers: Vec<(u64, M::Answer)>,
    /// So many entries make a new snapshot due.
    snapshot_count: u64,
    /// What was applied since the newest snapshot, in bytes.
    bytes_since: u64,
}

impl<M: StateMachine> fmt::Debug for Replicated<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replicated").field("applied", &self.applied).finish_non_exhaustive()
    }
}

impl<M: StateMachine> Replicated<M> {
    /// The state machine as its newest snapshot has it.
    pub(crate) fn open(
        replica: Arc<Replica>,
        machine: Arc<RwLock<M>>,
        pending: Arc<Pending<M::Answer>>,
        (kept, engine): (Arc<Kept>, Box<dyn Engine>),
        snapshot_count: u64,
    ) -> anyhow::Result<Self> {
        let applied = kept.applied();
        if applied != EntryId::default() {
            restore(&mut *machine.write(), &kept.newest())?;
        }
        let (answers, bytes_since) = (Vec::new(), 0);
        Ok(Self {
            replica,
            machine,
            is_incomplete: Arc::default(),
            pending,
            kept,
            engine,
            applied,
            answers,
            snapshot_count,
            bytes_since,
        })
    }
}

impl<M: StateMachine> HostMachine for Replicated<M> {
    fn applied(&self) -> EntryId {
        self.applied
    }

    fn apply(&mut self, run: Run) -> anyhow::Result<Run> {
        let me = self.replica.host.identity.me;
        let _changing = Changing::begin(&self.machine);
        let mut machine = self.machine.write();
        self.is_incomplete.store(true, Relaxed);
        for (index, entry) in run {
            self.applied = EntryId { term: entry.meta.term, index };
            self.bytes_since += entry.payload.len() as u64;
            if entry.meta.kind != EntryKind::Normal {
                continue;
            }
            let envelope = Envelope::open(&entry.payload)
                .with_context(|| format!("entry {index} can't be read"))?;
            let answer = machine.apply(index.0, envelope.command);
            if envelope.origin == me {
                self.answers.push((envelope.sequence, answer));
            }
        }
        self.is_incomplete.store(false, Relaxed);
        Ok(Run::new())
    }

    fn publish(&mut self) -> bool {
        self.pending.answer(self.answers.drain(..), &mut WakeBatch::default());
        self.replica.set_applied(self.applied.index.0);
        true
    }

    /// A new snapshot, if enough was applied since the last.
    fn checkpoint(&mut self) -> anyhow::Result<Index> {
        let kept = self.kept.applied().index;
        let count = self.applied.index.0 - kept.0;
        if count < self.snapshot_count && self.bytes_since <= self.log_bytes_max() {
            return Ok(kept);
        }
        let snapshot = self.machine.read().try_snapshot().map_err(|error| anyhow!(error));
        let snapshot = snapshot.with_context(|| {
            format!("the state machine cannot make a snapshot of index {}", self.applied.index)
        })?;
        let mut batch = Batch::new();
        let old = self.kept.newest().view;
        old.scan(
            PIECES,
            (Bound::Unbounded, Bound::Unbounded),
            Direction::Forward,
            &mut |key, _| {
                batch.delete(PIECES, key);
                ControlFlow::Continue(())
            },
        )?;
        for (number, piece) in (0_u64..).zip(snapshot.chunks(PIECE_BYTES)) {
            batch.put(PIECES, number.to_be_bytes(), piece);
        }
        let EntryId { term, index } = self.applied;
        let head = [term.0.to_le_bytes(), index.0.to_le_bytes()].concat();
        batch.put(HEAD, APPLIED, head);
        self.engine.commit(batch, Durability::Durable)?;
        self.kept.0.store(Arc::new(newest(&*self.engine)?));
        self.bytes_since = 0;
        Ok(index)
    }

    /// To replay or to send more of it would take longer than a snapshot.
    fn log_bytes_max(&self) -> u64 {
        LOG_BYTES_LEAST.max(2 * self.kept.0.load().held_bytes)
    }

    fn restore(&mut self, install: Install<'_>) -> anyhow::Result<()> {
        let old = std::mem::replace(&mut self.engine, Box::new(MemoryEngine::new()));
        self.engine = install(old)?;
        let newest = newest(&*self.engine)?;
        let _changing = Changing::begin(&self.machine);
        let mut machine = self.machine.write();
        self.is_incomplete.store(true, Relaxed);
        restore(&mut *machine, &newest)?;
        self.is_incomplete.store(false, Relaxed);
        (self.applied, self.bytes_since) = (newest.applied, 0);
        self.kept.0.store(Arc::new(newest));
        Ok(())
    }
}
