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
}

/// What a member knows of its own alarm.
#[derive(Debug, Default)]
pub(crate) struct SpaceAlarm {
    /// A proposal is on its way. One at a time: without a quorum none ever ends, and clients ask again at once.
    pub(crate) is_proposed: bool,
    /// How large the state was when it was full; `None`: no alarm is this member's to take back.
    pub(crate) full_bytes: Option<u64>,
    /// The compacted revision when one large write was refused in a state that was not nearly full. Without a further compaction only
    /// a checkpoint has made that smaller, by what counted twice.
    pub(crate) refused_at: Option<i64>,
    pub(crate) room_since: Option<Mono>,
}
