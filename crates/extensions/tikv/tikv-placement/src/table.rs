//! The region table: the newest known descriptor and leader of every region.
//!
//! Each store's reports arrive in order, but those of different stores in any order. Of two
//! descriptors of one region the higher epoch wins, and of two regions that overlap the higher
//! version. So ranges never overlap, and a current descriptor is never displaced. There is a hole
//! while only a part of a split has been reported.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use quorate_tikv_region::{RangeIndex, RegionDescriptor, RegionId, ReplicaId, StoreId};
use serde::{Deserialize, Serialize};

use crate::former_ends::FormerEnds;

/// A store's report of one of its replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionReport {
    /// The region as the replica has applied it.
    pub descriptor: RegionDescriptor,
    /// The replica.
    pub replica: ReplicaId,
    /// Its term.
    pub term: u64,
    /// The leader of that term, if it knows one.
    pub leader: Option<ReplicaId>,
    /// The replica's measurements, if it leads.
    pub measured: LeaderReport,
}

/// The data that only a region's leader has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderReport {
    /// The estimated bytes and keys.
    pub size: Option<(u64, u64)>,
    /// The split key, if the region is too large.
    pub split_key: Option<Bytes>,
    /// Whether it takes part in a merge.
    pub is_merging: bool,
}

/// A region in the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionEntry {
    /// Its newest known descriptor.
    pub descriptor: Arc<RegionDescriptor>,
    /// The highest known term.
    pub term: u64,
    /// A leader's latest measurements of this range.
    pub measured: LeaderReport,
    /// When the table first saw this range.
    pub range_since: Duration,
    /// The time until which the scheduler does not change a client's placement.
    pub manual_until: Duration,
    leader: Option<ReplicaId>,
    /// The first known version at which the region had this end.
    end_since: u64,
}

impl RegionEntry {
    /// The leader of `term`, unless it has stepped down or been removed. Its store may be down.
    pub fn leader(&self) -> Option<ReplicaId> {
        self.leader.filter(|leader| self.descriptor.members.contains(leader.member()))
    }

    fn take_leadership(&mut self, report: &RegionReport) {
        let leads = report.leader == Some(report.replica);
        // Within a term only the leader's own report counts: a follower may miss that it stepped
        // down.
        let is_own_word = leads || self.leader == Some(report.replica);
        if report.term > self.term || (report.term == self.term && is_own_word) {
            (self.term, self.leader) = (report.term, report.leader);
        }
        let is_same_range = report.descriptor.epoch.version == self.descriptor.epoch.version;
        if leads && report.term == self.term && is_same_range {
            let size = report.measured.size.or(self.measured.size);
            self.measured = LeaderReport { size, ..report.measured.clone() };
        }
    }
}

/// A store's share of the regions that have a range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreCounts {
    /// Its voters.
    pub voters: usize,
    /// Its leaders.
    pub leaders: usize,
}

/// All known regions.
#[derive(Clone, Debug, Default)]
pub struct RegionTable {
    entries: BTreeMap<RegionId, RegionEntry>,
    ranges: RangeIndex,
    counts: BTreeMap<StoreId, StoreCounts>,
    /// The regions with a replica on each store: learners and the placement region too.
    by_store: BTreeMap<StoreId, BTreeSet<RegionId>>,
    /// The regions with a split key.
    oversized: BTreeSet<RegionId>,
    /// The regions whose replica each store has last reported as damaged.
    damaged: BTreeMap<StoreId, BTreeSet<RegionId>>,
    former_ends: FormerEnds,
}

impl RegionTable {
    /// Records a store's report.
    pub fn report(&mut self, report: &RegionReport, now: Duration) {
        self.learn(&report.descriptor, now);
        if let Some(mut entry) = self.remove(report.descriptor.id) {
            entry.take_leadership(report);
            self.insert(entry);
        }
    }

