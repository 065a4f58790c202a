//! The messages between members (figure 2, figure 13), and the state that must be durable before
//! they are sent.
//!
//! The paper's RPCs are one-way messages here, which may be lost, repeated or reordered. A reply
//! therefore carries all that is needed to interpret it without its request. Beyond the paper there
//! are separate heartbeats, pre-votes (thesis 9.6), `ReadIndex` (thesis 6.4) and `TimeoutNow`
//! (thesis 3.10). Section numbers without a source are the paper's.

use crate::{EntryId, Index, NodeId, ReadContext, SnapshotMeta, Term};

/// A message, generic over the representation of its entries: a range when sent, metadata when
/// received, content on the wire.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum Message<E> {
    /// `RequestVote` (5.2), or a pre-vote (thesis 9.6).
    RequestVote {
        /// The candidate's term; in a pre-vote, the term it would have.
        term: Term,
        /// A pre-vote: changes neither the term nor the vote of the receiver.
        pre_vote: bool,
        /// The end of the candidate's log.
        last: EntryId,
        /// The campaign follows a leadership transfer, so leader stickiness does not apply (thesis
        /// 4.2.3).
        transfer: bool,
    },
    /// The reply to `RequestVote`. A granted vote is sent only after term and vote are durable.
    RequestVoteReply {
        /// The voter's term, or, for a granted pre-vote, the term asked about.
        term: Term,
        /// Reply to a pre-vote.
        pre_vote: bool,
        /// Whether the voter grants its vote, or, in a pre-vote, would.
        granted: bool,
    },
    /// `AppendEntries` (5.3).
    AppendEntries {
        /// The leader's term.
        term: Term,
        /// The entry just before the new ones.
        prev: EntryId,
        /// The new entries, from `prev.index + 1` on.
        entries: E,
        /// The leader's commit index.
        commit: Index,
        /// The read round this counts for.
        round: u64,
    },
    /// The reply to `AppendEntries` or to an installed snapshot.
    AppendEntriesReply {
        /// The follower's term.
        term: Term,
        /// The read round of the request.
        round: u64,
        /// Whether the logs agree, and up to where.
        outcome: AppendOutcome,
    },
    /// The leader's heartbeat. It is separate from `AppendEntries` so that it never queues behind
    /// entries.
    Heartbeat {
        /// The leader's term.
        term: Term,
        /// The leader's commit index, capped at the follower's match index.
        commit: Index,
        /// The read round this counts for.
        round: u64,
        /// The number of members that campaign before the receiver if the leader falls silent.
        turn: u8,
        /// The last heartbeat before the group goes quiet. A follower that is caught up does not
        /// reply, and stops its election timer.
        quiesce: bool,
    },
    /// The reply to `Heartbeat`.
    HeartbeatReply {
        /// The follower's term.
        term: Term,
        /// The read round of the request.
        round: u64,
    },
    /// Announces `InstallSnapshot` (7). The driver streams the content separately.
    InstallSnapshot {
        /// The leader's term.
        term: Term,
        /// Its last entry, and the membership there.
        snapshot: SnapshotMeta,
    },
    /// A follower asks its leader for a read index (thesis 6.4).
    ReadIndex {
        /// The follower's term.
        term: Term,
        /// The follower's id for the read.
        context: ReadContext,
    },
    /// The reply to `ReadIndex`.
    ReadIndexReply {
        /// The leader's term.
        term: Term,
        /// The follower's id for the read.
        context: ReadContext,
        /// The read index, or `None` if the read cannot be granted and should be retried.
        index: Option<Index>,
    },
    /// Start an election at once (thesis 3.10).
    TimeoutNow {
        /// The old leader's term.
        term: Term,
    },
}

impl<E> Message<E> {
    /// The term it was sent in.
    pub fn term(&self) -> Term {
        match self {
            Self::RequestVote { term, .. }
            | Self::RequestVoteReply { term, .. }
            | Self::AppendEntries { term, .. }
            | Self::AppendEntriesReply { term, .. }
            | Self::Heartbeat { term, .. }
            | Self::HeartbeatReply { term, .. }
            | Self::InstallSnapshot { term, .. }
            | Self::ReadIndex { term, .. }
            | Self::ReadIndexReply { term, .. }
            | Self::TimeoutNow { term } => *term,
        }
    }

    /// Converts the message's entries to another representation.
    pub fn map_entries<F>(self, map: impl FnOnce(E) -> F) -> Message<F> {
        match self {
            Self::AppendEntries { term, prev, entries, commit, round } => {
                Message::AppendEntries { term, prev, entries: map(entries), commit, round }
            }
            Self::RequestVote { term, pre_vote, last, transfer } => {
                Message::RequestVote { term, pre_vote, last, transfer }
            }
            Self::RequestVoteReply { term, pre_vote, granted } => {
                Message::RequestVoteReply { term, pre_vote, granted }
            }
            Self::AppendEntriesReply { term, round, outcome } => {
                Message::AppendEntriesReply { term, round, outcome }
            }
            Self::Heartbeat { term, commit, round, turn, quiesce } => {
                Message::Heartbeat { term, commit, round, turn, quiesce }
            }
            Self::HeartbeatReply { term, round } => Message::HeartbeatReply { term, round },
            Self::InstallSnapshot { term, snapshot } => Message::InstallSnapshot { term, snapshot },
            Self::ReadIndex { term, context } => Message::ReadIndex { term, context },
            Self::ReadIndexReply { term, context, index } => {
                Message::ReadIndexReply { term, context, index }
            }
            Self::TimeoutNow { term } => Message::TimeoutNow { term },
        }
    }
}

/// A follower's result for an `AppendEntries`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum AppendOutcome {
    /// The logs agree up to here, and the follower's is durable up to here.
    Matched(Index),
    /// They do not agree at `prev` (5.3, with the conflict hint).
    Rejected {
        /// The `prev.index` that was rejected.
        prev: Index,
        /// The greatest id in the follower's log, at or before `prev`, whose term is not greater
        /// than `prev`'s.
        hint: EntryId,
    },
    /// The follower lost entries that it had acknowledged in this term. Its earlier
    /// acknowledgements no longer count.
    Lost {
        /// The last entry of its log.
        last: EntryId,
    },
}

/// The state that must be durable before a member sends a message in a term (Raft paper figure 2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// The latest term this member has seen.
    pub term: Term,
    /// The candidate that it voted for in that term.
    pub vote: Option<NodeId>,
    /// A past commit index. It is a hint that speeds up restart, and is never required.
    pub commit: Index,
}
