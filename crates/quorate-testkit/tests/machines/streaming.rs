//! A streamed on-disk state with sessions: a correct one passes, and each planted bug is found.

use std::{
    io::Read,
    sync::{Arc, Mutex},
};

use quorate::{Batch, BoxError, Codec, FrozenState, LogPosition, Machine};
use quorate_test_support::cases;
use quorate_testkit::{Promise, Random, Simulation, Workload};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    None,
    /// The snapshot's writer reads the live state.
    NotFrozen,
    /// `restore` assumes that one `read` fills its buffer.
    ShortRead,
    /// The index reaches the disk before the command's effect.
    IndexAhead,
    /// `sync` does nothing.
    NoSync,
}

/// A codec that keeps only the bits of `MASK`. Every command fits a byte.
struct Masked<const MASK: u64>;

impl<const MASK: u64> Codec<u64> for Masked<MASK> {
    fn encode(number: &u64) -> Result<Vec<u8>, BoxError> {
        Ok((number & MASK).to_le_bytes().to_vec())
    }

    fn decode(bytes: &[u8]) -> Result<u64, BoxError> {
        Ok(u64::from_le_bytes(bytes.try_into()?))
    }
}

/// A sum and its applied index, with every version of them since the last sync.
struct Sum<const MASK: u64> {
    bug: Bug,
    versions: Arc<Mutex<Vec<(u64, u64)>>>,
}

fn newest(versions: &Mutex<Vec<(u64, u64)>>) -> (u64, u64) {
    *versions.lock().unwrap().last().unwrap()
}

impl<const MASK: u64> Machine for Sum<MASK> {
    type Command = u64;
    type Answer = u64;
    type Codec = Masked<MASK>;
    type Snapshot = FrozenState;

    fn apply(&mut self, batch: Batch<u64>) -> Result<Vec<u64>, BoxError> {
        Ok(batch.map(|index, added| {
            let before = newest(&self.versions).0;
            let mut versions = self.versions.lock().unwrap();
            versions.extend((self.bug == Bug::IndexAhead).then_some((before, index)));
            versions.push((before + added, index));
            before + added
        }))
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        let live = (self.bug == Bug::NotFrozen).then(|| Arc::clone(&self.versions));
        let frozen = newest(&self.versions);
        Ok(FrozenState::new(move |to| {
            Ok(to.write_all(&live.map_or(frozen, |live| newest(&live)).0.to_be_bytes())?)
        }))
    }

    fn restore(&mut self, from: &mut dyn Read, position: LogPosition) -> Result<(), BoxError> {
        let mut sum = [0; 8];
        if self.bug == Bug::ShortRead {
            from.read(&mut sum).map(drop)?;
        } else {
            from.read_exact(&mut sum)?;
        }
        self.versions.lock().unwrap().push((u64::from_be_bytes(sum), position.index));
        Ok(())
    }

    fn position(&self) -> Option<LogPosition> {
        Some(LogPosition { index: newest(&self.versions).1, owner: 0 })
    }

    fn sync(&self) -> Result<(), BoxError> {
        let newest = newest(&self.versions);
        if self.bug != Bug::NoSync {
            *self.versions.lock().unwrap() = vec![newest];
        }
        Ok(())
    }
}

struct Adding<const MASK: u64>(Bug);

impl<const MASK: u64> Workload for Adding<MASK> {
    type Machine = Sum<MASK>;

    fn machine(&self) -> Sum<MASK> {
        Sum { bug: self.0, versions: Arc::new(Mutex::new(vec![(0, 0)])) }
    }

    fn after_crash(&self, crashed: Sum<MASK>, random: &mut Random) -> Sum<MASK> {
        let count = crashed.versions.lock().unwrap().len() as u64;
        crashed.versions.lock().unwrap().truncate(random.within(1, count).try_into().unwrap());
        crashed
    }

    fn command(&self, random: &mut Random) -> u64 {
        random.within(1, 200)
    }

    fn read(&self, sum: &Sum<MASK>, _: &mut Random) -> String {
        newest(&sum.versions).0.to_string()
    }
}

#[test]
fn an_honest_machine_on_disk_passes() {
    Simulation::new(Adding::<{ u64::MAX }>(Bug::None)).seeds(0..cases(2, 25)).check();
}

#[track_caller]
fn assert_found(workload: impl Workload, promise: Promise, evidence: &str) {
    // Shrinking a failure takes most of the time, and needs fewer runs for fewer operations.
    let failure = Simulation::new(workload).operations(cases(10, 100)).judge().expect_err(evidence);
    assert!(failure.promise == promise && failure.evidence.contains(evidence), "{failure}");
}

#[test]
fn planted_bugs_of_streams_disks_and_codecs_are_found() {
    for (bug, promise, evidence) in [
        (Bug::NotFrozen, Promise::RoundTrip, "A frozen state changes"),
        (Bug::ShortRead, Promise::RoundTrip, "Not the same bytes"),
        (Bug::IndexAhead, Promise::Durable, "The state on disk differs"),
        (Bug::NoSync, Promise::Survives, "but had synced index"),
    ] {
        assert_found(Adding::<{ u64::MAX }>(bug), promise, evidence);
    }
    assert_found(Adding::<0xff>(Bug::None), Promise::Linearizable, "the client's reply");
}
