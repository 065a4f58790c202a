//! The failures of a request, by what a caller can do about them.

use std::{fmt::Display, time::Duration};

use quorate_dial::grpc::{CallError, Code};
use quorate_tikv_proto::{errorpb, kvrpcpb::KeyError};

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// The reason why a request fails.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The region has changed, has no leader, or is on a busy store. The request can be sent again.
    #[error("{0}")]
    Region(String),
    /// A server cannot be reached, or cannot serve now. A write may have been applied.
    #[error("{0}")]
    Unavailable(String),
    /// Another transaction is in the way, and nothing was written. A new transaction may succeed.
    #[error("another transaction has locked or written a key")]
    Conflict,
    /// The server does not implement the method.
    #[error("{0}")]
    Unimplemented(String),
    /// A server has refused the request permanently, or its response cannot be used.
    #[error("{0}")]
    Refused(String),
    /// The request kept failing with transient errors.
    #[error("gave up after {waited:?}: {cause}")]
    GaveUp {
        /// The time for which it was retried.
        waited: Duration,
        /// The last failure.
        cause: String,
    },
}

impl Error {
    /// Whether another attempt may succeed.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Region(_) | Self::Unavailable(_) | Self::Conflict)
    }

    /// The error of a transactional response for which the caller has no remedy.
    pub fn refusal(error: &KeyError) -> Self {
        match (error.abort.as_str(), error.retryable.as_str()) {
            ("", "") => Self::Refused(format!("a store refuses: {error:?}")),
            (abort, retryable) => Self::Refused(format!("a store refuses: {abort}{retryable}")),
        }
    }

    /// Classifies a failed call. `place` names the method or the store.
    pub(crate) fn of_call(place: impl Display, error: &CallError) -> Self {
        let text = format!("{place}: {error}");
        match error {
            CallError::Status { code: Code::Unimplemented, .. } => Self::Unimplemented(text),
            CallError::Status {
                code:
                    Code::InvalidArgument
                    | Code::FailedPrecondition
                    | Code::OutOfRange
                    | Code::PermissionDenied
                    | Code::Unauthenticated,
                ..
            }
            | CallError::TooLarge(_)
            | CallError::Invalid(_) => Self::Refused(text),
            CallError::Status { .. } | CallError::Broken(_) | CallError::Incomplete(_) => {
                Self::Unavailable(text)
            }
        }
    }

    /// Classifies a store's region error, whose message may be empty.
    pub(crate) fn of_region(place: impl Display, error: &errorpb::Error) -> Self {
        if error.disk_full.is_some() {
            Self::Refused(format!("{place}: its disk is full: delete data, or give it more space"))
        } else if error.raft_entry_too_large.is_some_and(|it| it.entry_size > 0) {
            Self::Refused(format!("{place}: the request is too large for its log"))
        } else if error.raft_entry_too_large.is_some() {
            Self::Refused(format!("a store refuses: {}", error.message))
        } else if error.server_is_busy.is_some() {
            Self::Region(format!("{place}: it is busy"))
        } else if error.message.is_empty() {
            Self::Region(format!("{place}: the region has changed"))
        } else {
            Self::Region(format!("{place}: {}", error.message))
        }
    }
}

/// Fails if the `error` field of a raw response is set.
pub fn check_raw_error(error: &str) -> Result<()> {
    if error.is_empty() { Ok(()) } else { Err(Error::Refused(format!("a store refuses: {error}"))) }
}

/// Fails if a transactional response has an error.
pub(crate) fn check_key_error(error: Option<&KeyError>) -> Result<()> {
    match error {
        None => Ok(()),
        Some(error) if error.locked.is_some() || error.conflict.is_some() => Err(Error::Conflict),
        Some(error) => Err(Error::refusal(error)),
    }
}
