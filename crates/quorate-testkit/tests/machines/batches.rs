//! A batched state on a disk that loses nothing: only a crash inside a call can tear it.

use std::io::Read;

use quorate::{Batch, BoxError, FrozenState, LogPosition, Machine, MessagePack};
use quorate_test_support::cases;
use quorate_testkit::{Promise, Random, ReferenceModel, Simulation, Workload, crash_point};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    None,
    /// The position is stored in a transaction of its own.
    SecondTransaction,
    /// A command does not see the earlier ones of its batch.
    ReadsCommitted,
    /// `restore` fails on the leftovers of an interrupted one.
    KeepsDraft,
    /// All members agree on a wrong sum.
    Wraps,
}

struct Sum {
    bug: Bug,
    total: u64,
    position: LogPosition,
    has_draft: bool,
}

impl Machine for Sum {
    type Answer = u64;
    type Codec = MessagePack;
    type Command = u64;
    type Snapshot = FrozenState;

    fn apply(&mut self, batch: Batch<u64>) -> Result<Vec<u64>, BoxError> {
        let at = batch.position();
        let mut total = self.total;
        let mut answers = Vec::new();
        for (_, command) in batch {
            let before = if self.bug == Bug::ReadsCommitted { self.total } else { total };
            answers.push(before);
            total = if self.bug == Bug::Wraps { (total + command) % 256 } else { total + command };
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

impl Workload for Bug {
    type Machine = Sum;

    fn machine(&self) -> Sum {
        Sum { bug: *self, total: 0, position: LogPosition::default(), has_draft: false }
    }

    fn command(&self, random: &mut Random) -> u64 {
        random.within(1, 200)
    }

    fn read(&self, sum: &Sum, _: &mut Random) -> String {
        sum.total.to_string()
    }

    fn model(&self) -> Option<Box<dyn ReferenceModel<Sum>>> {
        Some(Box::new(Added(Vec::new())))
    }
}

struct Added(Vec<u64>);

impl ReferenceModel<Sum> for Added {
    fn apply(&mut self, _: u64, command: u64) -> u64 {
        let before = self.0.iter().sum();
        self.0.push(command);
        before
    }

    fn read(&self, _: &mut Random) -> Option<String> {
        Some(self.0.iter().sum::<u64>().to_string())
    }
}

#[test]
fn correct_batched_machine_passes() {
    Simulation::new(Bug::None).seeds(0..cases(1, 8)).check();
}

#[test]
fn correct_machine_passes_in_groups_that_move() {
    Simulation::new(Bug::None).groups(3).members(3..=5).seeds(0..2).check();
}

#[test]
fn planted_bugs_of_batches_and_transactions_are_found() {
    for (bug, promise, evidence) in [
        (Bug::SecondTransaction, Promise::Durable, "crashed inside `apply` (point 2"),
        (Bug::ReadsCommitted, Promise::Deterministic, "The answers differ"),
        (Bug::KeepsDraft, Promise::Survives, "the draft exists"),
        (Bug::Wraps, Promise::Linearizable, "the model's"),
    ] {
        let simulation = Simulation::new(bug).seeds(0..1).members(1..=1).operations(12).faults(0);
        let failure = simulation.judge().expect_err("the bug is not found");
        let is_expected = failure.promise == promise && failure.evidence.contains(evidence);
        assert!(is_expected, "{bug:?}: {failure}");
    }
}
