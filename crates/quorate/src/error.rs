//! The library's errors.

use std::{fmt, sync::Arc};

use anyhow::anyhow;
use quorate_host::{AlreadyBootstrapped, DataDirError, OldCopy, StartError};
use quorate_node::ProposeError;

use crate::fatal::{FatalKind, MachineCall, Panic, origin};

/// The advice in errors about a member whose files are lost.
pub(crate) const REPLACE_ADVICE: &str = "call `Member::replace_member` on another member, and \
    start this one again with an empty directory";

/// The way to get the state of `group` from the other members.
pub(crate) fn refill_advice(group: quorate_raft::GroupId) -> &'static str {
    if group.0 == 0 { REPLACE_ADVICE } else { "call `Member::rebuild_group`" }
}

/// The reason why a member did not start, or ended by itself. Its text names the operation, the
/// place and the value concerned, followed by the causes. Its `source` is the error with which the
/// failure began, such as your state machine's or an `io::Error`.
#[derive(Clone, Debug)]
pub struct FatalError(Arc<Failure>);

impl fmt::Display for FatalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#}", self.0.cause)
    }
}

impl std::error::Error for FatalError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        origin(&self.0.cause)
    }
}

#[derive(Debug)]
struct Failure {
    kind: FatalKind,
    cause: anyhow::Error,
}

impl FatalError {
    pub(crate) fn new(error: anyhow::Error) -> Self {
        let kind = FatalKind::of(&error);
        Self(Arc::new(Failure { kind, cause: advice(&error).unwrap_or(error) }))
    }

    /// The kind of the error, to match on.
    pub fn kind(&self) -> FatalKind {
        self.0.kind
    }

    /// The group whose state machine failed or panicked.
    pub fn group(&self) -> Option<u64> {
        self.0.cause.downcast_ref::<MachineCall>().map(|call| call.group.0)
    }

    /// The index at which a state machine failed or panicked: that of the command, of a batch's
    /// first command, or of the snapshot.
    pub fn index(&self) -> Option<u64> {
        self.0.cause.downcast_ref::<MachineCall>().map(|call| call.index)
    }

    /// The message of a [panic](FatalKind::Panic).
    pub fn panic_message(&self) -> Option<&str> {
        self.0.cause.downcast_ref::<Panic>().map(|panic| panic.0.as_str())
    }
}

/// Rewords the host's errors that recommend a server command, which library users do not have.
fn advice(error: &anyhow::Error) -> Option<anyhow::Error> {
    if let Some(OldCopy { cause, .. }) = error.downcast_ref() {
        return Some(anyhow!(
            "{cause}. Put the directory back as it was when the member last ran, or \
             {REPLACE_ADVICE}. If no majority is left for that, start all members: those that \
             stay without a vote log how far their logs go"
        ));
    }
    if let Some(corrupt @ DataDirError::GenerationsCorrupt(_)) = error.downcast_ref() {
        return Some(anyhow!("{corrupt}: {REPLACE_ADVICE}"));
    }
    let start = error.downcast_ref::<StartError>();
    let cause = if error.is::<AlreadyBootstrapped>() {
        "the cluster knows this member with another data directory".to_owned()
    } else if let Some(StartError::StateAndLogDiffer { data_dir, source }) = start {
        format!("the state and the log in {} don't belong together: {source}", data_dir.display())
    } else if let Some(StartError::DataDir(DataDirError::MembersMissing(path))) = start {
        format!("{} is lost, and there is a log", path.display())
    } else if let Some(StartError::DataDir(DataDirError::Incomplete { dir, missing })) = start {
        format!("{} is used, but {missing} in it is missing or empty", dir.display())
    } else {
        return None;
    };
    Some(anyhow!(
        "{cause}. Put the files back as they were when the member last ran, or {REPLACE_ADVICE}"
    ))
}

