//! Decodes a member's commands for a typed state machine.

use std::{io::Read, ops::Deref};

use super::{
    Batch, BoxError, FrozenState, LogPosition, Machine, SnapshotOf, StateMachine,
    codec::{decode, decode_command, encode},
    dropping, encode_command,
};
use crate::Error;

/// A [`Machine`] as a [`Member`](crate::Member) holds it. [`Config::open`](crate::Config::open)
/// makes it, so a program names this type only for [`open_group`](crate::Member::open_group).
#[derive(Debug, Default)]
pub struct Hosted<M> {
    machine: M,
    owner: u64,
    version: u32,
}

impl<M: Machine> Hosted<M> {
    /// Wraps `machine`.
    pub fn new(machine: M) -> Self {
        Self { machine, owner: 0, version: 0 }
    }

    /// Returns the wrapped state machine.
    pub fn into_inner(self) -> M {
        self.machine
    }

    /// Encodes a command as the log holds it, for a test's clients.
    ///
    /// # Errors
    /// [`Error::Invalid`]: the codec cannot encode it.
    pub fn encode(command: &M::Command) -> Result<Vec<u8>, Error> {
        encode_command::<M>(command, false).map(|encoded| encoded.bytes)
    }

    /// Decodes a command as a member does, for the test kit.
    #[doc(hidden)]
    pub fn decode(command: &[u8]) -> Result<M::Command, BoxError> {
        decode::<M, M::Command>(command)
    }
}

impl<M: Machine> StateMachine for Hosted<M> {
    type Answer = M::Answer;

    fn batch_commands_max(&self) -> usize {
        M::BATCH_COMMANDS_MAX
    }

    fn try_apply_batch(
        &mut self,
        batch: &[(u64, &[u8])],
        answers: &mut Vec<M::Answer>,
    ) -> Result<(), BoxError> {
        let Some(&(index, _)) = batch.last() else { return Ok(()) };
        let decode = |&(index, command): &(u64, &[u8])| {
            decode_command::<M>(index, command).map(|it| (index, it))
        };
        let batch = batch.iter().map(decode).collect::<Result<_, _>>()?;
        let position = LogPosition { index, owner: self.owner };
        answers.extend(self.machine.apply(Batch::new(batch, position).with_version(self.version))?);
        Ok(())
    }

    fn checked_version(command: &[u8]) -> Result<u32, BoxError> {
        decode::<M, M::Command>(command).map(|command| M::version_of(&command))
    }

    fn encodings_of(command: &[u8]) -> Vec<Vec<u8>> {
        let Ok(command) = decode::<M, M::Command>(command) else { return Vec::new() };
        let encoded =
            [false, true].map(|is_for_earlier| encode_command::<M>(&command, is_for_earlier));
        encoded.into_iter().flatten().map(|it| it.bytes).collect()
    }

    fn declared_version(&self) -> u32 {
        M::VERSION
    }

    fn enter_version(&mut self, version: u32) {
        self.version = version;
    }

    fn freeze_state(&self) -> Result<FrozenState, BoxError> {
        dropping::allowing(M::DROPPED_FIELDS, || self.machine.snapshot())
    }

    fn restore_from(&mut self, index: u64, from: &mut dyn Read) -> Result<(), BoxError> {
        let position = LogPosition { index, owner: self.owner };
        dropping::allowing(M::DROPPED_FIELDS, || self.machine.restore(from, position))
    }

    fn applied_on_disk(&self) -> Option<u64> {
        self.machine.position().map(|position| position.index)
    }

    fn claim_on_disk(&mut self, owner: u64) -> u64 {
        self.owner = owner;
        self.machine.position().map_or(0, |position| position.owner)
    }

    fn sync_to_disk(&self) -> Result<(), BoxError> {
        self.machine.position().map_or(Ok(()), |_| self.machine.sync())
    }

    fn needs_executor(&self) -> bool {
        M::NEEDS_EXECUTOR
    }

    fn is_too_deep_to_drop(&mut self) -> bool {
        M::Snapshot::is_too_deep(&mut self.machine)
    }

    fn encode_answer(answer: &M::Answer) -> Result<Vec<u8>, BoxError> {
        encode::<M>(answer)
    }

    fn decode_answer(bytes: &[u8]) -> Result<M::Answer, BoxError> {
        decode::<M, M::Answer>(bytes)
    }
}

impl<M> Deref for Hosted<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.machine
    }
}
