//! The engine's inputs and outputs.

use bytes::Bytes;

use crate::{Hash, Member, MemberId};

/// The host's clocks at a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// A clock that never goes back, for timers.
    pub mono_ms: u64,
    /// The wall clock, which this member's votes carry.
    pub wall_ms: u64,
}

/// Identifies the host's snapshot at a checkpoint. It is the same on all honest members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct State {
    /// The snapshot's hash.
    pub hash: Hash,
    /// Its length, which bounds a download.
    pub bytes: u64,
}

/// An input.
#[derive(Debug, Clone)]
pub enum Event {
    /// Time has passed. Send it several times in a heartbeat.
    Tick,
    /// A message has arrived.
    Message {
        /// The sender, according to the transport. Counters and replies use it; safety does not.
        from: MemberId,
        /// The message.
        bytes: Bytes,
    },
    /// Requests to execute once and in this order, unless this engine is dropped or its
    /// [`Status::incarnation`] changes first.
    Submit(Vec<Bytes>),
    /// This member agrees to a whole list of members for the next epoch, in place of any list that
    /// it approved before. The epoch ends when a quorum has approved the same.
    Approve(Vec<Member>),
    /// This member takes back what it has approved, also in earlier starts. An approval that a liar
    /// holds back executes before this or never, since a member's batches execute in order.
    Withdraw,
    /// The answer to [`Effect::Checkpoint`].
    Checkpointed {
        /// The checkpoint's height.
        height: u64,
        /// The state after exactly that height.
        state: State,
    },
}

/// An output. The host carries effects out in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Append a record to the log. A crash may lose a suffix of the records that were not synced.
    Persist {
        /// The record may be dropped after a [`Self::Stable`] of at least this height.
        height: u64,
        /// The record.
        record: Bytes,
    },
    /// Send a message, which may be lost.
    Send {
        /// The receiver. If it is this member, hand the message back as an event.
        to: MemberId,
        /// The message.
        bytes: Bytes,
        /// It may leave only when every earlier [`Self::Persist`] is durable.
        after_sync: bool,
    },
    /// Apply a block. This needs no sync.
    Commit(Commit),
    /// Keep the state as of the commit just before, and answer with [`Event::Checkpointed`].
    Checkpoint {
        /// That commit's height.
        height: u64,
    },
    /// A quorum has certified this member's checkpoint. Sync the log, store the snapshot with its
    /// anchor atomically, then drop older snapshots and the records up to this height.
    Stable {
        /// The checkpoint's height.
        height: u64,
        /// For [`crate::verify_anchor`] and [`crate::Engine::start`].
        anchor: Bytes,
    },
    /// The members, at the start and at each change.
    Members {
        /// Their epoch.
        epoch: u64,
        /// Sorted by id.
        members: Vec<Member>,
    },
    /// This member is too far behind. Fetch a peer's snapshot and anchor, check the one against the
    /// other, store them, and start a new engine with the anchor and all records of the log.
    NeedSnapshot {
        /// The peer to ask. The effect is repeated with another while the member is behind.
        from: Member,
    },
}

/// A committed block. Every height is delivered, also an empty one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commit {
    /// Counts blocks from 1, through all epochs.
    pub height: u64,
    /// The agreed wall time, from the votes for the block before. It never falls, and is never
    /// ahead of every honest clock.
    pub time_ms: u64,
    /// The batches to execute, without those executed before.
    pub batches: Vec<Batch>,
    /// The next epoch's members, if this is the last block of its epoch.
    pub next_members: Option<Vec<Member>>,
}

/// Requests of one member. A lying member's requests can be any bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The member that signed them.
    pub origin: MemberId,
    /// They were submitted to this engine since its start.
    pub own: bool,
    /// The requests.
    pub requests: Vec<Bytes>,
}

/// The checkpoint that an anchor proves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checkpoint {
    /// The epoch of the block after it.
    pub epoch: u64,
    /// The last block in the state.
    pub height: u64,
    /// That block's agreed time.
    pub time_ms: u64,
    /// The snapshot.
    pub state: State,
    /// The members of that epoch.
    pub members: Vec<Member>,
}

/// A member's status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// Counts changes of members.
    pub epoch: u64,
    /// Counts changes of leader in this epoch.
    pub view: u64,
    /// The view in the upper 32 bits, and the round within it in the lower.
    pub round: u64,
    /// The view's leader.
    pub leader: MemberId,
    /// The last committed block.
    pub height: u64,
    /// The last certified checkpoint.
    pub stable_height: u64,
    /// The agreed time.
    pub time_ms: u64,
    /// Whether this is a member of the epoch.
    pub is_member: bool,
    /// Whether this is or was a member of any epoch so far.
    pub was_member: bool,
    /// The number in this member's batches. It changes if a start that the log lacks had a higher
    /// one. The requests that waited are then dropped, and the host must sync the log.
    pub incarnation: u64,
    /// The starts and votes of this member that others have shown, and that its log lacks.
    pub lost_records: u64,
    /// Submitted requests that are in no batch yet.
    pub queued_bytes: usize,
    /// Blocks in memory, committed or not.
    pub blocks_held: usize,
    /// Batches in memory that wait to be committed.
    pub batches_held: usize,
}
