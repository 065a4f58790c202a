//! Decodes a member's commands for a typed state machine.

use std::{io::Read, ops::Deref};

use super::{
    Batch, BoxError, Codec, FrozenState, LogPosition, Machine, SnapshotOf, StateMachine,
    decode_command, encode_command,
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
        encode_command::<M::Codec, _>(command).map(|encoded| encoded.bytes)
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
            decode_command::<M::Codec, M::Command>(index, command).map(|it| (index, it))
        };
        let batch = batch.iter().map(decode).collect::<Result<_, _>>()?;
        let position = LogPosition { index, owner: self.owner };
        answers.extend(self.machine.apply(Batch::new(batch, position).with_version(self.version))?);
        Ok(())
    }

    fn checked_version(command: &[u8]) -> Result<u32, BoxError> {
        M::Codec::decode(command).map(|command| M::version_of(&command))
    }

    fn declared_version(&self) -> u32 {
        M::VERSION
    }

    fn enter_version(&mut self, version: u32) {
        self.version = version;
    }

    fn freeze_state(&self) -> Result<FrozenState, BoxError> {
        self.machine.snapshot()
    }

    fn restore_from(&mut self, index: u64, from: &mut dyn Read) -> Result<(), BoxError> {
        self.machine.restore(from, LogPosition { index, owner: self.owner })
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
        M::Codec::encode(answer)
    }

    fn decode_answer(bytes: &[u8]) -> Result<M::Answer, BoxError> {
        M::Codec::decode(bytes)
    }
}

impl<M> Deref for Hosted<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.machine
    }
}