    /// Records a committed descriptor, unless a newer one is known.
    pub fn learn(&mut self, region: &RegionDescriptor, now: Duration) {
        if self.get(region.id).is_some_and(|old| old.descriptor.epoch >= region.epoch) {
            return;
        }
        let overlapping = self.overlapping(&region.start, &region.end);
        let others = overlapping.filter(|it| region.has_range() && it.descriptor.id != region.id);
        let mut displaced = Vec::new();
        for other in others {
            if other.descriptor.epoch.version >= region.epoch.version {
                return;
            }
            displaced.push(other.descriptor.id);
        }
        for id in displaced {
            if let Some(old) = self.remove(id) {
                self.unlist(&old.descriptor);
                self.former_ends.keep(&old.descriptor, old.end_since);
            }
        }
        let mut entry = RegionEntry {
            descriptor: Arc::new(region.clone()),
            term: 0,
            measured: LeaderReport::default(),
            range_since: now,
            manual_until: Duration::ZERO,
            leader: None,
            end_since: region.epoch.version,
        };
        if let Some(old) = self.remove(region.id) {
            self.unlist(&old.descriptor);
            (entry.term, entry.leader) = (old.term, old.leader);
            entry.manual_until = old.manual_until;
            if old.descriptor.epoch.version == region.epoch.version {
                (entry.measured, entry.range_since) = (old.measured, old.range_since);
            }
            if old.descriptor.end == region.end {
                entry.end_since = old.end_since;
            } else {
                self.former_ends.keep(&old.descriptor, old.end_since);
            }
        } else {
            entry.end_since = self.former_ends.resume(region);
        }
        for replica in region.replicas() {
            self.by_store.entry(replica.store()).or_default().insert(region.id);
        }
        self.insert(entry);
    }

    /// Keeps the scheduler from balancing or merging a region for a while.
    pub fn mark_manual(&mut self, region: RegionId, until: Duration) {
        self.entries.entry(region).and_modify(|entry| entry.manual_until = until);
    }

    /// Replaces the list of a store's damaged replicas.
    pub fn set_damaged(&mut self, store: StoreId, regions: BTreeSet<RegionId>) {
        self.damaged.insert(store, regions);
        self.damaged.retain(|_, regions| !regions.is_empty());
    }

    /// Whether the region's replica on `store` is known to be damaged.
    pub fn is_damaged(&self, region: RegionId, store: StoreId) -> bool {
        self.damaged.get(&store).is_some_and(|regions| regions.contains(&region))
    }

    /// The replicas that were reported as damaged. Some may have been removed since.
    pub fn damaged(&self) -> impl Iterator<Item = (StoreId, RegionId)> {
        self.damaged.iter().flat_map(|(store, regions)| regions.iter().map(|it| (*store, *it)))
    }

    /// A region by its id.
    pub fn get(&self, region: RegionId) -> Option<&RegionEntry> {
        self.entries.get(&region)
    }

    /// The end that a region had at `version`, if this table has seen it. The region may be gone.
    pub fn end_at(&self, region: RegionId, version: u64) -> Option<&Bytes> {
        let has_it = |it: &&RegionEntry| {
            it.descriptor.has_range()
                && (it.end_since..=it.descriptor.epoch.version).contains(&version)
        };
        let present = self.get(region).filter(has_it).map(|it| &it.descriptor.end);
        present.or_else(|| self.former_ends.find(region, version))
    }

    /// The region that contains `key`.
    pub fn find(&self, key: &[u8]) -> Option<&RegionEntry> {
        self.get(self.ranges.find(key)?)
    }

    /// The region that contains the keys just below `key`.
    pub fn before(&self, key: &[u8]) -> Option<&RegionEntry> {
        self.get(self.ranges.before(key)?)
    }

    /// The region without an end.
    pub fn last(&self) -> Option<&RegionEntry> {
        self.get(self.ranges.last()?)
    }

