//! Commands, answers and snapshots as Rust types, encoded by serde as `MessagePack`.

use std::{io::Read, ops::Deref};

use serde::{Serialize, de::DeserializeOwned};

use super::{AnswerCodec, BoxError, FrozenState, StateMachine, streaming::unstreamed};
use crate::{Error, Member, RequestId};

/// A state machine with typed commands and answers. Start it as [`Typed`]. The rules of
/// [`TryStateMachine`](crate::TryStateMachine) hold for it too, and sessions need nothing more.
///
/// A snapshot is a clone of the state, which another thread serializes. Keep the parts of a large
/// state behind `Arc`s, so that a clone is quick.
///
/// Structs are encoded by the order of their fields, and variants by name. So a later version may
/// add variants, and add fields at the end with `#[serde(default)]`. A member that cannot decode a
/// command ends with an error, and never skips it: upgrade all members before you propose one.
/// Do not use `skip_serializing_if`: later fields would be read in the place of a skipped one.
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
        rmp_serde::to_vec(command).map_err(|_| Error::Invalid("the command cannot be serialized"))
    }
}

impl<M: TypedStateMachine> Member<Typed<M>> {
    /// [`propose`](Self::propose) with a typed command.
    ///
    /// # Errors
    /// Those of `propose`; [`Error::Invalid`] if the encoded command cannot be decoded again.
    pub async fn propose_typed(&self, command: &M::Command) -> Result<M::Answer, Error> {
        self.propose(Typed::<M>::encode(command)?).await
    }

    /// [`propose_once`](Self::propose_once) with a typed command.
    ///
    /// # Errors
    /// Those of `propose_once`; [`Error::Invalid`] if the encoded command cannot be decoded again.
    pub async fn propose_typed_once(
        &self,
        request: RequestId,
        command: &M::Command,
    ) -> Result<M::Answer, Error> {
        self.propose_once(request, Typed::<M>::encode(command)?).await
    }
}

/// Decodes a value that must be all of `from`.
fn decode<T: DeserializeOwned>(mut from: impl Read) -> Result<T, BoxError> {
    let value = rmp_serde::from_read(&mut from)?;
    if from.read(&mut [0])? > 0 {
        return Err("more bytes follow the value".into());
    }
    Ok(value)
}

#[allow(clippy::panic, reason = "the infallible signatures have no other way to refuse")]
impl<M: TypedStateMachine> StateMachine for Typed<M> {
    type Answer = M::Answer;

    unstreamed!();

    fn try_apply(&mut self, index: u64, command: &[u8]) -> Result<M::Answer, BoxError> {
        let command = decode(command).map_err(|error| {
            format!("it cannot be decoded, and may need a later version of this program: {error}")
        })?;
        Ok(self.0.apply(index, command))
    }

    fn check_command(command: &[u8]) -> Result<(), BoxError> {
        decode::<M::Command>(command).map(drop)
    }

    fn freeze_state(&self) -> Result<FrozenState, BoxError> {
        let state = self.0.clone();
        Ok(FrozenState::new(move |to| Ok(rmp_serde::encode::write(to, &state)?)))
    }

    fn restore_from(&mut self, _index: u64, from: &mut dyn Read) -> Result<(), BoxError> {
        self.0 = decode(from)?;
        Ok(())
    }

    fn answer_codec(&self) -> Option<AnswerCodec<M::Answer>> {
        Some(AnswerCodec::new(|answer| Ok(rmp_serde::to_vec(answer)?), |bytes| decode(bytes)))
    }
}

impl<M> Deref for Typed<M> {
    type Target = M;

    fn deref(&self) -> &M {
        &self.0
    }
}
