//! The apply loops of the further groups, which take turns on a few threads or in a simulator.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    sync::atomic::Ordering::SeqCst,
    time::Duration,
};

use parking_lot::{Condvar, Mutex, MutexGuard};
use quorate_host::{ApplyLoop, Clock, StateMachine as _};
use quorate_raft::{GroupId, Index, Mono};

use super::ReplicaPhase;
use crate::{FatalError, FatalKind, StateMachine, fatal::catch, replicated::Replicated};

/// The threads that run as soon as there are as many open groups.
const APPLY_THREADS_LEAST: usize = 4;
/// The most threads, and so the most state machines that may hang before others wait.
const APPLY_THREADS_MAX: usize = 64;
/// A thread is added when a loop has waited this long for one, unless most rounds are quick.
const APPLY_WAIT_MAX: Duration = Duration::from_millis(50);
/// Loops that wait behind rounds this short lack a processor, and more threads would only take it
/// from the Raft loop.
const QUICK_ROUND: Duration = Duration::from_micros(500);

/// An apply loop, whatever its state machine.
pub(crate) trait Applier: Send {
    /// Returns whether the loop has stopped.
    fn round(&mut self) -> anyhow::Result<bool>;
    fn is_ready(&self) -> bool;
    fn next_deadline(&self) -> Option<Mono>;
    fn applied(&self) -> Index;
    /// Drops a loop that has stopped or failed, and tells its handles and its group.
    fn end(self: Box<Self>, failure: Option<anyhow::Error>);
}

impl<M: StateMachine> Applier for ApplyLoop<Replicated<M>> {
    fn round(&mut self) -> anyhow::Result<bool> {
        let _span = self.machine().span().clone().entered();
        self.round()
    }

    fn is_ready(&self) -> bool {
        self.is_ready()
    }

    fn next_deadline(&self) -> Option<Mono> {
        self.next_deadline()
    }

    fn applied(&self) -> Index {
        self.machine().applied().index
    }

    fn end(self: Box<Self>, failure: Option<anyhow::Error>) {
        let state = std::sync::Arc::clone(self.machine().state());
        let group = std::sync::Arc::clone(&state.group);
        let (pending, phase) = match (failure, group.phase()) {
            (Some(error), _) if is_of_machine(&error) => {
                let error = FatalError::new(error);
                tracing::error!(%error, group = group.replica.group.0, "the replica has failed");
                state.failure.get_or_init(|| error.clone());
                (quorate_host::Error::MachineFailed, ReplicaPhase::Failed { error, retry_at: None })
            }
            // All groups share the disk.
            (Some(error), _) => return group.replica.host.end(error),
            (None, ReplicaPhase::Closing(pending)) => (pending, ReplicaPhase::Closed),
            // The member is ending.
            (None, _) => return,
        };
        let is_closed = pending == quorate_host::Error::MachineClosed;
        state
            .refusal
            .get_or_init(|| if is_closed { crate::Error::NotHere } else { pending.into() });
        // The next state machine releases the barriers of this one's handles too.
        state.is_incomplete.store(true, SeqCst);
        group.changes.fire();
        let queues = group.waiters.take_typed();
        group.reached.fetch_max(group.store.past_base(group.replica.status.commit()), SeqCst);
        self.abandon();
        // The next state machine may need what this one holds, such as the lock of its files.
        let _ = catch(|| {
            state.drop_machine();
            drop(state);
            Ok(())
        });
        group.set_phase(phase);
        queues.iter().flat_map(|it| it.iter()).for_each(|queue| queue.stop(pending));
    }
}

fn is_of_machine(error: &anyhow::Error) -> bool {
    matches!(
        FatalKind::of(error),
        FatalKind::StateMachine | FatalKind::Panic | FatalKind::Mismatch | FatalKind::OlderProgram
    )
}

/// The loops, and the order in which those with work get their turns.
pub(crate) struct Appliers {
    clock: Clock,
    turns: Mutex<Turns>,
    has_work: Condvar,
}

#[derive(Default)]
struct Turns {
    seats: BTreeMap<GroupId, Seat>,
    /// The loops that wait for a thread, each once, and since when.
    ready: VecDeque<(GroupId, Mono)>,
    /// The quick rounds less the slow ones, since the last look at the threads.
    quick_rounds: i64,
    threads: usize,
    sleeping: usize,
    /// A woken thread has not looked at `ready` yet. It wakes the next one if that is needed.
    is_waking: bool,
    is_closed: bool,
}

struct Seat {
    /// `None` during its round.
    applier: Option<Box<dyn Applier>>,
    is_woken: bool,
    deadline: Option<Mono>,
}

impl fmt::Debug for Appliers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Appliers").finish_non_exhaustive()
    }
}

impl Appliers {
    pub(super) fn new(clock: Clock) -> Self {
        Self { clock, turns: Mutex::default(), has_work: Condvar::new() }
    }

    /// Adds a group's loop, unless the member is ending.
    pub(super) fn insert(&self, group: GroupId, applier: Box<dyn Applier>) {
        let mut turns = self.turns.lock();
        if turns.is_closed {
            drop(turns);
            return;
        }
        turns.seats.insert(group, Seat { applier: Some(applier), is_woken: false, deadline: None });
        self.queue(&mut turns, group);
    }

    /// Notes that a group's loop has input.
    pub(super) fn wake(&self, group: GroupId) {
        self.queue(&mut self.turns.lock(), group);
    }

