//! A consistent view of one group's Raft state, for `quorate ctl endpoint invariants`.

use quorate_raft::{Broken, EntryId, Index, NodeId, PeerView, Role, Term};

/// The Raft state of a group at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inspection {
    /// The run of the process that reports it.
    pub incarnation: u64,
    /// The member's role.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// Its vote in that term.
    pub vote: Option<NodeId>,
    /// The leader of the term, if known.
    pub leader: Option<NodeId>,
    /// The last index known to be committed.
    pub commit: Index,
    /// The last index that is durable in its log.
    pub durable: Index,
    /// The last index that its state machine has applied.
    pub applied: Index,
    /// The last compacted entry; the log begins after it.
    pub base: EntryId,
    /// The last entry of the log.
    pub last: EntryId,
    /// The first entry of each of the newest terms in the log, in order.
    pub runs: Vec<EntryId>,
    /// The voters.
    pub voters: Vec<NodeId>,
    /// The index of the entry that set these voters; 0 if it precedes the log.
    pub voters_since: Index,
    /// A leader's progress for each peer; empty on other members.
    pub peers: Vec<PeerView>,
    /// The core's invariant that is violated, if any. The process then ends.
    pub broken: Option<Broken>,
}
