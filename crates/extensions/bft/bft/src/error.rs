//! Errors for the host, and the reasons for which a peer's message is refused.

/// The reason why the engine did not start, or rejected an event.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A setting is out of range.
    #[error("invalid settings: {0}")]
    Config(&'static str),
    /// A list of members cannot be an epoch's.
    #[error("invalid members: {0}")]
    Members(&'static str),
    /// An anchor does not lead from the genesis to a certified checkpoint.
    #[error("the snapshot's certificate is refused: {}", .0.name())]
    Anchor(Refusal),
    /// A stored record cannot be used.
    #[error("record {index} of the log is refused: {}", .reason.name())]
    Record {
        /// Its place among the records given, from 0.
        index: usize,
        /// The reason for the refusal.
        reason: Refusal,
    },
    /// A request is longer than [`crate::REQUEST_BYTES_MAX`].
    #[error("a request of {bytes} bytes is longer than 4 MiB")]
    RequestTooLarge {
        /// Its length.
        bytes: usize,
    },
    /// The requests would exceed [`crate::QUEUE_BYTES_MAX`].
    #[error("too many requests wait to be committed")]
    QueueFull,
    /// Only a member of the current epoch submits and approves.
    #[error("this is not a member of the current epoch")]
    NotMember,
    /// This member's state is not the one that a quorum certified. The host must stop.
    #[error("the state at height {height} differs from the one that a quorum certified")]
    Diverged {
        /// The checkpoint's height.
        height: u64,
    },
}

/// The reason why a message was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Refusal {
    /// It ends too early.
    Truncated,
    /// It, or a part of it, exceeds a limit.
    Oversized,
    /// It has an unknown version or kind, bytes behind its end, or parts that contradict.
    Malformed,
    /// It names another cluster.
    WrongCluster,
    /// It is of another epoch. Honest members send a few of these around a change of members.
    WrongEpoch,
    /// Its sender or signer is not a member.
    Stranger,
    /// A signature does not verify: the message was forged or altered.
    BadSignature,
    /// A certificate lacks a quorum of distinct signers.
    NoQuorum,
    /// It is of a past round or view, or already executed. A slow network causes these too.
    Replayed,
    /// The leader signed another block for the same round.
    Equivocation,
    /// The proposal breaks the lock rule.
    Unjustified,
    /// The peer asked or sent more than its share.
    Flood,
    /// The signer's key is revoked.
    Revoked,
}

impl Refusal {
    /// The reason as a metric's label.
    pub fn name(self) -> &'static str {
        match self {
            Self::Truncated => "truncated",
            Self::Oversized => "oversized",
            Self::Malformed => "malformed",
            Self::WrongCluster => "wrong_cluster",
            Self::WrongEpoch => "wrong_epoch",
            Self::Stranger => "stranger",
            Self::BadSignature => "bad_signature",
            Self::NoQuorum => "no_quorum",
            Self::Replayed => "replayed",
            Self::Equivocation => "equivocation",
            Self::Unjustified => "unjustified",
            Self::Flood => "flood",
            Self::Revoked => "revoked",
        }
    }

    /// Refuses for this reason unless `condition` holds.
    pub(crate) fn unless(self, condition: bool) -> Result<(), Self> {
        if condition { Ok(()) } else { Err(self) }
    }
}
