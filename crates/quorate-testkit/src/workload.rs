//! The traits that a program implements to have its [`Machine`] tested.

use std::fmt::Debug;

use quorate::{Hosted, Machine};

use crate::{Model, Random, Test, test::Twin};

/// A state machine under test, and the commands and reads of its clients.
pub trait Workload {
    /// The state machine to be tested.
    type Machine: Machine<Command: Debug, Answer: Clone + Debug + PartialEq>;

    /// Creates the state machine in its initial state. Each on-disk one needs its own disk.
    fn machine(&self) -> Self::Machine;

    /// Generates a client's next command. Use few keys, so that commands conflict.
    fn command(&self, random: &mut Random) -> <Self::Machine as Machine>::Command;

    /// Queries the state, as [`Replica::read`](quorate::Replica::read) would, and returns the
    /// result. The same random numbers must select the same query.
    fn read(&self, _machine: &Self::Machine, _random: &mut Random) -> String {
        String::new()
    }

    /// A model in its initial state. Without one, only disagreements between members are found.
    fn model(&self) -> Option<Box<dyn ReferenceModel<Self::Machine>>> {
        None
    }

    /// An [on-disk](Machine::position) state machine as the next start finds it after a power cut:
    /// open it again, or drop some of what it has not synced. By default it loses nothing. The
    /// crash may have come inside a call, at a [`crash_point`](crate::crash_point).
    fn after_crash(&self, crashed: Self::Machine, _random: &mut Random) -> Self::Machine {
        crashed
    }
}

/// The expected behaviour of the state machine `M`, written independently of it.
pub trait ReferenceModel<M: Machine> {
    /// The expected answer to the next command, which has this log index.
    fn apply(&mut self, index: u64, command: M::Command) -> M::Answer;

    /// The expected result of [`Workload::read`] after the commands so far, given the same random
    /// numbers. With `None`, a read is compared only with another instance of the state machine.
    fn read(&self, _random: &mut Random) -> Option<String> {
        None
    }

    /// Called before each command with the group's [version](quorate::Batch::version) at it.
    fn enter_version(&mut self, _version: u32) {}
}

/// A workload or a model whose commands are bytes, as the log holds them.
pub(crate) struct Encoded<T>(pub(crate) T);

#[allow(clippy::panic, reason = "a run reports a panic as its failure")]
fn decode<M: Machine>(command: &[u8]) -> M::Command {
    Hosted::<M>::decode(command).unwrap_or_else(|error| panic!("cannot decode a command: {error}"))
}

impl<W: Workload> Test for Encoded<W> {
    type Machine = Hosted<W::Machine>;

    fn machine(&self) -> Self::Machine {
        Hosted::new(self.0.machine())
    }

    fn after_crash(&self, crashed: Self::Machine, random: &mut Random) -> Self::Machine {
        Hosted::new(self.0.after_crash(crashed.into_inner(), random))
    }

    #[allow(clippy::panic, reason = "a run reports a panic as its failure")]
    fn command(&self, random: &mut Random) -> Vec<u8> {
        let command = self.0.command(random);
        Self::Machine::encode(&command).unwrap_or_else(|error| panic!("{error}: {command:?}"))
    }

    fn read(&self, machine: &Self::Machine, random: &mut Random) -> String {
        self.0.read(machine, random)
    }

    fn model(&self) -> Box<dyn Model<<W::Machine as Machine>::Answer>> {
        if let Some(model) = self.0.model() {
            return Box::new(Encoded(model));
        }
        Box::new(Twin(self.machine()))
    }

    fn show(&self, command: &[u8]) -> String {
        format!("{:?}", decode::<W::Machine>(command))
    }
}

impl<M: Machine> Model<M::Answer> for Encoded<Box<dyn ReferenceModel<M>>> {
    fn apply(&mut self, index: u64, command: &[u8]) -> M::Answer {
        self.0.apply(index, decode::<M>(command))
    }

    fn read(&self, random: &mut Random) -> Option<String> {
        self.0.read(random)
    }

    fn enter_version(&mut self, version: u32) {
        self.0.enter_version(version);
    }
}
