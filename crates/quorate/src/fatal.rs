//! The kinds of fatal errors, and the typed causes from which a kind is derived.

use std::{
    fmt, io,
    panic::{AssertUnwindSafe, catch_unwind},
};

use anyhow::{Context, anyhow};
use quorate_host::{AlreadyBootstrapped, DataDirError, OldCopy, StartError, is_damage};
use quorate_node::LogError;
use quorate_raft::GroupId;

use crate::BoxError;

/// The kind of a [`FatalError`](crate::FatalError).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum FatalKind {
    /// A setting is invalid, or does not fit the data directory.
    Config,
    /// The address for peers cannot be bound.
    Listen,
    /// Another process has the data directory open.
    InUse,
    /// The cluster did not admit this member, or could not be reached to ask.
    NotAdmitted,
    /// The member was removed from its cluster, or replaced.
    Removed,
    /// Stored bytes fail their checksums.
    Damaged,
    /// The data directory, the log and the state do not belong together, or one of them is lost.
    Mismatch,
    /// The disk or the [`LogStorage`](crate::LogStorage) failed, or is full.
    Storage,
    /// The state machine returned an error.
    StateMachine,
    /// The state machine, or other code on a thread of the member, panicked.
    Panic,
    /// None of the other kinds. A later release may give such an error a kind of its own.
    Other,
    /// The group, or the backup, has a later version than this program's
    /// [state machine](crate::Machine::VERSION).
    OlderProgram,
}

impl FatalKind {
    /// An error of this kind.
    pub(crate) fn error(self, text: impl fmt::Display) -> anyhow::Error {
        Classified { kind: self, text: text.to_string(), cause: None }.into()
    }

    /// Gives `error` this kind, unless one of its causes has a kind.
    pub(crate) fn or(self, error: anyhow::Error) -> anyhow::Error {
        if Self::stated(&error).is_some() {
            return error;
        }
        Classified { kind: self, text: format!("{error:#}"), cause: Some(error) }.into()
    }

    pub(crate) fn of(error: &anyhow::Error) -> Self {
        let is_io = error.chain().any(|cause| {
            cause.is::<io::Error>() || cause.is::<LogError>() || cause.is::<quorate_engine::Error>()
        });
        Self::stated(error).unwrap_or(if is_io { Self::Storage } else { Self::Other })
    }

    fn stated(error: &anyhow::Error) -> Option<Self> {
        let start = error.downcast_ref::<StartError>();
        let directory =
            if let Some(StartError::DataDir(it)) = start { Some(it) } else { error.downcast_ref() };
        Some(match (start, directory) {
            _ if error.is::<Panic>() => Self::Panic,
            _ if error.is::<MachineCall>() => Self::StateMachine,
            _ if error.is::<AlreadyBootstrapped>() || error.is::<OldCopy>() => Self::Mismatch,
            _ if is_damage(error) => Self::Damaged,
            (_, Some(DataDirError::InUse(_))) => Self::InUse,
            (_, Some(DataDirError::NotEmpty(_) | DataDirError::EtcdDirectory(_))) => Self::Config,
            (_, Some(DataDirError::ExternalLog(_))) => Self::Config,
            (_, Some(DataDirError::IdentityCorrupt { .. })) => Self::Damaged,
            (_, Some(DataDirError::MembersCorrupt { .. })) => Self::Damaged,
            (_, Some(DataDirError::GenerationsCorrupt(_))) => Self::Damaged,
            (_, Some(DataDirError::Incomplete { .. })) => Self::Mismatch,
            (_, Some(DataDirError::IdentityMissing { .. })) => Self::Mismatch,
            (_, Some(DataDirError::MembersMissing(_))) => Self::Mismatch,
            (Some(StartError::LogMissing { .. }), _) => Self::Mismatch,
            (Some(StartError::StateAndLogDiffer { .. }), _) => Self::Mismatch,
            _ => error.downcast_ref::<Classified>()?.kind,
        })
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{text}")]
struct Classified {
    kind: FatalKind,
    text: String,
    /// The error that `text` was made from.
    cause: Option<anyhow::Error>,
}

/// The error with which `error` began, if that is another one. A program's has its own type.
pub(crate) fn origin(error: &anyhow::Error) -> Option<&(dyn std::error::Error + 'static)> {
    if let Some(Classified { cause: Some(cause), .. }) = error.downcast_ref() {
        return origin(cause).or_else(|| Some(cause.root_cause()));
    }
    if let Some(boxed) = error.downcast_ref::<BoxError>() {
        return Some(&**boxed);
    }
    error.chain().find(|it| it.is::<io::Error>()).or_else(|| error.chain().skip(1).last())
}

/// The end of a restore that a stop has interrupted. It is no failure of the member.
#[derive(Debug, thiserror::Error)]
#[error("the member is stopping")]
pub(crate) struct Cancelled;

/// A caught panic, with its message.
#[derive(Debug, thiserror::Error)]
#[error("it panicked: {0}")]
pub(crate) struct Panic(pub(crate) String);

/// Runs `work`, and turns its panic into an error.
pub(crate) fn catch<T>(work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|payload| {
        let text = payload.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| payload.downcast_ref::<&str>().copied());
        Err(Panic(text.unwrap_or("no message").to_owned()).into())
    })
}

/// A call of a program's state machine, and the context of its failure.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the state machine cannot {action} index {index} in group {}", group.0)]
pub(crate) struct MachineCall {
    pub(crate) action: &'static str,
    pub(crate) group: GroupId,
    pub(crate) index: u64,
}

impl MachineCall {
    pub(crate) fn snapshot(group: GroupId, index: u64) -> Self {
        Self { action: "make a snapshot of", group, index }
    }

    /// Makes the call. A panic counts as its error.
    pub(crate) fn run<T>(self, call: impl FnOnce() -> Result<T, BoxError>) -> anyhow::Result<T> {
        catch(|| call().map_err(|error| anyhow!(error))).context(self)
    }
}
