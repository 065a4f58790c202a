//! Drops what streams no longer need from the caches that they share.
//!
//! The caches' limits suit the highest load. Under a lighter one they would fill with minutes of
//! history, which few watchers ask for. So the caller [ages](super::WatchHub::age) the hub every
//! few seconds, and the caches keep only what came since the aging before.

use std::sync::Arc;

use super::hub::SharedWork;
use crate::RevisionEvents;

/// The part of an aging that needs no lock on the hub.
#[derive(Debug)]
#[must_use = "the aging is not finished"]
pub struct Aging {
    /// The revisions that have left the ring, and are freed here.
    pub(super) dropped: Vec<Arc<RevisionEvents>>,
    /// The first revision that is kept.
    pub(super) kept_from: i64,
    pub(super) ring_bytes: usize,
    pub(super) shared: Arc<SharedWork>,
}

impl Aging {
    /// Drops the old encodings, and the index of keys below the revision `index_from`. Returns the
    /// memory that the hub's caches still hold, roughly.
    pub fn finish(self, index_from: i64) -> usize {
        drop(self.dropped);
        self.shared.keys.drop_before(index_from);
        self.ring_bytes + self.shared.keys.bytes() + self.shared.encoded.drop_before(self.kept_from)
    }
}
