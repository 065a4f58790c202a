//! The limit on the rate at which a store sends snapshots.

use std::sync::atomic::Ordering::Relaxed;

use quorate_raft::Mono;

use crate::{RegionStore, coordinator::nanos};

impl RegionStore {
    /// Counts a chunk against the rate, and returns when it may be sent unless that is now.
    pub(super) fn chunk_delay(&mut self, bytes: usize) -> Option<Mono> {
        let rate = self.inbox.snapshot_rate.load(Relaxed);
        let cost = (bytes as u64).saturating_mul(1_000_000_000).checked_div(rate)?;
        // A chunk that waited longer would look like a lost sender to its receiver.
        let latest = self.now.after(nanos(self.config.transfer_timeout / 2));
        let due = self.transfers.paid_until.unwrap_or(self.now).clamp(self.now, latest);
        self.transfers.paid_until = Some(due.after(cost));
        // Waiting chunks leave with a tick, so without a burst the ticks would set the rate.
        (due > self.now.after(nanos(self.config.heartbeat_interval))).then_some(due)
    }
}
