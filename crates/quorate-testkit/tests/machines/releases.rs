//! A deploy of a sound release passes, and each planted mistake breaks the expected promise.

use std::io::Read;

use quorate::{Batch, BoxError, Codec, FrozenState, LogPosition, Machine, MessagePack};
use quorate_test_support::cases;
use quorate_testkit::{Promise, Random, ReferenceModel, Simulation, Workload};

const SOUND: u8 = 0;
/// `version_of` does not know the new command.
const UNDECLARED: u8 = 1;
/// The new effect of an old command does not wait for the raise.
const UNGATED: u8 = 2;
/// The earlier release cannot read the snapshots.
const NEW_SNAPSHOT: u8 = 3;
/// The new effect is wrong, so only commands after the raise show it.
const WRONG_WHEN_RAISED: u8 = 4;

/// The command that version 2 adds. Any other is added to the sum, and twice from that version on.
const RESET: u64 = 0;

/// A sum of version `V`, which is on disk if it has a position.
struct Sum<const V: u32, const BUG: u8>(u64, Option<LogPosition>);

impl<const V: u32, const BUG: u8> Machine for Sum<V, BUG> {
    type Command = u64;
    type Answer = u64;
    type Codec = MessagePack;
    type Snapshot = FrozenState;

    const VERSION: u32 = V;

    fn version_of(command: &u64) -> u32 {
        if *command == RESET && BUG != UNDECLARED { 2 } else { 0 }
    }

    fn apply(&mut self, batch: Batch<u64>) -> Result<Vec<u64>, BoxError> {
        self.1 = self.1.map(|_| batch.position());
        let is_raised = batch.version() >= 2 || BUG == UNGATED;
        let factor = if is_raised { 2 + u64::from(BUG == WRONG_WHEN_RAISED) } else { 1 };
        batch.try_map(|_index, command| {
            self.0 = match command {
                RESET if V < 2 => return Err("an unknown command".into()),
                RESET => 0,
                added => self.0 + factor * added,
            };
            Ok(self.0)
        })
    }

    fn snapshot(&self) -> Result<FrozenState, BoxError> {
        let mut bytes = MessagePack::encode(&self.0)?;
        if BUG == NEW_SNAPSHOT {
            bytes.insert(0, b'\xc1');
        }
        Ok(FrozenState::new(move |to| Ok(to.write_all(&bytes)?)))
    }

    fn restore(&mut self, from: &mut dyn Read, position: LogPosition) -> Result<(), BoxError> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        let new_form = bytes.strip_prefix(b"\xc1").filter(|_| BUG == NEW_SNAPSHOT);
        self.0 = MessagePack::decode(new_form.unwrap_or(&bytes))?;
        self.1 = self.1.map(|_| position);
        Ok(())
    }

    fn position(&self) -> Option<LogPosition> {
        self.1
    }

    fn sync(&self) -> Result<(), BoxError> {
        Ok(())
    }
}

struct Adding<const V: u32, const BUG: u8> {
    is_on_disk: bool,
}

impl<const V: u32, const BUG: u8> Workload for Adding<V, BUG> {
    type Machine = Sum<V, BUG>;

    fn machine(&self) -> Self::Machine {
        Sum(0, self.is_on_disk.then(LogPosition::default))
    }

    fn command(&self, random: &mut Random) -> u64 {
        random.within(u64::from(V < 2), 5)
    }

    fn read(&self, sum: &Self::Machine, _: &mut Random) -> String {
        sum.0.to_string()
    }

    fn model(&self) -> Option<Box<dyn ReferenceModel<Self::Machine>>> {
        (BUG != UNGATED).then(|| Box::new(Expected { sum: 0, factor: 1 }) as _)
    }
}

struct Expected {
    sum: u64,
    factor: u64,
}

impl<const V: u32, const BUG: u8> ReferenceModel<Sum<V, BUG>> for Expected {
    fn enter_version(&mut self, version: u32) {
        self.factor = version.max(1).into();
    }

    fn apply(&mut self, _index: u64, command: u64) -> u64 {
        self.sum = if command == RESET { 0 } else { self.sum + self.factor * command };
        self.sum
    }
}

#[test]
fn sound_deploy_passes() {
    for (is_on_disk, groups) in [(false, 0), (true, 1)] {
        let simulation = Simulation::new(Adding::<2, SOUND> { is_on_disk }).groups(groups);
        simulation.seeds(0..cases(1, 10)).check_deploy_from(Adding::<1, SOUND> { is_on_disk });
    }
}

fn broken<const BUG: u8>(is_on_disk: bool) -> Promise {
    let simulation = Simulation::new(Adding::<2, BUG> { is_on_disk }).members(2..=2);
    let simulation = simulation.faults(0).operations(30).seeds(0..20);
    simulation.judge_deploy_from(Adding::<1, SOUND> { is_on_disk }).unwrap_err().promise
}

#[test]
fn mistakes_of_a_deploy_are_found() {
    assert_eq!(broken::<UNDECLARED>(false), Promise::Survives);
    assert_eq!(broken::<UNGATED>(false), Promise::Deterministic);
    assert_eq!(broken::<NEW_SNAPSHOT>(true), Promise::Survives);
}

#[test]
fn one_release_is_tested_before_and_after_its_raise() {
    Simulation::new(Adding::<2, SOUND> { is_on_disk: false }).seeds(0..cases(1, 10)).check();
    let wrong = Simulation::new(Adding::<2, WRONG_WHEN_RAISED> { is_on_disk: false });
    let failure = wrong.members(1..=1).faults(0).operations(12).seeds(0..5).judge().unwrap_err();
    assert_eq!(failure.promise, Promise::Linearizable);
}
