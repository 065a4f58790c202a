//! Estimating the sizes of the regions that this store leads, and finding their split keys.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use quorate_lsm::{RangeSize, TableRange};
use quorate_tikv_region::{BOUNDARY_BYTES_MAX, RegionDescriptor, RegionId};

use crate::{RegionStore, StoreError, disk::ranges_of};

/// The most regions that one tick measures.
const MEASURED_PER_TICK_MAX: usize = 64;
/// A region is measured again after writes of this fraction of the split size, and a new size is
/// reported when it differs by this fraction.
const PRECISION: u64 = 16;
/// The most halvings of a table in the search for the end of a key's versions.
const BISECTIONS_MAX: usize = 24;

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

    /// The region's size and, if it is too large, the middle of its largest table. If the first
    /// key's versions reach beyond that, the region is split behind them.
    fn estimate(
        &self,
        region: &RegionDescriptor,
    ) -> Result<(RangeSize, Option<Bytes>), quorate_engine::Error> {
        let mut total = RangeSize { bytes: 0, keys: 0 };
        let mut largest = None;
        for range in ranges_of(&*self.env.machine, region) {
            let size = self.engine.lsm.estimate(&range)?;
            total = RangeSize { bytes: total.bytes + size.bytes, keys: total.keys + size.keys };
            if largest.as_ref().is_none_or(|(bytes, _)| size.bytes > *bytes) {
                largest = Some((size.bytes, range));
            }
        }
        let is_large = total.bytes > self.config.split_bytes || total.keys > self.config.split_keys;
        let Some((_, range)) = largest.filter(|_| is_large) else { return Ok((total, None)) };
        let middle = self.engine.lsm.split_key(&range)?;
        if let Some(boundary) = middle.and_then(|key| self.inner_boundary(region, &range, &key)) {
            return Ok((total, Some(boundary)));
        }
        let mut boundaries = Vec::new();
        for range in ranges_of(&*self.env.machine, region) {
            boundaries.extend(self.first_boundary(region, range)?);
        }
        Ok((total, boundaries.into_iter().min()))
    }

    /// The first boundary inside `region` that a key of `range` has, about.
    fn first_boundary(
        &self,
        region: &RegionDescriptor,
        mut range: TableRange,
    ) -> Result<Option<Bytes>, quorate_engine::Error> {
        let mut first = None;
        for _ in 0..BISECTIONS_MAX {
            let Some(key) = self.engine.lsm.split_key(&range)? else { break };
            if let Some(boundary) = self.inner_boundary(region, &range, &key) {
                first = Some(boundary);
                range.end = Some(key);
            } else {
                range.start = key;
            }
        }
        Ok(first)
    }

    /// The boundary before a stored key of `range`, if `region` can be split there.
    fn inner_boundary(
        &self,
        region: &RegionDescriptor,
        range: &TableRange,
        key: &[u8],
    ) -> Option<Bytes> {
        let boundary = Bytes::from(self.env.machine.boundary(range.table, key));
        let is_inside = boundary != region.start && region.contains(&boundary);
        (is_inside && boundary.len() <= BOUNDARY_BYTES_MAX).then_some(boundary)
    }
}
