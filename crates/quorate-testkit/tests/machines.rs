//! A correct state machine passes, and each planted bug breaks the expected promise.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test fails by panicking")]

#[path = "machines/batches.rs"]
mod batches;
#[path = "machines/log_storage.rs"]
mod log_storage;
#[path = "machines/releases.rs"]
mod releases;
#[path = "machines/streaming.rs"]
mod streaming;
#[path = "machines/typed.rs"]
mod typed;

use std::{
    collections::HashMap,
    io::Read,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use quorate::{Batch, BoxError, FrozenState, LogPosition, Machine, MessagePack};
use quorate_test_support::cases;
use quorate_testkit::{Failure, Promise, Random, ReferenceModel, Simulation, Workload};

/// A bug planted in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    None,
    /// The snapshot has the pairs in the order of a `HashMap`.
    Unsorted,
    /// The snapshot omits the count of sets.
    ForgetsCount,
    /// Restoring a snapshot does not clear the old pairs.
    RestoresOver,
    /// Part of an answer comes from outside the state.
    OutsideCounter,
    /// An invalid command causes a panic.
    Panics,
    /// Every third answer is wrong.
    WrongAnswer,
    /// A read finds nothing when there are many pairs.
    WrongRead,
}

/// The number of sets in all stores.
static SETS: AtomicU64 = AtomicU64::new(0);

/// `ab` sets the key `a` to `b`, and `a0` removes it. The answer is the previous value and the
/// count of such commands.
struct Store {
    bug: Bug,
    pairs: HashMap<u8, u8>,
    sets: u64,
}

impl Store {
    fn run(&mut self, command: &[u8]) -> (Option<u8>, u64) {
        let [key, value] = *command else {
            assert!(self.bug != Bug::Panics, "a command of {} bytes", command.len());
            return (None, self.sets);
        };
        self.sets += 1;
        let before = set(&mut self.pairs, key, value);
        if self.bug == Bug::OutsideCounter {
            return (before, SETS.fetch_add(1, Relaxed));
        }
        let is_wrong = self.bug == Bug::WrongAnswer && self.sets.is_multiple_of(3);
        (if is_wrong { Some(value) } else { before }, self.sets)
    }
}

impl Machine for Store {
    type Command = Vec<u8>;
    type Answer = (Option<u8>, u64);
    type Codec = MessagePack;
    type Snapshot = FrozenState;

    fn apply(&mut self, batch: Batch<Vec<u8>>) -> Result<Vec<Self::Answer>, BoxError> {
        Ok(batch.map(|_index, command| self.run(&command)))
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        let mut pairs: Vec<_> = self.pairs.iter().map(|(key, value)| [*key, *value]).collect();
        if self.bug != Bug::Unsorted {
            pairs.sort_unstable();
        }
        let sets = if self.bug == Bug::ForgetsCount { 0 } else { self.sets };
        let bytes = [&sets.to_le_bytes()[..], pairs.as_flattened()].concat();
        Ok(FrozenState::new(move |to| Ok(to.write_all(&bytes)?)))
    }

    fn restore(&mut self, from: &mut dyn Read, _: LogPosition) -> Result<(), BoxError> {
        let mut snapshot = Vec::new();
        from.read_to_end(&mut snapshot)?;
        let (sets, pairs) = snapshot.split_first_chunk().unwrap();
        self.sets = u64::from_le_bytes(*sets);
        if self.bug != Bug::RestoresOver {
            self.pairs.clear();
        }
        self.pairs.extend(pairs.as_chunks().0.iter().map(|[key, value]| (*key, *value)));
        Ok(())
    }
}

fn set(pairs: &mut HashMap<u8, u8>, key: u8, value: u8) -> Option<u8> {
    if value == b'0' { pairs.remove(&key) } else { pairs.insert(key, value) }
}

/// Clients that set and read few keys.
struct Sets(Bug);

impl Workload for Sets {
    type Machine = Store;

    fn machine(&self) -> Store {
        Store { bug: self.0, pairs: HashMap::new(), sets: 0 }
    }

    fn command(&self, random: &mut Random) -> Vec<u8> {
        if random.percent(5) {
            return b"what?".to_vec();
        }
        let key = b'a' + u8::try_from(random.below(8)).unwrap();
        vec![key, b'0' + u8::try_from(random.below(3)).unwrap()]
    }

    fn read(&self, store: &Store, random: &mut Random) -> String {
        let key = b'a' + u8::try_from(random.below(8)).unwrap();
        let forgets = self.0 == Bug::WrongRead && store.pairs.len() > 4;
        format!("{:?}", store.pairs.get(&key).filter(|_| !forgets))
    }

    fn model(&self) -> Option<Box<dyn ReferenceModel<Store>>> {
        Some(Box::new(Right::default()))
    }
}

/// The model of the store.
#[derive(Default)]
struct Right {
    pairs: HashMap<u8, u8>,
    sets: u64,
}

impl ReferenceModel<Store> for Right {
    fn apply(&mut self, _: u64, command: Vec<u8>) -> (Option<u8>, u64) {
        let [key, value] = *command else { return (None, self.sets) };
        self.sets += 1;
        (set(&mut self.pairs, key, value), self.sets)
    }

    fn read(&self, random: &mut Random) -> Option<String> {
        let key = b'a' + u8::try_from(random.below(8)).unwrap();
        Some(format!("{:?}", self.pairs.get(&key)))
    }
}

fn failure(bug: Bug) -> Failure {
    *Simulation::new(Sets(bug)).judge().expect_err("the bug is not found")
}

#[test]
fn an_honest_machine_passes() {
    Simulation::new(Sets(Bug::None)).seeds(0..cases(2, 25)).check();
}

/// Two maps differ in their order by chance: between members, or before and after a snapshot.
#[test]
fn the_order_of_a_hash_map_is_found() {
    let failure = failure(Bug::Unsorted);
    assert!(matches!(failure.promise, Promise::Deterministic | Promise::RoundTrip), "{failure}");
}

#[test]
fn planted_bugs_are_found() {
    for (bug, promise) in [
        (Bug::ForgetsCount, Promise::RoundTrip),
        (Bug::RestoresOver, Promise::RoundTrip),
        (Bug::OutsideCounter, Promise::Deterministic),
        (Bug::WrongAnswer, Promise::Linearizable),
        (Bug::WrongRead, Promise::Linearizable),
        (Bug::Panics, Promise::Survives),
    ] {
        let failure = failure(bug);
        assert_eq!(failure.promise, promise, "{bug:?}: {failure}");
    }
}
