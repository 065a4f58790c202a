//! What clients, the apply side and the periodic tasks share about maintenance.

use std::sync::atomic::AtomicU64;

use parking_lot::Mutex;
use quorate_raft::Mono;

/// Requests for a rewrite, by number. One rewrite answers all that came before it began.
#[derive(Debug, Default)]
pub(crate) struct Defragments {
    pub(crate) asked: AtomicU64,
    /// The last that was answered, and why it failed if it did.
    pub(crate) answered: Mutex<(u64, Option<String>)>,
    /// What was removed up to this log index has to leave the files. It is raised before `asked`.
    pub(crate) erases_upto: AtomicU64,
    /// The number of snapshots whose install has begun.
    pub(crate) installs: AtomicU64,
}

/// A member's state of its own NOSPACE alarm.
#[derive(Debug, Default)]
pub(crate) struct SpaceAlarm {
    /// A proposal is in flight. Only one at a time: without a quorum none completes, and clients
    /// retry at once.
    pub(crate) is_proposed: bool,
    /// The state's size when it was full; `None`: this member has no alarm to clear.
    pub(crate) full_bytes: Option<u64>,
    /// The quota at that time.
    pub(crate) full_quota_bytes: u64,
    /// The compacted revision when one large write was refused in a state that was not nearly full.
    /// Until another compaction, the state can shrink only by the bytes that were counted twice
    /// before a checkpoint.
    pub(crate) refused_at: Option<i64>,
    pub(crate) room_since: Option<Mono>,
}
