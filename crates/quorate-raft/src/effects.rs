//! The core's outputs: the work that the driver must do.
//!
//! Where a server in figure 2 writes, sends or applies, the core describes that action and returns.
//! The driver can then combine the effects of many steps in one write and one sync. Raft's safety
//! depends on the driver keeping the order that [`Effects`] states.

use crate::{
    EntryId, EntryRange, HardState, Index, IoToken, Message, NodeId, ReadContext, SnapshotMeta,
    Term,
};

/// Effects of one or more steps, in buffers that the caller owns and reuses.
///
/// The driver's duties, in order:
/// 1. append every [`Io`] in `io` to the log, in order, in one write; then sync once if there was
///    any;
/// 2. meanwhile send every message in `send` whose `after` is `None` or already done, and hold back
///    the others until [`Event::IoDone`](crate::Event::IoDone) was given for their token;
/// 3. apply `commit` in order; it may be applied only as far as this node's own log is durable;
/// 4. serve `reads`: each may be served once the state machine has applied its index;
/// 5. report durable tokens by `Event::IoDone` and failures by `Event::Fault`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// Writes to make durable, in this order.
    pub io: Vec<Io>,
    /// Messages to peers; each may have to wait for a write ([`Send::after`]).
    pub send: Vec<Send>,
    /// Newly committed entries; follows the last such range without a gap.
    pub commit: Option<EntryRange>,
    /// Reads that may be served at an index.
    pub reads: Vec<ReadGrant>,
    /// Reads that will not be granted, because there is no leader or the leader changed. The driver
    /// may retry them.
    pub reads_dropped: Vec<ReadContext>,
    /// Peers that need a snapshot because the entries they lack were compacted. Each is listed
    /// once, until [`Event::SnapshotSent`](crate::Event::SnapshotSent) reports the result.
    pub snapshots: Vec<NodeId>,
    /// Notices for logs and metrics.
    pub notices: Vec<Notice>,
}

impl Effects {
    /// Empties all buffers and keeps their memory.
    pub fn clear(&mut self) {
        self.io.clear();
        self.send.clear();
        self.commit = None;
        self.reads.clear();
        self.reads_dropped.clear();
        self.snapshots.clear();
        self.notices.clear();
    }
}

/// One write to make durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Io {
    /// Term, vote and entries as ONE atomic record.
    Save {
        /// Reported by `Event::IoDone`.
        token: IoToken,
        /// The hard state, when it changed.
        hard_state: Option<HardState>,
        /// Entries that replace everything from `range.first` on.
        append: Option<Append>,
    },
    /// Installs the received snapshot as the state, leaving an empty log after it.
    Install {
        /// Reported by `Event::IoDone`.
        token: IoToken,
        /// The hard state to save with it.
        hard_state: HardState,
        /// The snapshot's last entry and membership, as reported by `Event::SnapshotReceived`.
        snapshot: SnapshotMeta,
    },
}

impl Io {
    /// The token that `Event::IoDone` reports.
    pub fn token(&self) -> IoToken {
        match self {
            Self::Save { token, .. } | Self::Install { token, .. } => *token,
        }
    }
}

/// Entries to append; they replace what the log held from `range.first` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Append {
    /// Their indices. Existing entries from `range.first` on are discarded.
    pub range: EntryRange,
    /// The source of their content.
    pub origin: Origin,
}

/// The source of appended entries' content. It always refers to the event of the same step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// One entry of kind `Noop` and this term, without content.
    Noop {
        /// The new leader's term.
        term: Term,
    },
    /// The first `range.len()` entries of the `Propose` event, all of this term.
    Proposed {
        /// The leader's term.
        term: Term,
    },
    /// One entry of kind `Membership`: [`to_bytes`](crate::Membership::to_bytes) of the membership
    /// that the member's [`View`](crate::View) shows after the step.
    Membership {
        /// The leader's term.
        term: Term,
    },
    /// The entries of the received `AppendEntries` message, except the first `skip`.
    Received {
        /// The number of the message's entries that the log already holds.
        skip: usize,
    },
}

/// One message to send, and the write it waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Send {
    /// The receiver; never this member itself.
    pub to: NodeId,
    /// The token that must be done before the message is sent.
    pub after: Option<IoToken>,
    /// An `AppendEntries` names a range; the driver puts the content on the wire.
    pub message: Message<EntryRange>,
}

/// A read may be served by a state machine that has applied `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadGrant {
    /// The driver's id for the read.
    pub context: ReadContext,
    /// The index to wait for.
    pub index: Index,
}

/// An informational event for logs and metrics. It requires no action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Notice {
    /// This node's term, role or known leader changed.
    RoleChanged {
        /// The role after the step.
        role: Role,
        /// The term after the step.
        term: Term,
        /// The leader of the term, if known.
        leader: Option<NodeId>,
    },
    /// The log conflicted with the leader's, and its tail was replaced.
    LogTruncated {
        /// First index that was replaced.
        first: Index,
    },
    /// The leader stepped down: it heard from no quorum for an election timeout (thesis 6.2).
    QuorumLost {
        /// The term that it led.
        term: Term,
    },
    /// The leader stepped down: one of its disk writes has been pending for an election timeout.
    DiskStalled {
        /// The term that it led.
        term: Term,
    },
    /// A message's term was too far ahead. The term rose by
    /// [`TERM_JUMP_MAX`](crate::TERM_JUMP_MAX), and the message was otherwise ignored.
    TermJump {
        /// The sender of the message.
        from: NodeId,
        /// The term in the message.
        claimed: Term,
        /// The term after the step.
        term: Term,
    },
    /// A follower's log ends before an index that it acknowledged in this term: its disk lost
    /// synced data, or was restored from an older copy. The leader resends the entries. Entries
    /// whose quorum depended on this follower may be lost.
    AcknowledgedLost {
        /// The follower: this member, or a peer of this leader.
        member: NodeId,
        /// A lower bound on the index that it had acknowledged.
        acknowledged: Index,
        /// The last entry of its log.
        last: EntryId,
    },
    /// The node abstains from votes and leadership until it is repaired.
    Faulted,
}

/// A member's role in its term (Raft paper 5.1), with pre-vote (thesis 9.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    /// Runs a pre-vote: checks whether it would win an election, without raising the term.
    PreCandidate,
    /// Requests votes.
    Candidate,
    /// Replicates the log and commits entries.
    Leader,
}
