//! Full disks: the commands that need room, and the notices of a full store.
//!
//! A full store notifies all others periodically. Each region's leader then decides whether it can
//! do without that store, or must refuse growth. A store that falls silent stops counting.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_duties::{DiskLevel, DiskRoom};
use quorate_tikv_store::DISK_NOTICE_FEATURE_LEVEL;
use quorate_tikv_txn::{Growth, TxnCommand};

use crate::{TikvStore, peers::PeerCall};

/// The interval between a full store's notices.
const NOTICE_INTERVAL_MS: u64 = 250;

/// The level last sent to the other stores, and when.
pub(crate) type LastNotice = Mutex<(DiskLevel, u64)>;

/// The level from which a command is refused.
pub(crate) fn refused_from(command: &TxnCommand) -> Option<DiskLevel> {
    match command.growth() {
        Growth::Releases => None,
        Growth::Marks => Some(DiskLevel::Exhausted),
        Growth::Stores => Some(DiskLevel::Full),
    }
}

impl TikvStore {
    /// Follows `room` from now on. The caller keeps that measured.
    pub fn follow_disk(&self, room: Arc<DiskRoom>) {
        self.handle.follow_disk(room);
    }

    pub(crate) fn tick_disk(&self) {
        let now_ms = self.now_ms();
        let level = self.handle.disk_level();
        let mut last = self.last_notice.lock();
        let (told, told_ms) = *last;
        let is_due = if level.is_full() {
            level != told || now_ms >= told_ms + NOTICE_INTERVAL_MS
        } else {
            told.is_full()
        };
        if is_due {
            *last = (level, now_ms);
        }
        drop(last);
        if is_due && self.handle.feature_level() >= DISK_NOTICE_FEATURE_LEVEL {
            let others = self.agent.store_overviews().into_iter().map(|store| store.id);
            for store in others.filter(|store| *store != self.handle.store()) {
                self.tell(store, &PeerCall::Disk(level));
            }
        }
    }
}
