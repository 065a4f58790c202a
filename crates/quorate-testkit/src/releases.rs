//! A test of two releases of a state machine. The later one judges both: an earlier member's
//! answers and states are converted as a real deploy would send them, and then compared.

use std::io::Read;

use quorate::{BoxError, FrozenState, Hosted, Machine, StateMachine};

use crate::{AnswerOf, Model, Random, Test, Workload, deploy, snapshots, workload::Encoded};

/// The workloads of the two releases.
pub(crate) struct Releases<'a, E, L> {
    pub(crate) earlier: Encoded<E>,
    pub(crate) later: &'a Encoded<L>,
}

/// The state machine of one of the releases.
pub(crate) enum Either<E, L> {
    Earlier(Hosted<E>),
    Later(Hosted<L>),
}

/// Evaluates `$call` with whichever state machine it is.
macro_rules! either {
    ($either:expr, $machine:ident => $call:expr) => {
        match $either {
            Either::Earlier($machine) => $call,
            Either::Later($machine) => $call,
        }
    };
}

impl<E: Machine, L: Machine> StateMachine for Either<E, L> {
    type Answer = L::Answer;

    fn try_apply_batch(
        &mut self,
        batch: &[(u64, &[u8])],
        answers: &mut Vec<L::Answer>,
    ) -> Result<(), BoxError> {
        let machine = match self {
            Self::Earlier(machine) => machine,
            Self::Later(machine) => return machine.try_apply_batch(batch, answers),
        };
        let mut earlier = Vec::new();
        machine.try_apply_batch(batch, &mut earlier)?;
        for answer in earlier {
            let decoded = Self::decode_answer(&Hosted::<E>::encode_answer(&answer)?);
            let why = "the later release cannot decode an answer of the earlier one";
            answers.push(decoded.map_err(|error| format!("{why}: {error}"))?);
        }
        Ok(())
    }

    fn batch_commands_max(&self) -> usize {
        either!(self, machine => machine.batch_commands_max())
    }

    fn checked_version(command: &[u8]) -> Result<u32, BoxError> {
        Hosted::<L>::checked_version(command)
    }

    fn declared_version(&self) -> u32 {
        either!(self, machine => machine.declared_version())
    }

    fn enter_version(&mut self, version: u32) {
        either!(self, machine => machine.enter_version(version));
    }

    fn freeze_state(&self) -> Result<FrozenState, BoxError> {
        either!(self, machine => machine.freeze_state())
    }

    fn restore_from(&mut self, index: u64, from: &mut dyn Read) -> Result<(), BoxError> {
        either!(self, machine => machine.restore_from(index, from))
    }

    fn applied_on_disk(&self) -> Option<u64> {
        either!(self, machine => machine.applied_on_disk())
    }

    fn claim_on_disk(&mut self, owner: u64) -> u64 {
        either!(self, machine => machine.claim_on_disk(owner))
    }

    fn sync_to_disk(&self) -> Result<(), BoxError> {
        either!(self, machine => machine.sync_to_disk())
    }

    fn encode_answer(answer: &L::Answer) -> Result<Vec<u8>, BoxError> {
        Hosted::<L>::encode_answer(answer)
    }

    fn decode_answer(bytes: &[u8]) -> Result<L::Answer, BoxError> {
        Hosted::<L>::decode_answer(bytes)
    }
}

impl<E: Workload, L: Workload> Test for Releases<'_, E, L> {
    type Machine = Either<E::Machine, L::Machine>;

    fn machine(&self) -> Self::Machine {
        Either::Later(self.later.machine())
    }

    fn earlier_machine(&self) -> Option<Self::Machine> {
        Some(Either::Earlier(self.earlier.machine()))
    }

    fn after_crash(&self, crashed: Self::Machine, random: &mut Random) -> Self::Machine {
        match crashed {
            Either::Earlier(it) => Either::Earlier(self.earlier.after_crash(it, random)),
            Either::Later(it) => Either::Later(self.later.after_crash(it, random)),
        }
    }

    fn command(&self, random: &mut Random) -> Vec<u8> {
        self.later.command(random)
    }

    fn earlier_command(&self, random: &mut Random) -> Vec<u8> {
        self.earlier.command(random)
    }

    fn read(&self, machine: &Self::Machine, random: &mut Random) -> String {
        if let Either::Later(machine) = machine {
            return self.later.read(machine, random);
        }
        let mut later = self.later.machine();
        match snapshots::of(machine).and_then(|state| deploy::convert(&mut later, 0, &state)) {
            Ok(()) => self.later.read(&later, random),
            Err(breach) => breach.evidence,
        }
    }

    fn model(&self) -> Box<dyn Model<AnswerOf<Self>>> {
        self.later.model()
    }

    fn show(&self, command: &[u8]) -> String {
        self.later.show(command)
    }
}
