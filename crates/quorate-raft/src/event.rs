//! The core's inputs, and its verdicts on them.
//!
//! Everything that a server in the paper observes by itself arrives as an event: messages, client
//! requests, the passing of time and completed writes. The core has no other input, which is why a
//! run can be simulated and replayed.

use crate::{
    EntryMeta, EntryRange, Index, IoToken, Membership, Message, NodeId, ReadContext, SnapshotMeta,
    Term,
};

/// One input to a member of a group.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// A timer event, due at [`Core::next_deadline`](crate::Core::next_deadline) at the latest. It
    /// also wakes a [quiet](crate::View::is_quiet) member, which has no deadline.
    Wake,
    /// A peer's message. An `AppendEntries` carries only the metadata of its entries; the driver
    /// keeps their content.
    Message {
        /// The sender, as the transport knows it.
        from: NodeId,
        /// The message, with the metadata of its entries.
        message: &'a Message<&'a [EntryMeta]>,
        /// The contents of its entries of kind `Membership`, in order. Almost always empty.
        memberships: &'a [Membership],
    },
    /// Entries to append, in this order. A leader accepts all of them or none, as its limits on
    /// uncommitted entries allow, and returns [`Verdict::Proposed`]. The driver keeps the content.
    Propose {
        /// Size of each entry's content.
        sizes: &'a [u32],
    },
    /// Changes the voters and learners to those of `membership`. A leader returns
    /// [`Verdict::Proposed`] with the first entry of the change. The change is complete when
    /// [`View::membership`](crate::View::membership) has the target's voters and learners, is not
    /// joint, and is committed.
    ChangeMembership {
        /// The complete target membership. To demote a voter to a learner, set `voters_outgoing` to
        /// the current voters; otherwise leave it empty.
        membership: &'a Membership,
    },
    /// A linearizable read. It is granted or dropped in the effects of this or a later step.
    Read {
        /// The driver's id for the read; unique among those in flight.
        context: ReadContext,
    },
    /// All writes up to this token are durable.
    IoDone {
        /// The newest durable token.
        token: IoToken,
    },
    /// The disk failed; the member abstains from votes and leadership.
    Fault(Fault),
    /// The disk was repaired; the member votes and campaigns again.
    Repaired,
    /// Messages to this peer are being lost.
    Unreachable {
        /// The unreachable peer.
        node: NodeId,
    },
    /// This peer's process has ended: its connections are closed and its address has no listener.
    /// If it was the leader and [`Config::adaptive_timeout`](crate::Config::adaptive_timeout) is
    /// set, an election starts at once. A false report is harmless: the other members refuse their
    /// votes.
    Gone {
        /// The peer.
        node: NodeId,
    },
    /// This peer's node has been silent for an election timeout. The driver must report this to
    /// [quiet](crate::View::is_quiet) members, and may report it to others.
    Silent {
        /// The peer.
        node: NodeId,
    },
    /// The result of sending a snapshot that [`Effects::snapshots`](crate::Effects::snapshots)
    /// requested.
    SnapshotSent {
        /// The receiver; must be a member.
        to: NodeId,
        /// The snapshot that was sent; `None` if it failed.
        snapshot: Option<&'a SnapshotMeta>,
    },
    /// A leader's snapshot is completely received, verified and durable beside the state, but not
    /// yet installed.
    SnapshotReceived {
        /// The sender, as the transport knows it.
        from: NodeId,
        /// The sender's term.
        term: Term,
        /// Its last entry, and the membership there.
        snapshot: &'a SnapshotMeta,
    },
    /// The driver compacted the log up to this index, which is applied and durable in the state
    /// machine. Do not compact at every heartbeat: a lagging peer is probed at the start of the
    /// log, and its reply counts only while that start is unchanged.
    Compacted {
        /// The last index dropped.
        upto: Index,
    },
    /// Transfers leadership to this voter (thesis 3.10).
    TransferLeader {
        /// The receiver; must be a member.
        to: NodeId,
    },
}

/// A disk fault. A faulted member abstains from votes and leadership until [`Event::Repaired`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Fault {
    /// A sync failed: what was written since the last good one may be lost. The process cannot
    /// recover from this.
    SyncFailed,
    /// Stored entries fail their checksum.
    Corrupt(EntryRange),
    /// No space is left.
    DiskFull,
    /// The disk has stalled.
    SlowDisk {
        /// The duration of the stall, in nanoseconds.
        stalled_for_ns: u64,
    },
}

/// The outcome of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The event was processed.
    Ok,
    /// The event's content was out of date, or not needed. A message may still have updated the
    /// term or a timer, or caused a reply.
    Stale,
    /// The proposed entries were appended.
    Proposed {
        /// Their indices, in the order proposed.
        range: EntryRange,
        /// The leader's term, which is also the entries' term. If an entry of another term is
        /// committed at one of these indices, the proposal there was lost.
        term: Term,
    },
    /// The event was rejected; the state is unchanged.
    Rejected(Reject),
}

/// The reason for rejecting an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Reject {
    /// Only the leader can do this.
    #[error("not the leader; {}", match leader {
        Some(leader) => format!("node {leader} is"),
        None => "no leader is known".to_owned(),
    })]
    NotLeader {
        /// The leader of this term, if known: retry there.
        leader: Option<NodeId>,
    },
    /// Too many entries or bytes are appended and not committed.
    #[error("too many uncommitted entries")]
    WindowFull,
    /// A leadership transfer is in progress.
    #[error("leadership is being transferred")]
    Transferring,
    /// A membership change is in progress; retry later.
    #[error("another change of the membership is under way")]
    Changing,
    /// The sender is 0 or this member itself, or the target is not a peer that is eligible for this
    /// role.
    #[error("node {0} is not a member that can do this")]
    UnknownPeer(NodeId),
    /// The message contradicts the protocol or itself.
    #[error("malformed message: {0}")]
    Malformed(&'static str),
    /// The sender's log conflicts with an entry that this member knows to be committed. Either one
    /// of the two lost durable state (Raft paper 5.4.3), or they belong to different groups.
    #[error(
        "entry {index} is committed here with term {committed}, and the leader has one of term {offered} there"
    )]
    Conflict {
        /// The first index at which they differ.
        index: Index,
        /// The term of the entry here.
        committed: Term,
        /// The term of the sender's entry at `index`.
        offered: Term,
    },
    /// The disk of this member is faulted ([`Event::Fault`]): it grants no vote and, unless the
    /// disk is merely slow, accepts no entries.
    #[error("the disk of this member is faulted")]
    Faulted,
}