/// The reason why a command or a read failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The request timed out. A command may still be applied, now or later.
    #[error("request timed out")]
    Timeout,
    /// The request timed out while there was no leader, or while this member's replica of a further
    /// group was not known to be current. It has no effect, now or later.
    #[error("there is no leader")]
    NoLeader,
    /// This member's queue is full, or it has more than 5,000 commands left to apply, as during a
    /// snapshot of a large state or right after a start. Nothing was done; retry shortly.
    #[error("too many requests")]
    Overloaded,
    /// The command is larger than [`COMMAND_BYTES_MAX`](crate::COMMAND_BYTES_MAX). Nothing was
    /// done.
    #[error("the command is too large")]
    TooLarge,
    /// The command's outcome is unknown: its leader lost leadership, a snapshot superseded it, or
    /// this member ended before it had the answer.
    #[error("outcome unknown: {0}")]
    Unknown(&'static str),
    /// This member has ended, or is stopping. Nothing was done.
    #[error("the member has ended, or is stopping")]
    Stopped,
    /// The disk of this member failed. Nothing was done.
    #[error("the disk of this member has failed")]
    Faulted,
    /// The call is invalid, for the given reason. Nothing was done.
    #[error("{0}")]
    Invalid(&'static str),
    /// No member has this number. Nothing was done.
    #[error("{0} is not a member")]
    NotAMember(u64),
    /// A member has this number, with another address or role. Nothing was done.
    #[error("{0} is a member already")]
    AlreadyAMember(u64),
    /// A member runs a release of the library that lacks this call. Nothing was done.
    #[error(
        "a member runs an older release of the library, or has not been seen since: upgrade and start all members, or remove those that are lost"
    )]
    OlderRelease,
    /// The session was closed, has expired, or is of another group. This attempt did nothing, but
    /// an earlier attempt of the same request may have been applied.
    #[error(
        "the session has expired, was closed, or is of another group: later commands need a new one"
    )]
    SessionExpired,
    /// The command was applied, once, and its answer is no longer kept.
    #[error("the command was applied before, and its answer is no longer kept")]
    AnswerLost,
    /// The group was removed, or this member's replica of it was discarded. A command's outcome is
    /// unknown.
    #[error("the group was removed")]
    GroupRemoved,
    /// The group is not on this member, or has moved away. Nothing was done. If it moves back, take
    /// a new handle.
    #[error("the group is not on this member: `Member::group_status` lists its members")]
    NotHere,
    /// The group's state machine has failed on this member, or could not be opened. A command's
    /// outcome is unknown.
    #[error(
        "this member's replica of the group has failed: use another member, or mend the cause that `Member::group_status` gives and open the group again, or call `Member::rebuild_group`"
    )]
    GroupFailed,
    /// A forced cluster has no current replica of the group, or a restore of an earlier release has
    /// not ended. Nothing was done.
    #[error(
        "the cluster has no current replica of the group: call `Member::recover` with a backup, \
         `Member::give_up_group` or `Member::remove_group`"
    )]
    GroupLost,
    /// The session has already applied this request id, or a later one, and the command differs
    /// from that attempt's: an upgraded program may encode it differently, or it holds a time. This
    /// attempt did nothing. Under another id, the command could take effect a second time.
    #[error("this request id was applied before, with a command of other bytes")]
    AlreadyApplied,
    /// The command [needs](crate::Machine::version_of) this version, and the group has a lower one.
    /// Nothing was done.
    #[error(
        "the command needs version {0} of its group: upgrade all members, and call \
         `Member::raise_version`"
    )]
    VersionNotRaised(u32),
    /// The member with this number has a lower [version](crate::Machine::VERSION) than the call
    /// needs, or announces none. Nothing was done.
    #[error(
        "member {0} runs an older version of the state machine, or does not answer: upgrade and \
         start it, or remove it"
    )]
    OlderProgram(u64),
    /// The program of the member with this number cannot decode the command, or would drop one of
    /// its values. This member's log names the field. Nothing was done.
    #[error(
        "the program of member {0} cannot read the whole command: finish the deploy, or leave out \
         the field or variant that this member's logged warning names"
    )]
    UnreadableCommand(u64),
    /// The disk of this member has no room for the command or the snapshot, or the voters that have
    /// room are no majority. Nothing was done. Commands are taken again as soon as there is room.
    #[error(
        "the disk is full, on this member or on too many voters of the group: free space where the metric `quorate_disk_free_bytes` is low, or use a member that has room"
    )]
    DiskFull,
}

impl Error {
    /// Whether the command is certain to have no effect, now or later, and so is safe to retry.
    pub fn has_no_effect(self) -> bool {
        match self {
            Self::NoLeader | Self::Overloaded | Self::Faulted | Self::TooLarge => true,
            Self::Invalid(_) | Self::NotAMember(_) | Self::AlreadyAMember(_) => true,
            Self::OlderRelease | Self::NotHere | Self::GroupLost | Self::DiskFull => true,
            Self::VersionNotRaised(_) | Self::OlderProgram(_) | Self::UnreadableCommand(_) => true,
            Self::Stopped => true,
            Self::AlreadyApplied => false,
            Self::Timeout | Self::Unknown(_) | Self::GroupFailed => false,
            Self::SessionExpired | Self::AnswerLost | Self::GroupRemoved => false,
        }
    }

    /// Whether the cause usually passes by itself, so that the call may succeed at this member
    /// later. A command is safe to repeat if the error [has no effect](Self::has_no_effect), or in
    /// a session. A [`Session`](crate::Session) repeats it by itself.
    pub fn is_transient(self) -> bool {
        matches!(self, Self::Timeout | Self::NoLeader | Self::Overloaded | Self::Unknown(_))
    }

    /// This error of a wait, for a call that has begun a change.
    pub(crate) fn after_change(self) -> Self {
        if self == Self::Stopped { ENDED_MEANWHILE } else { self }
    }

    /// The error of a request to the host that changes nothing.
    pub(crate) fn of_read(error: quorate_host::Error) -> Self {
        if error == quorate_host::Error::Stopped { Self::Stopped } else { error.into() }
    }
}

/// The error of a command or a change that was pending at the end of its member.
pub(crate) const ENDED_MEANWHILE: Error = Error::Unknown("the member has ended meanwhile");

#[doc(hidden)]
impl From<quorate_host::Error> for Error {
    fn from(error: quorate_host::Error) -> Self {
        match error {
            quorate_host::Error::Refused(refused) => match refused {
                ProposeError::NoLeader | ProposeError::NotLeader => Self::NoLeader,
                ProposeError::Overloaded => Self::Overloaded,
                ProposeError::LeaderLost => Self::Unknown("the leader lost its leadership"),
                ProposeError::Superseded => Self::Unknown("a snapshot superseded its log entry"),
                ProposeError::Faulted => Self::Faulted,
                ProposeError::Refused => Self::OlderRelease,
                ProposeError::NoGroup | ProposeError::GroupRemoved => Self::GroupRemoved,
                // `ProposeError` may gain variants.
                ProposeError::Timeout | _ => Self::Timeout,
            },
            quorate_host::Error::MachineFailed => Self::GroupFailed,
            quorate_host::Error::MachineClosed => Self::Unknown("the group has moved away"),
            quorate_host::Error::NoMachine => Self::NotHere,
            // `quorate_host::Error` may gain variants.
            quorate_host::Error::Stopped | _ => ENDED_MEANWHILE,
        }
    }
}
