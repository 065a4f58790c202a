//! A consistent view of one group's Raft state, for `quorate ctl endpoint invariants`.

use quorate_raft::{Broken, EntryId, Index, NodeId, PeerView, Role, Term};

/// What the Raft side of a group knows at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inspection {
    /// Which run of the process tells it.
    pub incarnation: u64,
    /// What the member is.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// For whom it voted in that term.
    pub vote: Option<NodeId>,
    /// Who leads the term, if that is known.
    pub leader: Option<NodeId>,
    /// The last index known to be committed.
    pub commit: Index,
    /// The last index that is durable in its log.
    pub durable: Index,
    /// The last index that its state machine has applied.
    pub applied: Index,
    /// What the log begins behind.
    pub base: EntryId,
    /// The last entry of the log.
    pub last: EntryId,
    /// The first entry of each of the newest terms in the log, in order.
    pub runs: Vec<EntryId>,
    /// Who votes.
    pub voters: Vec<NodeId>,
    /// Since which entry of its log they are these; 0: since before its log begins.
    pub voters_since: Index,
    /// What a leader knows of the others; nothing, if the member does not lead.
    pub peers: Vec<PeerView>,
    /// The invariant of the core that does not hold; the process ends then.
    pub broken: Option<Broken>,
}
