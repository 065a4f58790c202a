//! One level of the breadth-first search, expanded by several threads.
//!
//! The worlds of a level are in batches. A thread takes the next batch, expands each of its worlds,
//! and stores the results under the batch's position; at the end they are concatenated in that
//! order. So worlds are numbered as a single thread would number them, except where two threads
//! race to the same new world.
//!
//! The threads share the visited set, locked per shard, and the universe, which all read and seldom
//! write. A thread releases the universe after every world, so a writer waits for one world and not
//! for a batch.
//!
//! The worlds of a level do not depend on which thread finds them. So a complete search has the
//! same counts for any number of threads, and the same length of counterexample; which
//! counterexample is reported may differ.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};

use super::frontier::Batch;
use super::universe::{Halt, Lack, Universe};
use super::visited::Visited;
use super::world::{Action, Fate, World};

/// A batch that waits to be expanded.
#[derive(Debug)]
struct Lot {
    place: usize,
    /// The number of its first world.
    first: usize,
    batch: Batch,
}

/// The result of expanding one batch of worlds.
#[derive(Debug, Default)]
pub(super) struct Harvest {
    place: usize,
    /// The new worlds.
    pub(super) worlds: Vec<Batch>,
    /// The action that led to each of them.
    pub(super) actions: Vec<u8>,
    /// The number of new successors of each world in the batch.
    pub(super) children: Vec<u8>,
    /// Steps taken, to worlds new or known.
    generated: u64,
}

/// A world in which an action violates a property.
#[derive(Debug)]
pub(super) struct Violation {
    /// The number of the world.
    pub(super) world: usize,
    /// The number of the action.
    pub(super) action: u8,
    /// The violated property.
    pub(super) what: String,
}

/// Counts that all threads add to after each batch.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// Distinct worlds.
    pub(super) unique: AtomicU64,
    /// Steps taken.
    pub(super) generated: AtomicU64,
    /// The bytes of the worlds that wait to be expanded.
    pub(super) frontier_bytes: AtomicU64,
}

/// A level being expanded.
#[derive(Debug)]
pub(super) struct Level<'a> {
    universe: &'a RwLock<Universe>,
    visited: &'a Visited,
    tally: &'a Tally,
    unique_max: u64,
    waiting: Mutex<VecDeque<Lot>>,
    harvests: Mutex<Vec<Harvest>>,
    violations: Mutex<Vec<Violation>>,
    is_over: AtomicBool,
}

/// Buffers for expanding one world.
#[derive(Default)]
struct Desk {
    world: World,
    next: World,
    actions: Vec<Action>,
    numbers: Vec<u64>,
    harvest: Harvest,
}

impl<'a> Level<'a> {
    /// Prepares to expand these worlds, which are numbered from `first`.
    pub(super) fn new(
        universe: &'a RwLock<Universe>,
        visited: &'a Visited,
        tally: &'a Tally,
        unique_max: u64,
        mut first: usize,
        worlds: Vec<Batch>,
    ) -> Self {
        let mut waiting = VecDeque::with_capacity(worlds.len());
        for (place, batch) in worlds.into_iter().enumerate() {
            let after = first + batch.len();
            waiting.push_back(Lot { place, first, batch });
            first = after;
        }
        Self {
            universe,
            visited,
            tally,
            unique_max,
            waiting: Mutex::new(waiting),
            harvests: Mutex::default(),
            violations: Mutex::default(),
            is_over: AtomicBool::new(false),
        }
    }

    /// Expands the whole level. This thread calls `stop` after each of its batches.
    ///
    /// # Errors
    /// An internal error of the explorer.
    pub(super) fn run(
        &self,
        threads: usize,
        stop: &mut dyn FnMut(&Tally) -> bool,
    ) -> Result<(), String> {
        let helpers = threads.min(lock(&self.waiting).len()).saturating_sub(1);
        std::thread::scope(|scope| {
            let helpers: Vec<_> =
                (0..helpers).map(|_| scope.spawn(|| self.work(&mut |_| false))).collect();
            let mut result = self.work(stop);
            for helper in helpers {
                let other = helper.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
                result = result.and(other);
            }
            result
        })
    }

