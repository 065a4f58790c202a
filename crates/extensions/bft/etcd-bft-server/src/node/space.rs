//! The loop's part when this member's disk is full: it announces that, and hurries the blocks that
//! give space back.
//!
//! Only blocks purge compacted revisions, and only a checkpoint takes them out of the files. A
//! cluster that refuses puts would reach the next one after a quarter of an hour. The genesis fixes
//! when it is due, so the member fills the distance with requests that change nothing.

use quorate_duties::DiskRoom;

use super::BftNode;
use crate::{
    request::{Announcement, CLOSED_QUOTA_BYTES, Request},
    state::OVERRUN_BYTES_MAX,
};

/// A checkpoint is hurried once the state has shrunk by this much.
const WORTH_A_CHECKPOINT_BYTES: u64 = 1 << 20;
/// The size of one request of padding. Each member overshoots the checkpoint by at most one.
const PADDING_BYTES: usize = 256 << 10;

#[derive(Debug)]
pub(super) struct SpaceUpkeep {
    /// The largest size of the state at or since the last checkpoint.
    peak_bytes: u64,
    /// The bytes of the requests since then.
    logged_bytes: u64,
    /// The padding among them, which no checkpoint writes.
    padded_bytes: u64,
    /// The last request. One is in flight at a time.
    request: Option<u64>,
}

impl SpaceUpkeep {
    /// Begins at a checkpoint whose state has `live_bytes`.
    pub(super) fn new(live_bytes: u64) -> Self {
        Self { peak_bytes: live_bytes, logged_bytes: 0, padded_bytes: 0, request: None }
    }

    pub(super) fn note_checkpoint(&mut self, live_bytes: u64) {
        *self = Self { request: self.request, ..Self::new(live_bytes) };
    }

    pub(super) fn note_block(&mut self, block: &quorate_bft::Commit, live_bytes: u64) {
        for request in block.batches.iter().flat_map(|batch| &batch.requests) {
            self.logged_bytes += request.len() as u64;
            if Request::is_padding(request) {
                self.padded_bytes += request.len() as u64;
            }
        }
        self.peak_bytes = self.peak_bytes.max(live_bytes);
    }

    /// The next request towards a checkpoint, if one would free space.
    fn filler(&self, live_bytes: u64, checkpoint_bytes: u64, room: &DiskRoom) -> Option<Request> {
        if self.peak_bytes.saturating_sub(live_bytes) < WORTH_A_CHECKPOINT_BYTES {
            return None;
        }
        // The checkpoint needs room too. Empty blocks take longer to reach it, but far less log.
        let padding_bytes = checkpoint_bytes.saturating_sub(self.logged_bytes);
        let written_bytes = self.logged_bytes.saturating_sub(self.padded_bytes).min(live_bytes);
        let can_pad = room.free_bytes() >= padding_bytes + written_bytes + checkpoint_bytes / 2;
        Some(if can_pad { Request::Padding(PADDING_BYTES) } else { Request::Barrier })
    }
}

impl BftNode {
    /// This member's announcement as of now.
    pub(super) fn announcement(&self) -> Announcement {
        let config = &self.handle.0.config;
        // Until signatures are required, a full member raises etcd's alarm itself, as in Raft.
        let is_full = self.machine.requires_signatures() && config.disk.keys.level().is_full();
        let is_overrun = self.machine.overrun_bytes > OVERRUN_BYTES_MAX
            && !self.machine.disk_alarms(self.members.len()).is_empty();
        let own_bytes = config.quota_in_force(self.handle.0.own_settings());
        let quota_bytes = if is_overrun { CLOSED_QUOTA_BYTES } else { own_bytes };
        let client_urls = config.advertise_client_urls.clone();
        Announcement { client_urls, quota_bytes }.with_disk_full(is_full)
    }

    pub(super) fn tend_space(&mut self) {
        self.space.request.take_if(|number| !self.waiters.is_pending(*number));
        // While blocks wait to be applied, the checkpoint may be among them.
        if self.space.request.is_none() && self.unapplied.is_empty() && self.removed_at.is_none() {
            let due = self.space_request().filter(|_| *self.handle.0.is_ready.borrow());
            self.space.request = due.map(|request| self.waiters.admit_own(request));
        }
    }

    fn space_request(&self) -> Option<Request> {
        let shared = &self.handle.0;
        let room = &shared.config.disk.keys;
        let due = self.announcement();
        let last = self.machine.announcement_of(shared.origin.member_id());
        // The quota has the marks of a full disk too.
        if last.is_some_and(|last| last.quota_bytes != due.quota_bytes) {
            Some(Request::Announce(due))
        } else if !room.level().is_full() {
            None
        } else if self.machine.is_purging {
            Some(Request::Barrier)
        } else {
            let checkpoint_bytes = shared.origin.genesis.checkpoint_bytes;
            self.space.filler(self.machine.layers.bytes(), checkpoint_bytes, room)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoint_is_hurried_only_for_a_gain_and_padded_only_with_room() {
        let filler = |live_mib: u64, free_mib: u64| {
            let room = DiskRoom::default();
            room.observe(free_mib << 20, 40 << 20);
            SpaceUpkeep::new(80 << 20).filler(live_mib << 20, 16 << 20, &room)
        };
        assert_eq!(filler(80, 30), None);
        assert_eq!(filler(79, 30), Some(Request::Padding(PADDING_BYTES)));
        assert_eq!(filler(79, 20), Some(Request::Barrier));
    }
}
