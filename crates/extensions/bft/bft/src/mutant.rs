//! Injected bugs, which show that the explorer and the simulator detect such faults.

/// A bug. It has an effect only in a build with the feature `mutants`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mutant {
    /// After a timeout, a member votes for a block that extends any QC.
    NoLock,
    /// A timeout does not report the member's highest QC.
    TimeoutHidesLock,
    /// A member votes for several blocks of one round.
    VoteTwice,
    /// A member keeps voting in a view that it has timed out.
    VoteAfterTimeout,
    /// A block is committed when any child is certified, not only one of the next round.
    CommitAcrossGap,
    /// A quorum is one member smaller.
    SmallQuorum,
    /// A restart forgets the votes.
    ForgetVotes,
    /// The signatures of a QC are not checked.
    UncheckedCertificate,
    /// A batch is executed whenever a block holds it.
    ExecuteTwice,
    /// A member does not complain of a batch that the leader leaves out.
    TolerateCensorship,
    /// The agreed time is the latest clock of a QC, not the median.
    LatestClock,
}

impl Mutant {
    /// Every bug.
    pub const ALL: [Self; 11] = [
        Self::NoLock,
        Self::TimeoutHidesLock,
        Self::VoteTwice,
        Self::VoteAfterTimeout,
        Self::CommitAcrossGap,
        Self::SmallQuorum,
        Self::ForgetVotes,
        Self::UncheckedCertificate,
        Self::ExecuteTwice,
        Self::TolerateCensorship,
        Self::LatestClock,
    ];

    /// Whether this is the chosen bug, in a build that has the bugs.
    pub(crate) fn is(self, chosen: Option<Self>) -> bool {
        quorate_probe::injected!(chosen == Some(self))
    }
}
