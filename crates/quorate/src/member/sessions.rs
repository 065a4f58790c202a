//! Commands that take effect once, however often they are retried.

use std::{fmt, str::FromStr};

use super::Member;
use crate::{Error, StateMachine, command::Command, machine::Encoded, replicated::SharedState};

/// Names one command of a session. It is valid at every member of its group, and a remote client
/// can hold it as text: it implements `Display` and `FromStr`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RequestId {
    pub(crate) session: u64,
    /// Starts at 1.
    pub(crate) sequence: u64,
}

impl RequestId {
    /// The id for the session's next command. Use it once this one is answered or abandoned: a
    /// session has one command in flight, and a later one fences off all earlier ones.
    #[must_use]
    pub fn next(self) -> Self {
        Self { sequence: self.sequence.saturating_add(1), ..self }
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}", self.session, self.sequence)
    }
}

impl FromStr for RequestId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let parse = |(session, sequence): (&str, &str)| {
            let sequence = sequence.parse().ok().filter(|sequence| *sequence > 0)?;
            Some(Self { session: u64::from_str_radix(session, 16).ok()?, sequence })
        };
        text.split_once('-').and_then(parse).ok_or(Error::Invalid("the text is not a request id"))
    }
}

#[cfg(feature = "serde")]
impl serde::Serialize for RequestId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

#[cfg(feature = "serde")]
impl<'de> serde::Deserialize<'de> for RequestId {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

impl<M: StateMachine> Member<M> {
    /// Opens a session, and returns the id for its [first command](crate::Proposal::session). It is
    /// for a client in another process; your own tasks take a [`Session`](crate::Session).
    ///
    /// It expires after [`Config::session_timeout`](crate::Config::session_timeout) without a
    /// command. A group keeps 16,384 sessions; one more closes the least recently used.
    ///
    /// # Errors
    /// Those of [`propose`](crate::Replica::propose), after which it is safe to open another.
    ///
    /// # Cancel safety
    /// Dropping the future may leave an unused session, which expires.
    pub async fn open_session(&self) -> Result<RequestId, Error> {
        if self.process().host.identity.me.is_witness() {
            return Err(Error::Invalid("a witness takes no commands: ask another member"));
        }
        let timeout = self.process().config.session_timeout;
        let ticks = timeout.as_secs().saturating_add((timeout.subsec_nanos() > 0).into());
        let open = Command::OpenSession { id: self.process().draw()?, ticks };
        self.until_unfenced().await?;
        Ok(RequestId { session: self.0.state.group.control(&open).await?, sequence: 1 })
    }

    /// Proposes a command in the session of `request`.
    pub(crate) async fn submit_once(
        &self,
        request: RequestId,
        command: Encoded,
    ) -> Result<M::Answer, Error> {
        let SharedState { group, pending_once, .. } = &*self.0.state;
        let version = Self::check(&command.bytes, command.version)?;
        if version > self.version() {
            Box::pin(self.require_version(version, Some(request))).await?;
        }
        self.until_proposable().await?;
        self.process().admit_command(group, command.bytes.len())?;
        self.propose_vetted(pending_once, Some(request), command).await?
    }

    /// Closes the session of `request`, if it is open.
    ///
    /// # Errors
    /// Those of [`propose`](crate::Replica::propose).
    ///
    /// # Cancel safety
    /// If the future is dropped, the session may still be closed. The call can be repeated.
    pub async fn close_session(&self, request: RequestId) -> Result<(), Error> {
        self.until_unfenced().await?;
        self.0.state.group.control(&Command::CloseSession(request.session)).await.map(drop)
    }

    /// Closes the session of `request` without waiting. If that fails, the session expires.
    pub(crate) fn abandon_session(&self, request: RequestId) {
        self.0.state.group.control_unawaited(&Command::CloseSession(request.session));
    }
}
