//! Mistakes that were made, here or elsewhere, each behind a switch of one line: so that the judges of simulated processes can be
//! judged. Without the feature `mutants` no switch can be on.

#[cfg(feature = "mutants")]
mod breaks;

#[cfg(feature = "mutants")]
pub use self::breaks::Breaks;

/// A mistake in what happens between the core and a state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// The Raft side stands still while a batch is written. Ours: one thread did both.
    RaftWaitsForDisk,
    /// The Raft side stands still while a state machine becomes a snapshot. Ours.
    DeafWhileInstalling,
    /// After a crash in an install, the log's end is compared with the new state's by index alone. Ours.
    InstallByIndex,
    /// A snapshot that nobody wants stays on the disk until the next one. Ours.
    UnwantedKept,
    /// A snapshot is what its sender says it is.
    SnapshotUnchecked,
    /// Whoever brings an acknowledgement of a snapshot's chunks reads the next ones. Ours.
    ChunksReadAtOnce,
    /// The Raft side reads old entries itself. Ours.
    RaftReadsLog,
    /// Committed entries of a group go to another one's state machine.
    GroupsMixed,
    /// The log is cut behind a state that is not durable.
    CheckpointUnsynced,
    /// The log is cut behind what is applied when a checkpoint ends, not when it began.
    CheckpointOvertaken,
    /// A state that a snapshot replaces is closed while somebody still reads it.
    ReplacedStateCloses,
    /// A member that comes back from another data directory is talked to as if it were the old one. Ours.
    WipedReadmitted,
    /// A start leaves out the membership entry that is the last applied entry.
    LastMembershipForgotten,
    /// The difference between a base and a snapshot is written into a state that has moved on from that base.
    MovedBasePatched,
}
