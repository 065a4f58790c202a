//! A batched state on a disk that loses nothing: only a crash inside a call can tear it.

use std::io::Read;

use quorate::{BatchStateMachine, Batched, BoxError, FrozenState, LogPosition, RawBytes};
use quorate_test_support::cases;
use quorate_testkit::{Plan, Promise, Random, Test, crash_point, judge};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    None,
    /// The position is stored in a transaction of its own.
    SecondTransaction,
    /// A command does not see the earlier ones of its batch.
    ReadsCommitted,
    /// `restore` fails on the leftovers of an interrupted one.
    KeepsDraft,
}

struct Sum {
    bug: Bug,
    total: u64,
    position: LogPosition,
    has_draft: bool,
}

impl BatchStateMachine for Sum {
    type Answer = Vec<u8>;
    type Codec = RawBytes;
    type Command = Vec<u8>;

    fn apply(
        &mut self,
        batch: Vec<(u64, Vec<u8>)>,
        at: LogPosition,
    ) -> Result<Vec<Vec<u8>>, BoxError> {
        let (mut total, mut answers) = (self.total, Vec::new());
        for (_, command) in batch {
            let before = if self.bug == Bug::ReadsCommitted { self.total } else { total };
            answers.push(before.to_le_bytes().to_vec());
            total += u64::from(command[0]);
        }
        crash_point()?;
        self.total = total;
        if self.bug == Bug::SecondTransaction {
            crash_point()?;
        }
        self.position = at;
        Ok(answers)
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        let total = self.total;
        Ok(FrozenState::new(move |to| Ok(to.write_all(&total.to_le_bytes())?)))
    }

    fn restore(&mut self, from: &mut dyn Read, position: LogPosition) -> Result<(), BoxError> {
        if std::mem::replace(&mut self.has_draft, true) && self.bug == Bug::KeepsDraft {
            return Err("the draft exists".into());
        }
        let mut total = [0; 8];
        from.read_exact(&mut total)?;
        crash_point()?;
        (self.total, self.position, self.has_draft) = (u64::from_le_bytes(total), position, false);
        Ok(())
    }

    fn position(&self) -> Option<LogPosition> {
        Some(self.position)
    }

    fn sync(&self) -> Result<(), BoxError> {
        Ok(())
    }
}

impl Test for Bug {
    type Machine = Batched<Sum>;

    fn machine(&self) -> Batched<Sum> {
        Batched::new(Sum {
            bug: *self,
            total: 0,
            position: LogPosition::default(),
            has_draft: false,
        })
    }

    fn command(&self, random: &mut Random) -> Vec<u8> {
        vec![random.within(1, 200).try_into().unwrap()]
    }
}

#[test]
fn correct_batched_machine_passes() {
    quorate_testkit::check(Plan { seeds: 0..cases(1, 8), ..Plan::default() }, Bug::None);
}

#[test]
fn planted_bugs_of_batches_and_transactions_are_found() {
    let plan = Plan { seeds: 0..1, members: 1..=1, operations: 12, faults: 0 };
    for (bug, promise, evidence) in [
        (Bug::SecondTransaction, Promise::Durable, "crashed inside `apply` (point 2"),
        (Bug::ReadsCommitted, Promise::Deterministic, "The answers differ"),
        (Bug::KeepsDraft, Promise::Survives, "the draft exists"),
    ] {
        let failure = judge(&plan, &bug).expect_err("the bug is not found");
        let is_expected = failure.promise == promise && failure.evidence.contains(evidence);
        assert!(is_expected, "{bug:?}: {failure}");
    }
}
