//! Refusing growth when a disk is full: this store's, or that of another replica of the region.
//!
//! A follower must store whatever its leader commits. So a full store notifies all others
//! periodically, and they refuse growth in the regions that it has. A store that falls silent stops
//! counting: a majority with room continues without it.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::RwLock;
use quorate_duties::{DiskLevel, DiskRoom};
use quorate_tikv_proto::errorpb;
use quorate_tikv_region::{RegionId, StoreId};
use quorate_tikv_txn::{Growth, KvResponse, TxnCommand};

use crate::{TikvStore, errors::described, peers::PeerCall};

/// The interval between a full store's notices.
const NOTICE_INTERVAL_MS: u64 = 250;
/// The time for which a notice is valid.
const NOTICE_LIFE_MS: u64 = 2_000;
/// The feature level from which all stores read the notice.
const NOTICE_FEATURE_LEVEL: u8 = 5;

/// A store's knowledge of disk levels.
#[derive(Debug, Default)]
pub(crate) struct Disks {
    own: Option<Arc<DiskRoom>>,
    /// The other stores that are full, and until when that holds.
    full: BTreeMap<StoreId, (DiskLevel, u64)>,
    /// The level last sent to the other stores, and when.
    told: (DiskLevel, u64),
}

pub(crate) type SharedDisks = RwLock<Disks>;

/// The level from which a command is refused.
fn refused_from(growth: Growth) -> Option<DiskLevel> {
    match growth {
        Growth::Releases => None,
        Growth::Marks => Some(DiskLevel::Exhausted),
        Growth::Stores => Some(DiskLevel::Full),
    }
}

impl TikvStore {
    /// Refuses growth by `room` from now on. The caller keeps that measured.
    pub fn follow_disk(&self, room: Arc<DiskRoom>) {
        self.disks.write().own = Some(room);
    }

    /// Refuses a command for which a replica of `region` has no room.
    pub(crate) fn check_room(
        &self,
        region: RegionId,
        command: &TxnCommand,
    ) -> Result<(), Box<KvResponse>> {
        let growth = command.growth();
        let Some(limit) = refused_from(growth) else { return Ok(()) };
        let (own, mut full) = {
            let disks = self.disks.read();
            let full = disks.full.iter().filter(|(_, (level, _))| *level >= limit);
            (disks.own.clone(), full.map(|(store, _)| *store).collect::<Vec<_>>())
        };
        if !full.is_empty() {
            let known = self.agent.region_overview(region);
            let replicas = || known.iter().flat_map(|known| known.region.replicas());
            full.retain(|store| replicas().any(|replica| replica.store() == *store));
        }
        let has_room = |room: &DiskRoom| {
            let is_counted = growth == Growth::Stores && full.is_empty();
            room.level() < limit && (!is_counted || room.admit(|| command.encoded_len()))
        };
        if !own.as_deref().is_none_or(has_room) {
            full.push(self.handle.store());
        }
        let Some(first) = full.first() else { return Ok(()) };
        let reason = format!(
            "the disk of store {first} is full: delete data, or give it more space; reads and \
             deletions are served"
        );
        let store_id = full.iter().map(|store| store.0.into()).collect();
        let disk_full = Some(errorpb::DiskFull { store_id, reason: reason.clone() });
        let error = errorpb::Error { disk_full, ..described(reason) };
        Err(Box::new(command.request().method().region_error(error)))
    }

    pub(crate) fn note_disk(&self, store: StoreId, level: DiskLevel) {
        let full = &mut self.disks.write().full;
        if level.is_full() {
            full.insert(store, (level, self.now_ms() + NOTICE_LIFE_MS));
        } else {
            full.remove(&store);
        }
    }

    pub(crate) fn tick_disks(&self) {
        let now_ms = self.now_ms();
        let mut disks = self.disks.write();
        disks.full.retain(|_, (_, until_ms)| *until_ms > now_ms);
        let Some(level) = disks.own.as_ref().map(|room| room.level()) else { return };
        let (told, told_ms) = disks.told;
        let is_due = if level.is_full() {
            level != told || now_ms >= told_ms + NOTICE_INTERVAL_MS
        } else {
            told.is_full()
        };
        if is_due {
            disks.told = (level, now_ms);
        }
        drop(disks);
        self.handle.set_disk_level(level);
        if is_due && self.handle.feature_level() >= NOTICE_FEATURE_LEVEL {
            let others = self.agent.store_overviews().into_iter().map(|store| store.id);
            for store in others.filter(|store| *store != self.handle.store()) {
                self.tell(store, &PeerCall::Disk(level));
            }
        }
    }
}
