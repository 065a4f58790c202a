//! The order in which an undo sends its objects to kube-apiserver.
//!
//! An object returns in two tasks. Its *write* creates it without owners, because a Secret must be
//! there before the custom resource that owns it, whose operator would generate another one. Its
//! *link* adds the owners, as soon as they are back and have their new UIDs.
//!
//! Invariants, which the model test checks:
//! - No stage that starts programs begins while an earlier object is refused.
//! - Refused tasks are repeated for as long as other writes succeed.
//! - No object is linked before its returning owners are written.
//!
//! It keeps nothing between runs. A second run gets the same items, of which some are done.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    mem,
};

#[cfg(test)]
mod tests;

/// Each takes a few hundred bytes of memory.
const SCHEDULED_OBJECTS_MAX: usize = 1_000_000;

/// Objects are written by ascending stage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Namespaces and definitions.
    #[default]
    Foundation,
    /// Volumes and their classes.
    Volumes,
    /// Claims, and the built-in kinds that no other stage has.
    Configuration,
    /// Bindings, which need their roles, and policies, which might refuse an older claim.
    Policies,
    /// A custom resource may be a policy or a workload, so it stands between the two.
    CustomResources,
    /// The kinds whose controllers create pods.
    Workloads,
    /// Pods without a controller.
    Pods,
    /// The kinds that make kube-apiserver call a server, or refuse objects.
    Admission,
}

/// How a run treats refusals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Every write is tried once, as a dry run.
    Preview,
    /// It stops before the stages that start programs.
    Careful,
    /// It goes on.
    DespiteRefusals,
}

/// An object of a plan.
#[derive(Clone, Debug, Default)]
pub struct Item {
    /// Its stage.
    pub stage: Stage,
    /// Its former UID, if the plan creates it.
    pub returning_uid: Option<String>,
    /// The former UIDs of its owners.
    pub owners: Vec<String>,
    /// An earlier run has finished it.
    pub is_done: bool,
}

/// Work on the item with this index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// Creates or replaces the object.
    Write(usize),
    /// Gives it its owners and its field managers.
    Link(usize),
}

/// How far an item has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Its write was not tried.
    Open,
    /// Its write was refused, which holds programs back.
    Refused,
    /// Its write was refused, and programs may start without it.
    Dispensable,
    /// It is written, and not linked yet.
    Written,
    /// Its link was refused.
    Unlinked,
    /// Nothing is left to do.
    Done,
}

/// One run through a plan. Call [`Self::record`] after each [`Self::next_task`].
#[derive(Debug)]
pub struct Schedule {
    mode: Mode,
    items: Vec<(Item, State)>,
    /// The stages that have not begun.
    stages: BTreeMap<Stage, Vec<usize>>,
    round: VecDeque<Task>,
    has_progressed: bool,
    is_holding: bool,
    /// The former UIDs of the objects that are still to be created.
    absent: BTreeSet<String>,
    /// The written items that wait for each of those.
    waiting: BTreeMap<String, Vec<usize>>,
}

impl Schedule {
    /// An empty one.
    pub fn new(mode: Mode) -> Self {
        Self {
            mode,
            items: Vec::new(),
            stages: BTreeMap::new(),
            round: VecDeque::new(),
            has_progressed: false,
            is_holding: false,
            absent: BTreeSet::new(),
            waiting: BTreeMap::new(),
        }
    }

    /// Adds the item with the next index, before the first task.
    ///
    /// # Errors
    /// There are too many.
    pub fn add(&mut self, item: Item) -> Result<(), String> {
        if self.items.len() == SCHEDULED_OBJECTS_MAX {
            return Err(format!(
                "more than {SCHEDULED_OBJECTS_MAX} objects differ: undo one namespace at a time"
            ));
        }
        if !item.is_done {
            self.stages.entry(item.stage).or_default().push(self.items.len());
            self.absent.extend(item.returning_uid.clone());
        }
        let state = if item.is_done { State::Done } else { State::Open };
        self.items.push((item, state));
        Ok(())
    }

    /// `None` at the end of the run.
    pub fn next_task(&mut self) -> Option<Task> {
        while self.round.is_empty() {
            if mem::take(&mut self.has_progressed) && self.mode != Mode::Preview {
                self.round = self.states().enumerate().filter_map(repetition).collect();
                continue;
            }
            let (stage, items) = self.stages.pop_first()?;
            let is_refused = self.states().any(|it| it == State::Refused);
            self.is_holding |= stage >= Stage::CustomResources && is_refused;
            if !(self.is_holding && self.mode == Mode::Careful) {
                self.round = items.into_iter().map(Task::Write).collect();
            }
        }
        self.round.pop_front()
    }

    /// Notes the state to which `task` has led.
    pub fn record(&mut self, task: Task, state: State) {
        let (Task::Write(index) | Task::Link(index)) = task;
        let Some((item, own)) = self.items.get_mut(index) else { return };
        *own = state;
        if task == Task::Link(index) || !matches!(state, State::Written | State::Done) {
            return;
        }
        self.has_progressed = true;
        let mut ready = Vec::from_iter((state == State::Written).then_some(index));
        if let Some(uid) = &item.returning_uid {
            self.absent.remove(uid);
            ready.extend(self.waiting.remove(uid).unwrap_or_default());
        }
        // An operator may reject an object that it does not own, so links precede further writes.
        for index in ready {
            let mut owners = self.items.get(index).into_iter().flat_map(|(it, _)| &it.owners);
            match owners.find(|it| self.absent.contains(*it)) {
                Some(uid) => self.waiting.entry(uid.clone()).or_default().push(index),
                None => self.round.push_front(Task::Link(index)),
            }
        }
    }

    /// Whether a careful run would have stopped before the latest task.
    pub fn is_holding(&self) -> bool {
        self.is_holding
    }

    /// The state of each item.
    pub fn states(&self) -> impl Iterator<Item = State> {
        self.items.iter().map(|(_, state)| *state)
    }
}

fn repetition((index, state): (usize, State)) -> Option<Task> {
    match state {
        State::Refused | State::Dispensable => Some(Task::Write(index)),
        State::Unlinked => Some(Task::Link(index)),
        State::Open | State::Written | State::Done => None,
    }
}
