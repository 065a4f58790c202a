//! Commands, answers and snapshots as Rust types, encoded by serde as `MessagePack`.

use std::{io::Read, ops::Deref};

use serde::{Serialize, de::DeserializeOwned};

use super::{
    AnswerCodec, BoxError, Codec, FrozenState, MessagePack, StateMachine, UNENCODABLE,
    message_pack, streaming::unstreamed,
};
use crate::{Error, Member, RequestId};

/// The command version of the first release that decodes a nil inside of `Some`.
const EXTENSION_VERSION: u8 = 3;

/// A state machine with typed commands and answers. Start it as [`Typed`]. The rules of
/// [`TryStateMachine`](crate::TryStateMachine) hold for it too, and sessions need nothing more.
///
/// A snapshot is a clone of the state, which another thread serializes. Keep the parts of a large
/// state behind `Arc`s, so that a clone is quick.
///
/// Structs are encoded by the order of their fields, and variants by name. So a later version may
/// add variants, and add fields at the end with `#[serde(default)]`. A member that cannot decode a
/// command ends with an error, and never skips it: upgrade all members before you propose one.
///
/// Values come back as serde described them, `Some(None)` and `skip_serializing_if` included. Serde
/// does not describe fields with `#[serde(skip)]`, nor the variant of an untagged enum.
///
/// ```
/// use quorate::{Config, Typed, TypedStateMachine};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Clone, Default, Serialize, Deserialize)]
/// struct Jobs(std::collections::VecDeque<String>);
///
/// #[derive(Serialize, Deserialize)]
/// enum Command {
///     Push(String),
///     Pop,
/// }
///
/// impl TypedStateMachine for Jobs {
///     type Command = Command;
///     type Answer = Option<String>;
///
///     fn apply(&mut self, _index: u64, command: Command) -> Option<String> {
///         match command {
///             Command::Push(job) => {
///                 self.0.push_back(job);
///                 None
///             }
///             Command::Pop => self.0.pop_front(),
///         }
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let directory = tempfile::tempdir()?;
/// # let config = Config::founder(directory.path(), 1, [(1, "127.0.0.1:0")]);
/// # config.bootstrap()?;
/// let member = config.start(Typed(Jobs::default()))?;
/// member.propose_typed(&Command::Push("backup".into())).await?;
/// assert_eq!(member.propose_typed(&Command::Pop).await?.as_deref(), Some("backup"));
/// # Ok(())
/// # }
/// ```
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
pub struct Typed<M>(pub M);

impl<M: TypedStateMachine> Typed<M> {
    /// Encodes a command as the log holds it, for a test's clients.
    ///
    /// # Errors
    /// [`Error::Invalid`]: serde cannot encode it.
    pub fn encode(command: &M::Command) -> Result<Vec<u8>, Error> {
        MessagePack::encode(command).map_err(|_| UNENCODABLE)
    }
}

impl<M: TypedStateMachine> Member<Typed<M>> {
    /// [`propose`](Self::propose) with a typed command, and as safe to cancel.
    ///
    /// # Errors
    /// Those of `propose`; [`Error::Invalid`] if the encoded command cannot be decoded again.
    pub async fn propose_typed(&self, command: &M::Command) -> Result<M::Answer, Error> {
        self.propose(self.encode_typed(command).await?).await
    }

    /// [`propose_once`](Self::propose_once) with a typed command, and as safe to cancel.
    ///
    /// # Errors
    /// Those of `propose_once`; [`Error::Invalid`] if the encoded command cannot be decoded again.
    pub async fn propose_typed_once(
        &self,
        request: RequestId,
        command: &M::Command,
    ) -> Result<M::Answer, Error> {
        self.propose_once(request, self.encode_typed(command).await?).await
    }

    /// Refuses a command that would end the members of an earlier release.
    async fn encode_typed(&self, command: &M::Command) -> Result<Vec<u8>, Error> {
        let encoded = message_pack::to_vec(command).map_err(|_| UNENCODABLE)?;
        if encoded.has_extension {
            let (process, began) = (self.process(), self.process().host.clock.now());
            while process.host.command_version() < EXTENSION_VERSION {
                process.wait_for_founders(EXTENSION_VERSION, began).await?;
            }
        }
        Ok(encoded.bytes)
    }
}

#[allow(clippy::panic, reason = "the infallible signatures have no other way to refuse")]
impl<M: TypedStateMachine> StateMachine for Typed<M> {
    type Answer = M::Answer;

    unstreamed!();

    fn try_apply(&mut self, index: u64, command: &[u8]) -> Result<M::Answer, BoxError> {
        let command = super::decode_command::<MessagePack, _>(index, command)?;
        Ok(self.0.apply(index, command))
    }

    fn check_command(command: &[u8]) -> Result<(), BoxError> {
        <MessagePack as Codec<M::Command>>::decode(command).map(drop)
    }

    fn freeze_state(&self) -> Result<FrozenState, BoxError> {
        let state = self.0.clone();
        Ok(FrozenState::new(move |to| message_pack::write(to, &state)))
    }

    fn restore_from(&mut self, _index: u64, from: &mut dyn Read) -> Result<(), BoxError> {
        self.0 = message_pack::from_read(from)?;
        Ok(())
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
