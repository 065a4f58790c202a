//! The catalogue of known Raft bugs, which are injected one at a time to test that the simulator's
//! checkers detect them.
//!
//! [`injected`](crate::injected) holds the wrong behaviour of each. `Config::mutant` selects one,
//! and exists only with the feature `mutants`. The ids are those of `quorate-sim mutants`, and
//! never change their meaning.

/// Declares [`Mutant`]: each bug's name, id, description, and the project that had it or the rule
/// that it breaks.
macro_rules! mutants {
    ($($(#[$only:meta])? $name:ident = $id:literal: $title:literal, $source:literal;)*) => {
        /// A historical bug that can be switched on in a core.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutant {
            $(
                #[doc = concat!($title, ". Source: ", $source, ".")]
                $(#[$only])?
                $name = $id,
            )*
        }

        impl Mutant {
            /// All mutants, in order of ids.
            pub const ALL: &[Self] = &[$($(#[$only])? Self::$name),*];

            /// A description of the bug, without a full stop.
            pub const fn title(self) -> &'static str {
                match self {
                    $($(#[$only])? Self::$name => $title,)*
                }
            }

            /// The project that had the bug, or the rule of the paper that it breaks.
            pub const fn source(self) -> &'static str {
                match self {
                    $($(#[$only])? Self::$name => $source,)*
                }
            }
        }
    };
}

mutants! {
    StepDownClearsVote = 1: "stepping down in the same term clears the vote", "microsoft/CCF#8094";
    RequestVoteBeforeDurable = 2: "RequestVote leaves before term and vote are durable", "wenweihu86/raft-java#57";
    GrantBeforeDurable = 3: "a granted vote leaves before it is durable", "hashicorp/raft#661";
    GrantNotWritten = 4: "a granted vote is never written", "Raft paper, figure 2";
    VoteForLogBehind = 5: "a vote for a candidate whose log is behind", "Raft paper 5.4.1";
    LogComparedByIndex = 6: "up-to-date compares indices and not terms", "Raft paper 5.4.1";
    TwoVotesInTerm = 7: "two votes in one term", "Raft paper 5.2";
    EarlierTermCounted = 8: "entries of earlier terms are committed by counting", "logcabin#44; Raft paper 5.4.2";
    OwnCopyBeforeDurable = 9: "a leader counts its own copy before it is durable", "etcd#14370";
    AckBeforeDurable = 10: "a follower acknowledges before its write is durable", "etcd#12589";
    OldAppendTruncates = 11: "an old AppendEntries truncates what matches", "openraft 9540c904";
    HeartbeatCommitsUnmatched = 12: "a heartbeat tells more than the follower is known to match", "tikv#7353";
    SentCountsAsMatched = 13: "what was sent counts as matched at the first answer", "Raft paper 5.3";
    RefusalCountsAsMatch = 14: "a refusal counts as a match", "CCF#5674";
    OldRefusalRewinds = 15: "an old refusal rewinds below the match", "raft-rs#557, etcd-io/raft#149";
    TwoCopiesCommit = 16: "two copies commit, whatever the number of voters", "openraft#1802";
    NoCheckQuorum = 17: "a leader without a quorum stays", "Cloudflare, November 2020";
    ReadBeforeTermCommit = 18: "a read index before the first commit of the term", "etcd#7331, tikv#6340";
    ReadWithoutQuorum = 19: "a read without asking a quorum", "etcd before 2.3; Jepsen 2014";
    LateReadIndexCounts = 20: "a late read index answers a newer read", "etcd-io/raft#397";
    AnyHeartbeatConfirmsReads = 21: "any heartbeat confirms the newest read round", "thesis 6.4";
    CompactedAppendDropsLog = 22: "an append from before the start of the log drops the log", "openraft#511";
    ReplacedEntriesDurable = 23: "a late completion speaks for entries that were replaced", "etcd-io/raft, async storage, ABA";
    SnapshotMatchedByIndex = 24: "a snapshot's end is matched by index only", "hashicorp/raft#704";
    SnapshotAckBeforeDurable = 25: "a snapshot is acknowledged before it is durable", "tikv#12618";
    OldSnapshotInstalled = 26: "a snapshot older than the commit index is installed", "openraft eed681d5";
    PreVoteCountsAsVote = 27: "an answer to a pre-vote counts as a vote", "openraft 511f33c7";
    OldVoteCounts = 28: "a vote of an earlier term counts", "openraft#1220";
    LeaderIgnoresTerms = 29: "a leader does not hear of later terms", "Raft paper 5.1";
    EmittedBeforeDurable = 30: "entries are given out before they are durable here", "NuRaft#185";
    LostAppendsNotRetried = 33: "lost appends are never sent again", "etcd-io/raft, replicate_pause";
    ProbeNotRetried = 34: "a peer in Probe is never asked again", "etcd-io/raft, heartbeat_resp_recovers_from_probing";
    FailedSnapshotAwaited = 35: "a snapshot that failed is waited for for ever", "etcd#7042, dgraph#2707";
    ReadsNotDropped = 36: "reads of a former leader are never answered", "restate#2947, etcd#11483";
    ReadsNotExpired = 37: "reads that nobody answers are never given up", "etcd#11483";
    PreviousNotCompared = 38: "the entry before an append is not compared", "Raft paper 5.3";
    TermNotWritten = 39: "a later term is not written", "Raft paper, figure 2";
    CandidacyNotWritten = 40: "a candidate's term and vote are not written", "seaweedfs/raft#9";
    HeartbeatWithoutCommit = 41: "heartbeats carry no commit index", "etcd-io/raft, lagging_commit";
    TransferNotExpired = 42: "a transfer of leadership is never given up", "canonical/raft#203";
    SameElectionTimeouts = 43: "election timeouts are all the same, and nobody hurries", "Raft paper 5.2";
    OldMessagesTaken = 44: "messages of earlier terms are taken in", "Raft paper 5.1";
    OldAckCounts = 45: "an acknowledgement of an earlier term counts", "openraft cecb5de8";
    FaultedCampaigns = 46: "a member with a broken disk campaigns", "hashicorp/raft#614";
    ChangeWithoutJoint = 47: "voters change without a joint configuration", "Raft paper 6";
    TwoChangesAtOnce = 48: "a change of membership begins while another is under way", "thesis 4.1";
    ReadsExpireEarly = 50: "a read is given up while its answer is in flight", "Quorate, reads on slow links";
    JointNotLeft = 51: "a new leader stays in a joint configuration", "etcd-io/raft, AutoLeave";
    ReplacedChangeCounts = 52: "a change of membership counts although its entry was replaced", "Raft paper 6";
    CommitsDuringLease = 53: "a new leader commits while another may hold a lease", "LeaseGuard, arXiv 2512.15659";
    LeaseOutlivesTransfer = 54: "a leader that hands over answers reads by its lease", "openraft#1747";
    OnlyNewestLeaseCounts = 55: "of the leases that a message brings only the last one is respected", "Quorate";
    GoneLeaderFreesVote = 56: "who sees its leader's process end may vote again in that term", "Quorate";
    SilentNodeIgnored = 57: "a quiet member goes on to rely on a leader whose node is silent", "Quorate";
    QuietThroughElections = 58: "a quiet leader does not hear who asks for votes", "Quorate";
    LearnerLooksForNobody = 59: "who has no leader and can't lead waits for a quiet one for ever", "Quorate";
    TermUnbounded = 60: "one message uses up the terms", "Quorate";
    WitnessKnowsMost = 61: "a witness gets what no other member has on its disk", "Quorate";
    InheritedLeaseIgnoresOpen = 62: "a new leader reads by its lease past entries that its predecessor may have committed", "LeaseGuard, arXiv 2512.15659";
    // A released enum is exhaustive, so later bugs exist only where they can be switched on.
    #[cfg(feature = "mutants")]
    LeaseFromAcknowledgement = 63: "a lease counts from the acknowledgement, not from when its entry was made", "thesis 6.4.1";
}

impl Mutant {
    /// Its id in scripts and on the simulator's command line.
    pub const fn id(self) -> u16 {
        self as u16
    }

    /// The mutant with this id.
    pub fn from_id(id: u16) -> Option<Self> {
        Self::ALL.iter().copied().find(|mutant| mutant.id() == id)
    }
}
