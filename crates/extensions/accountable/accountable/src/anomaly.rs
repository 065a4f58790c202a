//! The anomalies that are counted for each peer. No count lowers trust: none of them proves
//! anything.

/// A refused message, or odd voting or timing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerAnomaly {
    /// The key is not certified for the member that the statement names.
    Forged,
    /// The statement's term and sequence are not above the sender's last ones.
    Replayed,
    /// The signature does not match.
    Altered,
    /// The message does not decode.
    Truncated,
    /// The message is over a limit.
    Oversized,
    /// The statement names another cluster.
    WrongCluster,
    /// The key was revoked or replaced.
    RevokedKey,
    /// A vote or a request for votes came without a signature.
    UnsignedVote,
    /// The sender's queue was full.
    Flooded,
    /// A signed batch differs from this member's log.
    Diverged,
    /// A leader's batch came without a majority's votes.
    Unelected,
    /// A candidate's log ends before the attested entry.
    StaleCandidacy,
    /// A candidate asked for votes while a leader was known.
    EarlyCandidacy,
    /// The leader left committed entries unsigned.
    LateBatch,
    /// A voter left attested entries unacknowledged.
    LateAck,
    /// This member's signing guard refused a vote.
    Withheld,
    /// A Raft message contradicts itself, this member's log or its leader.
    Contradictory,
    /// It raised the term faster than elections can.
    TermJump,
    /// It sent more uncommitted entries than a leader may have.
    Uncommitted,
    /// An entry or a proposal is no command that it may send.
    BadCommand,
    /// This member applied a committed command without effect.
    IgnoredCommand,
    /// It went on writing far beyond the quota.
    OverQuota,
    /// Its snapshot is too large or could not be used.
    BadSnapshot,
    /// The peer alone claims that this member must stop, or it answered for another member.
    Hearsay,
    /// It claims a build without this mode.
    OldBuild,
}

impl PeerAnomaly {
    /// Its label in reports and metrics.
    pub fn name(self) -> &'static str {
        self.words().0
    }

    /// The anomaly's meaning, and its harmless causes.
    pub fn explanation(self) -> &'static str {
        self.words().1
    }

    fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Forged => {
                ("forged", "Refused: the root did not certify the key for this member.")
            }
            Self::Replayed => (
                "replayed",
                "Refused: its term and sequence were seen before. A reconnection can reorder messages.",
            ),
            Self::Altered => ("altered", "Refused: the signature does not match the statement."),
            Self::Truncated => ("truncated", "Refused: the message is incomplete or malformed."),
            Self::Oversized => ("oversized", "Refused: the message is over a limit."),
            Self::WrongCluster => {
                ("wrong-cluster", "Refused: the statement is of another cluster.")
            }
            Self::RevokedKey => (
                "revoked-key",
                "Refused: the key was revoked or replaced. Give the member a new key.",
            ),
            Self::UnsignedVote => (
                "unsigned-vote",
                "Refused: a vote had no signature. The member may run without --consensus accountable.",
            ),
            Self::Flooded => (
                "flooded",
                "Dropped: messages came faster than they were checked or applied. A slow disk here can cause it.",
            ),
            Self::Diverged => (
                "diverged",
                "Its signed batch differs from this member's log. Run `quorate ctl audit`.",
            ),
            Self::Unelected => (
                "unelected",
                "Not acknowledged: it leads without a majority's signed votes. They may come a second later.",
            ),
            Self::StaleCandidacy => (
                "stale-candidacy",
                "It asked for votes with a log that lacks attested entries. A lagging member may do so.",
            ),
            Self::EarlyCandidacy => (
                "early-candidacy",
                "It asked for votes while this member knew a leader. That is usual when a leader fails.",
            ),
            Self::LateBatch => (
                "late-batch",
                "As leader it left committed entries unsigned for seconds. It may be overloaded.",
            ),
            Self::LateAck => (
                "late-ack",
                "It left attested entries unacknowledged for seconds. It may be down or catching up.",
            ),
            Self::Contradictory => (
                "contradictory",
                "Refused: a Raft message contradicts itself, this member's log, or the leader of its term.",
            ),
            Self::TermJump => (
                "term-jump",
                "Slowed: it raised the term faster than elections can. A member that is far behind sees that too.",
            ),
            Self::Uncommitted => {
                ("uncommitted", "Refused: more uncommitted entries than a leader may have.")
            }
            Self::BadCommand => (
                "bad-command",
                "Refused: an entry or proposal is malformed, over a limit, too new, or not permitted for its sender.",
            ),
            Self::IgnoredCommand => (
                "ignored-command",
                "A committed command was over a limit or is not served in this mode, and had no effect.",
            ),
            Self::OverQuota => (
                "over-quota",
                "Refused: it kept writing far beyond this member's quota. Members need the same quota.",
            ),
            Self::BadSnapshot => (
                "bad-snapshot",
                "Refused: its snapshot is malformed or too large, or could not be written here.",
            ),
            Self::Hearsay => (
                "hearsay",
                "Ignored: it answered for another member, or says without a majority that this member was removed or lost its directory.",
            ),
            Self::OldBuild => {
                ("old-build", "Refused: it claims a build that does not know this mode.")
            }
            Self::Withheld => (
                "withheld",
                "This member did not sign a vote that was out of date or contradicted its earlier statements.",
            ),
        }
    }
}
