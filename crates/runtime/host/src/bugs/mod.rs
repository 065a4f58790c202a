//! Injected bugs, which prove that the simulator's checkers detect them.
//!
//! Each is a mistake that was made in this project (marked "Ours") or elsewhere, behind a one-line
//! switch. Without the feature `mutants`, no switch can be on.

#[cfg(feature = "mutants")]
mod breaks;

#[cfg(feature = "mutants")]
pub use self::breaks::Breaks;

/// An injected bug between the Raft core and a state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// The Raft loop stalls while a batch is written. Ours.
    RaftWaitsForDisk,
    /// The Raft loop stalls while a state machine installs a snapshot. Ours.
    DeafWhileInstalling,
    /// After a crash during an install, the log's end is compared with the new state by index
    /// alone. Ours.
    InstallByIndex,
    /// An unwanted snapshot stays on disk until the next one arrives. Ours.
    UnwantedKept,
    /// A snapshot's head is not checked against what its sender announced.
    SnapshotUnchecked,
    /// The thread that delivers a chunk's acknowledgement reads the next chunks. Ours.
    ChunksReadAtOnce,
    /// The Raft loop reads old entries from disk itself. Ours.
    RaftReadsLog,
    /// Committed entries go to another group's state machine.
    GroupsMixed,
    /// The log is compacted up to a state that is not durable.
    CheckpointUnsynced,
    /// The log is compacted up to the index applied when a checkpoint ends, not when it began.
    CheckpointOvertaken,
    /// A state that a snapshot replaced is closed while it has readers.
    ReplacedStateCloses,
    /// A member whose data directory was replaced is admitted. Ours.
    WipedReadmitted,
    /// Recovery skips a membership entry that is the last applied entry.
    LastMembershipForgotten,
    /// A snapshot is patched into a state that has changed since the snapshot's base was taken.
    MovedBasePatched,
    /// A batch counts as durable when the overlapping sync of a later one begins.
    DurableAtNextSync,
    /// The start of a process that receives no message is stored as its member's. Ours.
    UnreachedStartStored,
    /// A member that serves with a majority gives up its vote on one peer's word. Ours.
    OnePeerOutweighsMajority,
    /// An old copy ends although nobody can replace it. Ours.
    GivesWayAtOnce,
    /// An old copy stays without a vote although all voters show their logs. Ours.
    NeverReturns,
    /// An old copy returns while a voter is absent.
    ReturnsWithoutAllVoters,
    /// An old copy that returns votes for any log that is as new as its own.
    ReturnsWithoutFloors,
    /// An old copy forgets at each start that it has written since it was put back. Ours.
    EarlierStartsIgnored,
    /// Two members do not compare what they know of a third. Ours.
    ThirdMembersIgnored,
    /// A member learns nothing of the members that it has never met. Ours.
    UnmetMembersIgnored,
}
