//! The ends that regions had at earlier versions, for clients that keep their bounds for ever.
//!
//! A split leaves a region its end, so only a merge takes room here.

use std::{collections::VecDeque, ops::RangeInclusive};

use bytes::Bytes;
use quorate_tikv_region::{RegionDescriptor, RegionId};

/// The most ends that are remembered. The oldest is forgotten first.
const FORMER_ENDS_MAX: usize = 4_096;

#[derive(Clone, Debug)]
struct FormerEnd {
    region: RegionId,
    versions: RangeInclusive<u64>,
    end: Bytes,
}

/// The ends of the descriptors that have left the region table.
#[derive(Clone, Debug, Default)]
pub(crate) struct FormerEnds(VecDeque<FormerEnd>);

impl FormerEnds {
    /// Remembers the end of `region`, which it has had since the version `since`.
    pub(crate) fn keep(&mut self, region: &RegionDescriptor, since: u64) {
        if self.0.len() == FORMER_ENDS_MAX {
            self.0.pop_front();
        }
        let versions = since..=region.epoch.version;
        // A key must not keep the message that brought it in memory.
        let end = Bytes::copy_from_slice(&region.end);
        self.0.push_back(FormerEnd { region: region.id, versions, end });
    }

    /// The first known version at which `region` had its present end, which is no longer a former
    /// one. The report of a split's left part displaces the region until its own report arrives.
    pub(crate) fn resume(&mut self, region: &RegionDescriptor) -> u64 {
        let at = self.0.iter().rposition(|it| it.region == region.id && it.end == region.end);
        let former = at.and_then(|at| self.0.remove(at));
        former.map_or(region.epoch.version, |it| *it.versions.start())
    }

    pub(crate) fn find(&self, region: RegionId, version: u64) -> Option<&Bytes> {
        let is_it = |it: &&FormerEnd| it.region == region && it.versions.contains(&version);
        self.0.iter().rev().find(is_it).map(|it| &it.end)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_tikv_region::StoreId;

    use super::*;
    use crate::RegionTable;

    fn region(id: u64, version: u64, start: &'static str, end: &'static str) -> RegionDescriptor {
        let mut region = RegionDescriptor::bootstrap(&[StoreId(1)].into(), &[]).remove(1);
        region.id = RegionId(id);
        region.epoch.version = version;
        region.start = start.into();
        region.end = end.into();
        region
    }

    #[test]
    fn table_knows_the_end_of_each_version_that_it_has_seen() {
        let mut table = RegionTable::default();
        for learned in [
            region(2, 3, "a", "m"),
            region(3, 3, "m", "z"),
            // Region 2 splits, and later absorbs region 3.
            region(4, 4, "a", "f"),
            region(2, 4, "f", "m"),
            region(2, 6, "f", "z"),
        ] {
            table.learn(&learned, Duration::ZERO);
        }
        let end = |id, version| table.end_at(RegionId(id), version).map(|it| it[0]);
        assert_eq!([end(2, 3), end(2, 4)], [Some(b'm'); 2]);
        assert_eq!([end(2, 6), end(3, 3)], [Some(b'z'); 2]);
        assert_eq!([end(2, 2), end(2, 5), end(2, 7), end(9, 3)], [None; 4]);
    }

    #[test]
    fn region_resumes_only_its_own_present_end() {
        let mut ends = FormerEnds::default();
        ends.keep(&region(2, 4, "a", "m"), 3);
        assert_eq!(ends.resume(&region(2, 6, "a", "z")), 6);
        assert_eq!(ends.resume(&region(3, 6, "a", "m")), 6);
        assert_eq!(ends.resume(&region(2, 6, "f", "m")), 3);
    }

    #[test]
    fn oldest_former_end_is_forgotten() {
        let mut ends = FormerEnds::default();
        (0..=FORMER_ENDS_MAX as u64).for_each(|id| ends.keep(&region(id, 1, "a", "b"), 1));
        assert!(ends.find(RegionId(0), 1).is_none() && ends.find(RegionId(1), 1).is_some());
    }
}
