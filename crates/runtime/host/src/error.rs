//! Why a request to a group failed.

use quorate_node::{ChangeError, ProposeError};

/// Why a proposal, a read or another request to a group failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The node refused or abandoned the request.
    #[error(transparent)]
    Refused(#[from] ProposeError),
    /// The membership change failed, or its outcome is unknown.
    #[error(transparent)]
    Change(#[from] ChangeError),
    /// A group with this id exists, or is being removed.
    #[error("there is a group with this id")]
    Exists,
    /// A group with this id was removed, and ids are never reused.
    #[error("a group with this id was removed, and no other may have its id")]
    Removed,
    /// The group's state is held open by its creator, its apply loop, or briefly by a job.
    #[error("the state is in use")]
    InUse,
    /// A required durable write failed. Nothing has changed, and the cause is logged.
    #[error("the disk failed, or is full")]
    Disk,
    /// The first group lasts as long as the data directory.
    #[error("the first group can't be removed")]
    First,
    /// The process is stopping. The outcome of a proposal is unknown.
    #[error("the process is stopping")]
    Stopped,
    /// The group's state machine has failed here. The outcome of a proposal is unknown.
    #[error("the group's state machine has failed")]
    MachineFailed,
    /// The group's state machine was closed meanwhile. The outcome of a proposal is unknown.
    #[error("the group's state machine was closed")]
    MachineClosed,
    /// The group's state machine was closed before the request. Nothing was done.
    #[error("the group has no state machine here")]
    NoMachine,
}

impl Error {
    /// The error for later requests, after pending requests got this one.
    pub(crate) fn for_later(self) -> Self {
        if self == Self::Refused(ProposeError::GroupRemoved) {
            return ProposeError::NoGroup.into();
        }
        if self == Self::MachineClosed { Self::NoMachine } else { self }
    }

    /// Whether the proposal certainly has no effect, now or later.
    pub fn has_no_effect(self) -> bool {
        match self {
            Self::Refused(error) => error.has_no_effect(),
            Self::Change(error) => error.has_no_effect(),
            Self::Exists | Self::Removed | Self::InUse | Self::Disk | Self::First => true,
            Self::NoMachine => true,
            Self::Stopped | Self::MachineFailed | Self::MachineClosed => false,
        }
    }
}
