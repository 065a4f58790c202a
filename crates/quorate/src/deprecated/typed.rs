//! Commands, answers and snapshots as Rust types, encoded by serde as `MessagePack`.

use std::{io::Read, ops::Deref};

use serde::{Serialize, de::DeserializeOwned};

use crate::{
    AnswerCodec, BoxError, Codec, Error, FrozenState, Member, MessagePack, RequestId, StateMachine,
    machine::{Provided, decode_command, encode_command, unstreamed},
};

/// A state machine with typed commands and answers. Start it as [`Typed`]. The rules of
/// [`TryStateMachine`](crate::TryStateMachine) hold for it too, and sessions need nothing more.
///
/// A snapshot is a clone of the state, which another thread serializes. Keep the parts of a large
/// state behind `Arc`s, so that a clone is quick.
///
/// [`MessagePack`] has the rules for changing the types.
#[cfg_attr(not(quorate_api), doc(hidden))]
#[deprecated = "implement `Machine`, with `type Snapshot = Self`"]
pub trait TypedStateMachine: Clone + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The commands that clients propose.
    type Command: Serialize + DeserializeOwned;
    /// The result of a command, returned to its proposer.
    type Answer: Serialize + DeserializeOwned + Send + 'static;

    /// Applies a command: see [`TryStateMachine::apply`](crate::TryStateMachine::apply).
    fn apply(&mut self, index: u64, command: Self::Command) -> Self::Answer;
}

/// Makes a [`TypedStateMachine`] a [`StateMachine`]: `config.start(Typed(machine))`.
#[derive(Debug, Default)]
#[cfg_attr(not(quorate_api), doc(hidden))]
#[deprecated = "implement `Machine`, which needs no wrapper"]
pub struct Typed<M>(pub M);

impl<M: TypedStateMachine> Typed<M> {
    /// Encodes a command as the log holds it, for a test's clients.
    ///
    /// # Errors
    /// [`Error::Invalid`]: serde cannot encode it.
    pub fn encode(command: &M::Command) -> Result<Vec<u8>, Error> {
        encode_command::<MessagePack, _>(command).map(|encoded| encoded.bytes)
    }
}

impl<M: TypedStateMachine> Member<Typed<M>> {
    /// [`propose`](Self::propose) with a typed command, and as safe to cancel.
    ///
    /// # Errors
    /// Those of `propose`; [`Error::Invalid`] if the encoded command cannot be decoded again.
    #[cfg_attr(not(quorate_api), doc(hidden))]
    #[deprecated = "use `Replica::propose`"]
    pub async fn propose_typed(&self, command: &M::Command) -> Result<M::Answer, Error> {
        self.replicate(None, encode_command::<MessagePack, _>(command)?).await
    }

    /// [`propose_once`](Self::propose_once) with a typed command, and as safe to cancel.
    ///
    /// # Errors
    /// Those of `propose_once`; [`Error::Invalid`] if the encoded command cannot be decoded again.
    #[cfg_attr(not(quorate_api), doc(hidden))]
    #[deprecated = "use `Replica::propose`, and its option `session`"]
    pub async fn propose_typed_once(
        &self,
        request: RequestId,
        command: &M::Command,
    ) -> Result<M::Answer, Error> {
        self.replicate(Some(request), encode_command::<MessagePack, _>(command)?).await
    }
}

#[allow(clippy::panic, reason = "the infallible signatures have no other way to refuse")]
impl<M: TypedStateMachine> StateMachine for Typed<M> {
    type Answer = M::Answer;

    unstreamed!();

    fn try_apply(&mut self, index: u64, command: &[u8]) -> Result<M::Answer, BoxError> {
        let command = decode_command::<MessagePack, _>(index, command)?;
        Ok(self.0.apply(index, command))
    }

    fn check_command(command: &[u8]) -> Result<(), BoxError> {
        <MessagePack as Codec<M::Command>>::decode(command).map(drop)
    }

    fn freeze_state(&self) -> Result<FrozenState, BoxError> {
        <M as Provided<M>>::freeze(&self.0)
    }

    fn restore_from(&mut self, _index: u64, from: &mut dyn Read) -> Result<(), BoxError> {
        <M as Provided<M>>::replace(&mut self.0, from)
    }

    fn is_too_deep_to_drop(&mut self) -> bool {
        <M as Provided<M>>::is_too_deep(&mut self.0)
    }

    fn answer_codec(&self) -> Option<AnswerCodec<M::Answer>> {
        Some(AnswerCodec::new(MessagePack::encode, MessagePack::decode))
    }
}

impl<M> Deref for Typed<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.0
    }
}
