//! A small state machine for additional groups. It chains all commands into one hash, so two
//! members that differ in a command or in their order differ from there on.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
};

use quorate_engine::{Batch, Durability, Engine, MemoryEngine, Table};
use quorate_host::{
    Install, NewestState, Pending, Replica, Run, StateMachine, StateSource, oneshot::WakeBatch,
};
use quorate_node::Envelope;
use quorate_raft::{EntryId, EntryKind, GroupId, Index, Term};

use crate::rng::mix;

const TALLY: Table = Table("tally");
const STATE: &[u8] = b"state";

/// The state of each group at each index, as the first member to apply it reported it.
#[derive(Clone, Debug, Default)]
pub(super) struct Ledger(Arc<Mutex<Noted>>);

#[derive(Debug, Default)]
struct Noted {
    sums: BTreeMap<(GroupId, Index), u64>,
    /// The first divergence, or command of another group.
    failure: Option<String>,
}

impl Ledger {
    /// Records a member's state after the entry at `index`.
    fn note(&self, group: GroupId, index: Index, sum: u64) {
        let mut noted = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if *noted.sums.entry((group, index)).or_insert(sum) != sum {
            let detail = format!("group {group} has two states behind entry {index}");
            noted.failure.get_or_insert(detail);
        }
    }

    fn fail(&self, detail: String) {
        let mut noted = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        noted.failure.get_or_insert(detail);
    }

    /// Takes the first failure.
    pub(super) fn take_failure(&self) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).failure.take()
    }
}

/// A unique command for `group`.
pub(super) fn command(group: GroupId, number: u64) -> Vec<u8> {
    [group.0.to_le_bytes(), number.to_le_bytes()].concat()
}

/// The newest state, for snapshots.
#[derive(Debug)]
pub(super) struct Newest(Mutex<NewestState>);

impl StateSource for Newest {
    fn newest(&self) -> NewestState {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn witness_tables(&self) -> Vec<Table> {
        vec![TALLY]
    }
}

impl Newest {
    /// Reads the state in an engine.
    ///
    /// # Errors
    /// It can't be read.
    pub(super) fn of(engine: &dyn Engine) -> anyhow::Result<Self> {
        Ok(Self(Mutex::new(newest(engine)?.0)))
    }
}

/// Reads the state in an engine, and its hash.
fn newest(engine: &dyn Engine) -> anyhow::Result<(NewestState, u64)> {
    let view = engine.view()?;
    let row = view.get(TALLY, STATE)?.unwrap_or_default();
    let number = |nth: usize| {
        row.as_chunks().0.get(nth).map_or(0, |bytes: &[u8; 8]| u64::from_le_bytes(*bytes))
    };
    let applied = EntryId { term: Term(number(0)), index: Index(number(1)) };
    let state = NewestState { view, tables: vec![TALLY], applied, held_bytes: 64 };
    Ok((state, number(2)))
}

/// The state machine of one further group on one member.
#[derive(Debug)]
pub(super) struct Tally {
    replica: Arc<Replica>,
    pending: Arc<Pending<Index>>,
    newest: Arc<Newest>,
    engine: Box<dyn Engine>,
    ledger: Ledger,
    applied: EntryId,
    sum: u64,
    answers: Vec<(u64, Index)>,
}

impl Tally {
    /// Opens the state machine from its engine.
    ///
    /// # Errors
    /// It can't be read.
    pub(super) fn open(
        replica: Arc<Replica>,
        pending: Arc<Pending<Index>>,
        newest_state: Arc<Newest>,
        engine: Box<dyn Engine>,
        ledger: Ledger,
    ) -> anyhow::Result<Self> {
        let (state, sum) = newest(&*engine)?;
        let applied = state.applied;
        let newest = newest_state;
        let answers = Vec::new();
        Ok(Self { replica, pending, newest, engine, ledger, applied, sum, answers })
    }

    fn take(&mut self, index: Index, payload: &[u8]) -> anyhow::Result<()> {
        let envelope = Envelope::open(payload)?;
        let group = self.replica.group;
        if !envelope.command.starts_with(&group.0.to_le_bytes()) {
            self.ledger.fail(format!("group {group} got another one's command at entry {index}"));
        }
        let words = envelope.command.as_chunks::<8>().0;
        self.sum = words.iter().fold(self.sum, |sum, word| mix(sum ^ u64::from_le_bytes(*word)));
        if envelope.origin == self.replica.host.identity.me {
            self.answers.push((envelope.sequence, index));
        }
        Ok(())
    }
}

impl StateMachine for Tally {
    fn applied(&self) -> EntryId {
        self.applied
    }

    fn apply(&mut self, run: Run) -> anyhow::Result<Run> {
        for (index, entry) in run {
            if entry.meta.kind == EntryKind::Normal {
                self.take(index, &entry.payload)?;
            }
            self.applied = EntryId { term: entry.meta.term, index };
            self.sum = mix(self.sum ^ index.0);
            self.ledger.note(self.replica.group, index, self.sum);
        }
        let EntryId { term, index } = self.applied;
        let mut batch = Batch::new();
        batch.put(TALLY, STATE, [term.0, index.0, self.sum].map(u64::to_le_bytes).concat());
        self.engine.commit(batch, Durability::Relaxed)?;
        Ok(Run::new())
    }

    fn publish(&mut self) -> bool {
        self.pending.answer(self.answers.drain(..), &mut WakeBatch::default());
        if self.applied.index.0 > self.replica.status.applied() {
            if let Ok((state, _)) = newest(&*self.engine) {
                *self.newest.0.lock().unwrap_or_else(PoisonError::into_inner) = state;
            }
            self.replica.set_applied(self.applied.index.0);
        }
        true
    }

    fn checkpoint(&mut self) -> anyhow::Result<Index> {
        self.engine.commit(Batch::new(), Durability::Durable)?;
        Ok(self.applied.index)
    }

    fn restore(&mut self, install: Install<'_>) -> anyhow::Result<()> {
        let old = std::mem::replace(&mut self.engine, Box::new(MemoryEngine::new()));
        self.engine = install(old)?;
        let (state, sum) = newest(&*self.engine)?;
        (self.applied, self.sum) = (state.applied, sum);
        self.ledger.note(self.replica.group, self.applied.index, sum);
        Ok(())
    }
}
