//! A streamed on-disk state with sessions: a correct one passes, and each planted bug is found.

use std::{
    io::Read,
    sync::{Arc, Mutex},
};

use quorate::{
    AnswerCodec, BoxError, FrozenState, OnDisk, OnDiskStateMachine, StreamingStateMachine,
};
use quorate_test_support::cases;
use quorate_testkit::{Plan, Promise, Random, Test, judge};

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
    /// The codec keeps only an answer's low bits.
    LossyCodec,
}

/// A sum and its applied index, with every version of them since the last sync.
struct Sum {
    bug: Bug,
    versions: Arc<Mutex<Vec<(u64, u64)>>>,
}

fn newest(versions: &Mutex<Vec<(u64, u64)>>) -> (u64, u64) {
    *versions.lock().unwrap().last().unwrap()
}

impl StreamingStateMachine for Sum {
    type Answer = u64;

    fn apply(&mut self, index: u64, command: &[u8]) -> Result<u64, BoxError> {
        let before = newest(&self.versions).0;
        let sum = before + u64::from(command[0]);
        let mut versions = self.versions.lock().unwrap();
        versions.extend((self.bug == Bug::IndexAhead).then_some((before, index)));
        versions.push((sum, index));
        Ok(sum)
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        let live = (self.bug == Bug::NotFrozen).then(|| Arc::clone(&self.versions));
        let frozen = newest(&self.versions);
        Ok(FrozenState::new(move |to| {
            Ok(to.write_all(&live.map_or(frozen, |live| newest(&live)).0.to_be_bytes())?)
        }))
    }

    fn restore(&mut self, index: u64, from: &mut dyn Read) -> Result<(), BoxError> {
        let mut sum = [0; 8];
        if self.bug == Bug::ShortRead {
            from.read(&mut sum).map(drop)?;
        } else {
            from.read_exact(&mut sum)?;
        }
        self.versions.lock().unwrap().push((u64::from_be_bytes(sum), index));
        Ok(())
    }

    fn answer_codec(&self) -> Option<AnswerCodec<u64>> {
        let decode = |bytes: &[u8]| Ok(u64::from_le_bytes(bytes.try_into()?));
        Some(if self.bug == Bug::LossyCodec {
            AnswerCodec::new(|sum| Ok((sum % 256).to_le_bytes().to_vec()), decode)
        } else {
            AnswerCodec::new(|sum| Ok(sum.to_le_bytes().to_vec()), decode)
        })
    }
}

impl OnDiskStateMachine for Sum {
    fn applied(&self) -> u64 {
        newest(&self.versions).1
    }

    fn sync(&self) -> Result<(), BoxError> {
        let newest = newest(&self.versions);
        if self.bug != Bug::NoSync {
            *self.versions.lock().unwrap() = vec![newest];
        }
        Ok(())
    }
}

struct Adding(Bug);

impl Test for Adding {
    type Machine = OnDisk<Sum>;

    fn machine(&self) -> OnDisk<Sum> {
        OnDisk(Sum { bug: self.0, versions: Arc::new(Mutex::new(vec![(0, 0)])) })
    }

    fn after_crash(&self, crashed: OnDisk<Sum>, random: &mut Random) -> OnDisk<Sum> {
        let count = crashed.versions.lock().unwrap().len() as u64;
        crashed.versions.lock().unwrap().truncate(random.within(1, count).try_into().unwrap());
        crashed
    }

    fn command(&self, random: &mut Random) -> Vec<u8> {
        vec![random.within(1, 200).try_into().unwrap()]
    }

    fn read(&self, sum: &OnDisk<Sum>, _: &mut Random) -> String {
        newest(&sum.versions).0.to_string()
    }
}

#[test]
fn an_honest_machine_on_disk_passes() {
    quorate_testkit::check(Plan { seeds: 0..cases(2, 25), ..Plan::default() }, Adding(Bug::None));
}

#[test]
fn planted_bugs_of_streams_disks_and_codecs_are_found() {
    // Shrinking a failure takes most of the time, and needs fewer runs for fewer operations.
    let plan = Plan { operations: cases(10, 100), ..Plan::default() };
    for (bug, promise, evidence) in [
        (Bug::NotFrozen, Promise::RoundTrip, "A frozen state changes"),
        (Bug::ShortRead, Promise::RoundTrip, "Not the same bytes"),
        (Bug::IndexAhead, Promise::Durable, "The state on disk differs"),
        (Bug::NoSync, Promise::Survives, "but had synced index"),
        (Bug::LossyCodec, Promise::Linearizable, "the client's reply"),
    ] {
        let failure = judge(&plan, &Adding(bug)).expect_err("the bug is not found");
        assert!(
            failure.promise == promise && failure.evidence.contains(evidence),
            "{bug:?}: {failure}"
        );
    }
}
