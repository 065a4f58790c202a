//! Estimating the sizes of the regions that this store leads, and finding their split keys.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use quorate_lsm::RangeSize;
use quorate_tikv_region::{BOUNDARY_BYTES_MAX, RegionDescriptor, RegionId};

use crate::{RegionStore, StoreError, disk::ranges_of};

/// The most regions that one tick measures.
const MEASURED_PER_TICK_MAX: usize = 64;
/// A region is measured again after writes of this fraction of the split size, and a new size is
/// reported when it differs by this fraction.
const PRECISION: u64 = 16;

impl RegionStore {
    pub(crate) fn note_written(&mut self, region: RegionId, bytes: u64) {
        let Some(replica) = self.replicas.get_mut(region).filter(|it| it.leads()) else { return };
        replica.unmeasured_bytes += bytes;
        if replica.unmeasured_bytes > self.config.split_bytes / PRECISION {
            self.upkeep.measure_soon(region);
        }
    }

    /// Takes a new split size, by which every region is measured again.
    pub(super) fn follow_split_size(&mut self) {
        let split_bytes = self.inbox.split_bytes.load(Relaxed);
        if ![0, self.config.split_bytes].contains(&split_bytes) {
            self.config.split_bytes = split_bytes;
            for replica in self.replicas.iter().filter(|it| it.leads()) {
                self.upkeep.measure_soon(replica.region());
            }
        }
    }

    pub(super) fn measure_some(&mut self) -> Result<(), StoreError> {
        for _ in 0..MEASURED_PER_TICK_MAX {
            let Some(region) = self.upkeep.unmeasured.pop_first() else { break };
            self.measure(region)?;
        }
        Ok(())
    }

    pub(super) fn measure(&mut self, region: RegionId) -> Result<(), StoreError> {
        let Some(replica) = self.replicas.get(region).filter(|it| it.leads()) else {
            return Ok(());
        };
        let (size, split_key) = match self.estimate(&replica.descriptor) {
            Ok(estimate) => estimate,
            Err(error) => return Self::note_read_error(region, error),
        };
        let Some(replica) = self.replicas.get_mut(region) else { return Ok(()) };
        replica.unmeasured_bytes = 0;
        let is_close =
            replica.size.is_some_and(|old| old.bytes.abs_diff(size.bytes) <= old.bytes / PRECISION);
        if !is_close || replica.split_key.is_some() != split_key.is_some() {
            if split_key.is_none() && size.bytes / 4 > self.config.split_bytes {
                let bytes = size.bytes;
                tracing::warn!(%region, bytes, "a region can't be split: no boundary lies between its keys");
            }
            (replica.size, replica.split_key) = (Some(size), split_key);
            self.changed(region);
        }
        Ok(())
    }

    /// The region's size and, if it is too large, the middle of its largest table.
    fn estimate(
        &self,
        region: &RegionDescriptor,
    ) -> Result<(RangeSize, Option<Bytes>), quorate_engine::Error> {
        let (mut total, mut largest) = (RangeSize { bytes: 0, keys: 0 }, None);
        for range in ranges_of(&*self.env.machine, region) {
            let size = self.engine.lsm.estimate(&range)?;
            total = RangeSize { bytes: total.bytes + size.bytes, keys: total.keys + size.keys };
            if largest.as_ref().is_none_or(|(bytes, _)| size.bytes > *bytes) {
                largest = Some((size.bytes, range));
            }
        }
        let is_large = total.bytes > self.config.split_bytes || total.keys > self.config.split_keys;
        let Some((_, range)) = largest.filter(|_| is_large) else { return Ok((total, None)) };
        let key = self.engine.lsm.split_key(&range)?;
        let key = key.map(|key| Bytes::from(self.env.machine.boundary(range.table, &key)));
        let is_usable = |key: &Bytes| {
            *key != region.start && region.contains(key) && key.len() <= BOUNDARY_BYTES_MAX
        };
        Ok((total, key.filter(is_usable)))
    }
}
