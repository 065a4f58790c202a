//! Divides one bound on the log among all groups. Those that need little leave more to the others.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use super::Group;
use crate::reserve::{Priority, Reserve};

/// The bytes of commands that all groups may keep behind their snapshots, and again before them.
const SHARED_LOG_BYTES: u64 = 64 << 20;

/// A group's part of the log.
#[derive(Debug)]
pub(crate) struct LogShare {
    /// The bytes that it may keep.
    allowed: AtomicU64,
    /// At least the bytes that it keeps behind its snapshot.
    pub(crate) kept: AtomicU64,
    /// The bytes applied since its newest snapshot began.
    pub(crate) since: AtomicU64,
    /// Whether its apply loop must consider a checkpoint, even if it is idle.
    pub(crate) is_exceeded: AtomicBool,
    /// Whether it is to keep nothing behind its snapshot, once.
    pub(crate) is_to_be_cut: AtomicBool,
}

impl Default for LogShare {
    fn default() -> Self {
        Self {
            allowed: SHARED_LOG_BYTES.into(),
            kept: 0.into(),
            since: 0.into(),
            is_exceeded: false.into(),
            is_to_be_cut: false.into(),
        }
    }
}

impl LogShare {
    fn used(&self) -> u64 {
        self.kept.load(Relaxed).max(self.since.load(Relaxed))
    }
}

impl Group {
    /// A log of up to twice the state is quicker to replay or send than a snapshot.
    pub(crate) fn log_bytes_max(&self) -> u64 {
        self.log.allowed.load(Relaxed).max(2 * self.store.state_bytes())
    }

    /// Has the log cut at the newest snapshot, which is taken first if there is none.
    pub(crate) fn cut_log(&self) {
        self.snapshot_wanted.fetch_max(1, Relaxed);
        self.log.is_to_be_cut.store(true, Relaxed);
        self.consider_checkpoint();
    }

    /// Has the apply loop consider a checkpoint, even if it is idle.
    pub(crate) fn consider_checkpoint(&self) {
        if !self.log.is_exceeded.swap(true, Relaxed) {
            self.replica.wake_machine();
        }
    }
}

/// The bound shrinks with the log's room, so that snapshots free the log before it is full.
pub(super) fn divide(groups: &[Arc<Group>], reserve: &Reserve) {
    let shared = reserve.room(Priority::Command).max(reserve.segment_bytes / 2);
    let open = || groups.iter().filter(|group| group.is_open());
    let allowed =
        level(open().map(|group| group.log.used()).collect(), shared.min(SHARED_LOG_BYTES));
    for group in open() {
        group.log.allowed.store(allowed, Relaxed);
        if group.log.used() > group.log_bytes_max() {
            group.consider_checkpoint();
        }
    }
}

/// The most that one group may use, if those that use less keep theirs.
fn level(mut used: Vec<u64>, mut left: u64) -> u64 {
    used.sort_unstable();
    let mut sharers = used.len().max(1) as u64;
    for bytes in used {
        if sharers == 1 || bytes >= left / sharers {
            break;
        }
        (left, sharers) = (left - bytes, sharers - 1);
    }
    left / sharers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_groups_share_what_the_others_leave() {
        assert_eq!(level(vec![], 90), 90);
        assert_eq!(level(vec![0, 5, 0], 90), 90);
        assert_eq!(level(vec![500, 10, 60], 90), 40);
        assert_eq!(level(vec![500, 40, 60], 90), 30);
    }
}
