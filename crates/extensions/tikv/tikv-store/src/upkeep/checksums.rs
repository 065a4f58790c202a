//! Comparing replicas in the background. An entry makes each read its data at the same index, which
//! also finds damage in blocks that no client reads.
//!
//! A difference is reported and not repaired: checksums don't show which replica is right.

use std::{collections::VecDeque, sync::Arc};

use quorate_raft::{Index, Mono};
use quorate_tikv_region::{AdminCommand, RegionId, StoreId};

use crate::{
    JobKind, RegionStore, StoreEvent,
    coordinator::{RegionReplica, nanos, push_bounded},
    disk::ranges_of,
    snapshot::RangeReader,
    wire::StoreMessage,
};

/// The most regions that are being read for a checksum. A replica skips further requests.
const CHECKSUM_JOBS_MAX: usize = 4;
/// The most checksums that are kept for comparing.
const CHECKSUMS_KEPT_MAX: usize = 256;

#[derive(Debug)]
pub(super) struct Checksums {
    /// When this store last began a comparison, and for which region.
    last: (Mono, RegionId),
    jobs: usize,
    recent: VecDeque<((RegionId, Index), StoreId, u32)>,
}

impl Checksums {
    pub(super) fn new(now: Mono) -> Self {
        Self { last: (now, RegionId(0)), jobs: 0, recent: VecDeque::new() }
    }
}

impl RegionStore {
    /// Has the next region that this store leads compare its replicas, if one is due.
    pub(super) fn begin_checksum(&mut self) {
        let (at, last) = self.upkeep.checksums.last;
        if self.config.checksum_interval.is_none_or(|interval| self.now.since(at) < nanos(interval))
        {
            return;
        }
        let next = self.replicas.cycle_after(last).find(|replica| self.is_settled(replica));
        let next = next.map(RegionReplica::region);
        self.upkeep.checksums.last = (self.now, next.unwrap_or(last));
        if let Some(region) = next {
            self.propose_admin(region, &AdminCommand::Checksum, None);
        }
    }

    /// Reads the region as it is now, and sends the result to all of its stores.
    pub(crate) fn compute_checksum(&mut self, region: RegionId) {
        let has_room = self.upkeep.checksums.jobs < CHECKSUM_JOBS_MAX;
        let Some(replica) = self.replicas.get(region).filter(|_| has_room) else { return };
        self.upkeep.checksums.jobs += 1;
        let descriptor = Arc::clone(&replica.descriptor);
        let index = replica.applied.index;
        let ranges = ranges_of(&*self.env.machine, &descriptor);
        let mut reader =
            RangeReader::new(Arc::clone(&self.engine.view), ranges, self.config.chunk_bytes);
        let inbox = Arc::clone(&self.inbox);
        let read = move || {
            let mut checksum = 0;
            let mut table = None;
            loop {
                let chunk = reader.next_chunk()?;
                // Stores may cut chunks at different places, so only a change of table counts.
                if !chunk.pairs.is_empty() && table.replace(chunk.table) != Some(chunk.table) {
                    checksum = crc32c::crc32c_append(checksum, &(chunk.table as u64).to_le_bytes());
                }
                checksum = crc32c::crc32c_append(checksum, &chunk.pairs);
                if chunk.is_last || inbox.is_closed() {
                    return Ok(checksum);
                }
            }
        };
        self.spawn(JobKind::Checksum, read, move |store, read| {
            store.upkeep.checksums.jobs -= 1;
            let checksum = match read {
                Ok(checksum) => checksum,
                Err(error) => return Self::note_read_error(region, error),
            };
            for replica in descriptor.replicas() {
                store
                    .outbox
                    .push(replica.store(), StoreMessage::Checksum { region, index, checksum });
            }
            Ok(())
        });
    }

    pub(crate) fn compare_checksum(
        &mut self,
        from: StoreId,
        region: RegionId,
        index: Index,
        checksum: u32,
    ) {
        self.note_verified(region, from, index, checksum);
        let recent = &mut self.upkeep.checksums.recent;
        let Some(&(_, first, expected)) = recent.iter().find(|(key, ..)| *key == (region, index))
        else {
            return push_bounded(recent, ((region, index), from, checksum), CHECKSUMS_KEPT_MAX);
        };
        self.stats.checksums_compared += u64::from(first != from);
        if checksum != expected {
            self.stats.checksums_differed += 1;
            tracing::error!(%region, %index, store = %first, other = %from, "replicas have different data");
            self.events.push(StoreEvent::Diverged { region, index, stores: [first, from] });
        }
    }
}
