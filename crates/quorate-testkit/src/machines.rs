//! The state machines of one simulated process, from which the library's factory takes.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use parking_lot::Mutex;
use quorate::{BoxError, StateMachine};

use crate::recorder::{Bugs, Held, Recorder, Records, State};

/// The error of a factory that is told to fail.
pub(crate) const BUSY: &str = "the simulated database is busy";

/// The state machines of a process. The library's factory must be `Send` and a test need not be, so
/// the simulator creates empty ones in advance.
pub(crate) struct Machines<M: StateMachine> {
    member: usize,
    /// The checker's records of each group.
    records: BTreeMap<u64, Records<M::Answer>>,
    shelf: Mutex<Shelf<M>>,
    pub(crate) is_busy: AtomicBool,
    pub(crate) bugs: Arc<Bugs>,
}

struct Shelf<M> {
    empty: Vec<M>,
    /// The last state of each group that was opened here and not deleted.
    held: BTreeMap<u64, Held<M>>,
}

impl<M: StateMachine> Machines<M> {
    /// `survivors` are the on-disk states that the previous process left.
    pub(crate) fn new(
        member: usize,
        records: BTreeMap<u64, Records<M::Answer>>,
        survivors: BTreeMap<u64, State<M>>,
    ) -> Arc<Self> {
        let held = survivors.into_iter().map(|(group, it)| (group, Arc::new(Mutex::new(it))));
        let shelf = Mutex::new(Shelf { empty: Vec::new(), held: held.collect() });
        Arc::new(Self {
            member,
            records,
            shelf,
            is_busy: AtomicBool::new(false),
            bugs: Arc::default(),
        })
    }

    /// Keeps an empty state machine ready for each group that has no state on disk, and one for a
    /// state that is deleted.
    pub(crate) fn restock(&self, machine: impl Fn() -> M) {
        let Shelf { empty, held } = &mut *self.shelf.lock();
        let kept = held.values().filter(|it| it.lock().is_on_disk()).count();
        empty.resize_with(self.records.len().saturating_sub(kept) + 1, machine);
    }

    /// The state on this member's disk, or else an empty one.
    pub(crate) fn open(&self, group: u64) -> Result<Recorder<M>, BoxError> {
        if self.is_busy.load(SeqCst) {
            return Err(BUSY.into());
        }
        let records = self.records.get(&group).ok_or("the operator never created this group")?;
        let Shelf { empty, held } = &mut *self.shelf.lock();
        let state = if let Some(state) = held.get(&group).filter(|it| it.lock().is_on_disk()) {
            Arc::clone(state)
        } else {
            let machine = empty.pop().ok_or("the process has crashed")?;
            Arc::new(Mutex::new(State { machine, index: 0 }))
        };
        held.insert(group, Arc::clone(&state));
        let bugs = if group == 0 { Arc::default() } else { Arc::clone(&self.bugs) };
        Ok(Recorder::new(state, self.member, Arc::clone(records), bugs))
    }

    /// Deletes the state of a replica that is gone for good.
    pub(crate) fn delete(&self, group: u64) {
        self.shelf.lock().held.remove(&group);
    }

    /// The index of the last command in the state of `group`, if there is one.
    pub(crate) fn index(&self, group: u64) -> Option<u64> {
        self.shelf.lock().held.get(&group).map(|state| state.lock().index)
    }

    /// Takes the on-disk states out of the reach of a process that has crashed.
    pub(crate) fn take_survivors(&self, machine: impl Fn() -> M) -> Vec<(u64, M)> {
        let Shelf { empty, held } = &mut *self.shelf.lock();
        empty.clear();
        let on_disk = std::mem::take(held).into_iter().filter(|(_, it)| it.lock().is_on_disk());
        let take = |state: Held<M>| std::mem::replace(&mut state.lock().machine, machine());
        on_disk.map(|(group, state)| (group, take(state))).collect()
    }
}
