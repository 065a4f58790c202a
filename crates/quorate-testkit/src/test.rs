//! The byte-level form of a [`Workload`](crate::Workload), which the simulator runs.

use std::fmt;

use quorate::StateMachine;

use crate::Random;

/// The answer type of a test's state machine.
pub(crate) type AnswerOf<T> = <<T as Test>::Machine as StateMachine>::Answer;

/// A reference model, written independently of the state machine.
pub(crate) trait Model<A> {
    /// The expected answer to the next command, which has this log index.
    fn apply(&mut self, index: u64, command: &[u8]) -> A;

    /// The expected result of [`Test::read`] after the commands so far, given the same random
    /// numbers. With `None`, a read is compared only with another instance of the state machine,
    /// which finds nothing but nondeterminism.
    fn read(&self, _random: &mut Random) -> Option<String> {
        None
    }

    /// Takes the group's version for the next command.
    fn enter_version(&mut self, _version: u32) {}
}

/// Applies one command.
#[allow(clippy::panic, reason = "a run reports a panic as its failure")]
pub(crate) fn apply<M: StateMachine>(machine: &mut M, index: u64, command: &[u8]) -> M::Answer {
    let mut answers = Vec::new();
    let applied = machine.try_apply_batch(&[(index, command)], &mut answers);
    let answer = applied.and_then(|()| Ok(answers.pop().ok_or("it got no answer")?));
    answer.unwrap_or_else(|error| panic!("cannot apply a command: {error}"))
}

/// The model of a test that has none: another instance of the state machine.
pub(crate) struct Twin<M>(pub(crate) M);

impl<M: StateMachine> Model<M::Answer> for Twin<M> {
    fn apply(&mut self, index: u64, command: &[u8]) -> M::Answer {
        apply(&mut self.0, index, command)
    }

    fn enter_version(&mut self, version: u32) {
        self.0.enter_version(version);
    }
}

/// A state machine under test, and its clients' workload.
pub(crate) trait Test {
    /// The state machine to be tested.
    type Machine: StateMachine<Answer: Clone + fmt::Debug + PartialEq>;

    /// Creates the state machine in its initial state. Each on-disk one needs its own disk.
    fn machine(&self) -> Self::Machine;

    /// An on-disk state machine as the next start finds it after a
    /// power cut: open it again, or drop some of what it has not synced. By default it loses
    /// nothing. The crash may have come inside a call, at a [`crash_point`](crate::crash_point).
    fn after_crash(&self, crashed: Self::Machine, _random: &mut Random) -> Self::Machine {
        crashed
    }

    /// Generates a client's next command. Use few keys, so that commands conflict.
    fn command(&self, random: &mut Random) -> Vec<u8>;

    /// Queries the state, as a client would, and returns the result.
    /// The same random numbers must select the same query. The [`Model`] may check the result.
    fn read(&self, _machine: &Self::Machine, _random: &mut Random) -> String {
        String::new()
    }

    /// The model that gives the expected answers. The default is another instance of the state
    /// machine, which finds only nondeterminism; an independent model finds wrong answers too.
    fn model(&self) -> Box<dyn Model<AnswerOf<Self>>> {
        Box::new(Twin(self.machine()))
    }

    /// The state machine of the release with which the cluster begins, if that is another.
    fn earlier_machine(&self) -> Option<Self::Machine> {
        None
    }

    /// The next command of a client of that release.
    fn earlier_command(&self, random: &mut Random) -> Vec<u8> {
        self.command(random)
    }

    /// Formats a command for the trace.
    fn show(&self, command: &[u8]) -> String {
        command.escape_ascii().to_string()
    }
}