    /// Wakes the loops whose checkpoints are due.
    pub(super) fn wake_due(&self, now: Mono) {
        let mut turns = self.turns.lock();
        let due = turns.seats.iter().filter(|(_, seat)| seat.deadline.is_some_and(|at| at <= now));
        for group in due.map(|(group, _)| *group).collect::<Vec<_>>() {
            self.queue(&mut turns, group);
        }
    }

    fn queue(&self, turns: &mut Turns, group: GroupId) {
        let Some(seat) = turns.seats.get_mut(&group) else { return };
        if !std::mem::replace(&mut seat.is_woken, true) && seat.applier.is_some() {
            turns.ready.push_back((group, self.clock.now()));
            self.call_thread(turns);
        }
    }

    fn call_thread(&self, turns: &mut Turns) {
        if !turns.ready.is_empty() && turns.sleeping > 0 && !turns.is_waking {
            turns.is_waking = self.has_work.notify_one();
        }
    }

    pub(crate) fn is_ready(&self) -> bool {
        !self.turns.lock().ready.is_empty()
    }

    /// Runs one round of the loop that has waited longest. Returns whether there was one.
    pub(crate) fn step(&self) -> bool {
        self.take_turn(&mut self.turns.lock())
    }

    fn take_turn(&self, turns: &mut MutexGuard<'_, Turns>) -> bool {
        let Some((group, _)) = turns.ready.pop_front() else { return false };
        self.call_thread(turns);
        let Some(seat) = turns.seats.get_mut(&group) else { return true };
        let Some(mut applier) = seat.applier.take() else { return true };
        seat.is_woken = false;
        let (outcome, took) = MutexGuard::unlocked(turns, || {
            let began = self.clock.now();
            let round =
                || Ok((!applier.round()?).then(|| (applier.is_ready(), applier.next_deadline())));
            (catch(round), self.clock.elapsed(began))
        });
        turns.quick_rounds += if took < QUICK_ROUND { 1 } else { -1 };
        if let Ok(Some((is_ready, deadline))) = outcome
            && let Some(seat) = turns.seats.get_mut(&group)
        {
            seat.is_woken |= is_ready;
            (seat.applier, seat.deadline) = (Some(applier), deadline);
            if seat.is_woken {
                turns.ready.push_back((group, self.clock.now()));
            }
        } else {
            turns.seats.remove(&group);
            MutexGuard::unlocked(turns, || applier.end(outcome.err()));
        }
        true
    }

    /// Whether another thread should call [`Self::work`]. If so, it counts from now on.
    pub(crate) fn takes_thread(&self) -> bool {
        let mut turns = self.turns.lock();
        let is_late = |(_, since): &(_, Mono)| self.clock.elapsed(*since) >= APPLY_WAIT_MAX;
        let is_slow = std::mem::take(&mut turns.quick_rounds) <= 0;
        let is_stuck = is_slow && turns.sleeping == 0 && turns.ready.front().is_some_and(is_late);
        let most = if is_stuck { APPLY_THREADS_MAX } else { APPLY_THREADS_LEAST };
        let takes = turns.threads < most.min(turns.seats.len());
        turns.threads += usize::from(takes);
        takes
    }

    /// Runs loops until the pool is closed and none has work.
    pub(crate) fn work(&self) {
        let mut turns = self.turns.lock();
        loop {
            if self.take_turn(&mut turns) {
                continue;
            }
            if turns.is_closed {
                return;
            }
            turns.sleeping += 1;
            self.has_work.wait(&mut turns);
            (turns.sleeping, turns.is_waking) = (turns.sleeping - 1, false);
        }
    }

    /// Lets the threads end. The loops must have been asked to stop.
    pub(crate) fn close(&self) {
        self.turns.lock().is_closed = true;
        self.has_work.notify_all();
    }

    /// Drops the loops that no thread has ended.
    pub(crate) fn clear(&self) {
        let seats = std::mem::take(&mut self.turns.lock().seats);
        drop(seats);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, atomic::AtomicU64};

    use super::*;

    struct Idle;

    impl Applier for Idle {
        fn round(&mut self) -> anyhow::Result<bool> {
            Ok(false)
        }

        fn is_ready(&self) -> bool {
            false
        }

        fn next_deadline(&self) -> Option<Mono> {
            None
        }

        fn applied(&self) -> Index {
            Index(0)
        }

        fn end(self: Box<Self>, _: Option<anyhow::Error>) {}
    }

    #[test]
    fn apply_threads_are_added_only_for_loops_that_wait() {
        let now = Arc::new(AtomicU64::new(0));
        let appliers = Appliers::new(Clock::Simulated(Arc::clone(&now)));
        for group in (1..=1_000).map(GroupId) {
            appliers.insert(group, Box::new(Idle));
            appliers.wake(group);
        }
        let count = |holds: fn(&Appliers) -> bool| {
            (0..2_000).take_while(|_: &u32| holds(&appliers)).count()
        };
        assert_eq!(count(Appliers::takes_thread), APPLY_THREADS_LEAST);
        now.store(quorate_host::nanoseconds(APPLY_WAIT_MAX), SeqCst);
        assert!(appliers.step() && !appliers.takes_thread(), "the rounds are quick");
        assert_eq!(count(Appliers::takes_thread), APPLY_THREADS_MAX - APPLY_THREADS_LEAST);
        assert_eq!(count(Appliers::step), 999);
    }
}