    /// The results in order, or `None` if the level was cut short; and the first violation, if any.
    pub(super) fn end(self) -> (Option<Vec<Harvest>>, Option<Violation>) {
        let mut harvests = self.harvests.into_inner().unwrap_or_else(PoisonError::into_inner);
        harvests.sort_unstable_by_key(|harvest| harvest.place);
        let violations = self.violations.into_inner().unwrap_or_else(PoisonError::into_inner);
        let first = violations.into_iter().min_by_key(|violation| violation.world);
        ((!self.is_over.into_inner()).then_some(harvests), first)
    }

    fn work(&self, stop: &mut dyn FnMut(&Tally) -> bool) -> Result<(), String> {
        let mut desk = Desk::default();
        while !self.is_over.load(Ordering::Relaxed) {
            let Some(lot) = lock(&self.waiting).pop_front() else { break };
            let result = self.look_through(&lot, &mut desk);
            let cut_short = result.as_ref().map_or(true, |whole| !whole);
            self.hand_in(&lot, std::mem::take(&mut desk.harvest));
            if cut_short || stop(self.tally) {
                self.is_over.store(true, Ordering::Relaxed);
            }
            result?;
        }
        Ok(())
    }

    fn hand_in(&self, lot: &Lot, mut harvest: Harvest) {
        let bytes = |batches: &[Batch]| batches.iter().map(Batch::size_bytes).sum::<usize>() as u64;
        let tally = self.tally;
        tally.frontier_bytes.fetch_add(bytes(&harvest.worlds), Ordering::Relaxed);
        tally.frontier_bytes.fetch_sub(lot.batch.size_bytes() as u64, Ordering::Relaxed);
        tally.unique.fetch_add(harvest.actions.len() as u64, Ordering::Relaxed);
        tally.generated.fetch_add(harvest.generated, Ordering::Relaxed);
        harvest.place = lot.place;
        lock(&self.harvests).push(harvest);
    }

    /// Expands the worlds of a batch. Returns whether it got through all of them.
    fn look_through(&self, lot: &Lot, desk: &mut Desk) -> Result<bool, String> {
        let known = self.tally.unique.load(Ordering::Relaxed);
        let mut reader = lot.batch.reader();
        for world in lot.first.. {
            let universe = self.read();
            if !desk.world.unpack(&mut reader, &mut desk.numbers, &universe)? {
                break;
            }
            desk.world.actions(&universe, &mut desk.actions)?;
            if let Err((action, what)) = self.look_into(universe, desk) {
                lock(&self.violations).push(Violation { world, action, what });
                return Ok(false);
            }
            let full = known + desk.harvest.actions.len() as u64 >= self.unique_max;
            if full || self.is_over.load(Ordering::Relaxed) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Tries every possible action in the desk's world.
    ///
    /// # Errors
    /// The action and the property that it violates.
    fn look_into(
        &self,
        mut universe: RwLockReadGuard<'a, Universe>,
        desk: &mut Desk,
    ) -> Result<(), (u8, String)> {
        let mut children = 0;
        for (action, number) in desk.actions.iter().zip(0_u8..) {
            let fate = loop {
                match desk.world.act(*action, &universe, &mut desk.next) {
                    Ok(fate) => break fate,
                    Err(Halt::Broken(what)) => return Err((number, what)),
                    Err(Halt::Lacks(lack)) => {
                        drop(universe);
                        self.teach(lack).map_err(|what| (number, what))?;
                        universe = self.read();
                    }
                }
            };
            if fate != Fate::Next {
                continue;
            }
            desk.harvest.generated += 1;
            if self.visited.insert(desk.next.print()) {
                desk.next.judge(action.place, &universe).map_err(|what| (number, what))?;
                desk.next.pack(&mut desk.harvest.worlds);
                desk.harvest.actions.push(number);
                children += 1;
            }
        }
        desk.harvest.children.push(children);
        Ok(())
    }

    fn read(&self) -> RwLockReadGuard<'a, Universe> {
        self.universe.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn teach(&self, lack: Lack) -> Result<(), String> {
        self.universe.write().unwrap_or_else(PoisonError::into_inner).learn(lack)
    }
}

/// Locks a mutex, ignoring poison. A panic ends the search, so the data is never used after one.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