    /// The first `limit` regions that overlap `[start, end)`; `None` if there is a hole among them.
    pub fn scan<'a>(
        &'a self,
        start: &'a [u8],
        end: &'a [u8],
        limit: usize,
    ) -> Option<Vec<&'a RegionEntry>> {
        let mut found = Vec::new();
        let mut key = start;
        while found.len() < limit && (end.is_empty() || key < end) {
            let entry = self.find(key)?;
            found.push(entry);
            key = &entry.descriptor.end;
            if key.is_empty() {
                break;
            }
        }
        Some(found)
    }

    /// A store's voters and leaders.
    pub fn counts(&self, store: StoreId) -> StoreCounts {
        self.counts.get(&store).copied().unwrap_or_default()
    }

    /// The number of regions with a replica of any kind on a store, the placement region included.
    pub fn replicas_on(&self, store: StoreId) -> usize {
        self.by_store.get(&store).map_or(0, BTreeSet::len)
    }

    /// Those regions, each once, beginning after `region` and wrapping around.
    pub fn on_store_after(
        &self,
        store: StoreId,
        region: RegionId,
    ) -> impl Iterator<Item = &RegionEntry> {
        let ids = self.by_store.get(&store).into_iter().flat_map(move |ids| {
            ids.range((Bound::Excluded(region), Bound::Unbounded)).chain(ids.range(..=region))
        });
        ids.filter_map(|id| self.get(*id))
    }

    /// Whether every key has a region, and the placement region is known.
    pub fn is_complete(&self) -> bool {
        self.get(quorate_tikv_region::PLACEMENT_REGION).is_some()
            && self.scan(b"", b"", usize::MAX).is_some()
    }

    /// The stores that have a replica.
    pub fn stores(&self) -> impl Iterator<Item = StoreId> {
        self.by_store.keys().copied()
    }

    /// Every region once, beginning after `region` and wrapping around.
    pub(crate) fn cycle_after(&self, region: RegionId) -> impl Iterator<Item = &RegionEntry> {
        let later = self.entries.range((Bound::Excluded(region), Bound::Unbounded));
        later.chain(self.entries.range(..=region)).map(|(_, entry)| entry)
    }

    pub(crate) fn oversized(&self) -> impl Iterator<Item = &RegionEntry> {
        self.oversized.iter().filter_map(|id| self.get(*id))
    }

    /// The regions that overlap `[start, end)`, in key order. Holes are passed over.
    pub fn overlapping<'a>(
        &'a self,
        start: &'a [u8],
        end: &'a [u8],
    ) -> impl Iterator<Item = &'a RegionEntry> {
        self.ranges.overlapping(start, end).filter_map(|id| self.get(id))
    }

    fn unlist(&mut self, region: &RegionDescriptor) {
        for store in region.replicas().map(ReplicaId::store) {
            let ids = self.by_store.entry(store).or_default();
            ids.remove(&region.id);
            if ids.is_empty() {
                self.by_store.remove(&store);
            }
        }
    }

    fn insert(&mut self, entry: RegionEntry) {
        let id = entry.descriptor.id;
        self.ranges.insert(&entry.descriptor);
        self.count(&entry, |count| *count += 1);
        if entry.measured.split_key.is_some() {
            self.oversized.insert(id);
        }
        self.entries.insert(id, entry);
    }

    fn remove(&mut self, region: RegionId) -> Option<RegionEntry> {
        let entry = self.entries.remove(&region)?;
        self.ranges.remove(&entry.descriptor);
        self.count(&entry, |count| *count -= 1);
        self.oversized.remove(&region);
        Some(entry)
    }

    fn count(&mut self, entry: &RegionEntry, change: impl Fn(&mut usize)) {
        if !entry.descriptor.has_range() {
            return;
        }
        for voter in &entry.descriptor.members.voters {
            change(&mut self.counts.entry(ReplicaId::from(*voter).store()).or_default().voters);
        }
        if let Some(leader) = entry.leader() {
            change(&mut self.counts.entry(leader.store()).or_default().leaders);
        }
    }
}
