//! The names of the regions' objects, and the timestamps that they make restorable.

use std::ops::RangeInclusive;

use quorate_archive_target::{list_all, visit_all};
use quorate_tikv_client::physical_ms;

use super::RegionArchive;
use crate::error::Result;

pub(super) const BASES: &str = "bases/";
pub(super) const CHANGES: &str = "changes/";
pub(super) const PARTS: &str = "parts/";
pub(super) const EXPECTED: &str = "expected";

/// The two numbers in an object's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry {
    /// That of a base, the last of an increment, or the stamp of a part's bundle.
    pub(super) timestamp: u64,
    /// When the base was sealed, the timestamp after which the increment begins, or the part's
    /// number.
    pub(super) other: u64,
}

impl Entry {
    pub(super) fn name(self, folder: &str) -> String {
        format!("{folder}{:020}-{:020}", self.timestamp, self.other)
    }

    pub(super) fn parse(name: &str) -> Option<Self> {
        let (timestamp, other) = name.split_once('-')?;
        let entry = Self { timestamp: timestamp.parse().ok()?, other: other.parse().ok()? };
        (entry.name("") == name).then_some(entry)
    }
}

/// The newest of the ascending `bases` that was complete `retention` before the last one began. A
/// step from one base to the next counts as `step_max` at most.
pub(super) fn oldest_needed(bases: &[Entry], retention: u64, step_max: u64) -> Option<&Entry> {
    let newest = bases.last()?.timestamp;
    let mut later = newest;
    let mut age = 0;
    bases.iter().rfind(|base| {
        age += (later - base.timestamp).min(step_max);
        later = base.timestamp;
        age >= retention && newest.saturating_sub(base.other) >= retention
    })
}

/// The regions' bases and increments in one history.
#[derive(Clone, Debug)]
pub struct RegionCatalog {
    pub(super) bases: Vec<Entry>,
    pub(super) increments: Vec<Entry>,
    is_expected: bool,
}

/// A restorable timestamp, with the objects that lead to it.
#[derive(Clone, Debug)]
pub struct RegionRestorePoint {
    /// Transactional keys are restored as of this timestamp.
    pub timestamp: u64,
    /// The states that were sealed up to this timestamp are restored.
    pub sealed_max: u64,
    pub(super) base: Entry,
    pub(super) increments: Vec<Entry>,
    /// The catalog with only the earlier bases.
    pub(super) others: RegionCatalog,
}

impl RegionArchive {
    /// Lists the bases and increments.
    ///
    /// # Errors
    /// The target's.
    pub fn catalog(&self) -> Result<RegionCatalog> {
        let is_expected = self.target.get(&self.name(EXPECTED))?.is_some();
        let bases = self.entries(BASES, 0)?;
        let prefix = self.name(CHANGES);
        let splits: Vec<_> =
            bases.iter().map(|it| format!("{prefix}{:020}", it.timestamp)).collect();
        let names = self.target.list_split(&prefix, &splits)?;
        let increments = names.iter().filter_map(|name| Entry::parse(name.strip_prefix(&prefix)?));
        Ok(RegionCatalog { bases, increments: increments.collect(), is_expected })
    }

    /// Like [`Self::catalog`], but each run of increments without a hole counts as one, so that its
    /// memory does not grow with the history's age. The `damaged` ones stay single. Returns the
    /// number of increments too.
    pub(super) fn scan_catalog(&self, damaged: &[String]) -> Result<(RegionCatalog, usize)> {
        let bases = self.entries(BASES, 0)?;
        let prefix = self.name(CHANGES);
        let named = damaged.iter().filter_map(|it| Entry::parse(it.strip_prefix(&prefix)?));
        let apart: Vec<_> = named.collect();
        let mut increments = Vec::<Entry>::new();
        let mut count = 0;
        visit_all(&*self.target, &prefix, &mut |name| {
            let Some(next) = Entry::parse(name) else { return };
            let before = increments.pop_if(|before| {
                before.timestamp == next.other && !apart.contains(before) && !apart.contains(&next)
            });
            increments.push(Entry { other: before.unwrap_or(next).other, ..next });
            count += 1;
        })?;
        Ok((RegionCatalog { bases, increments, is_expected: true }, count))
    }

    /// The base of the timestamp `base`, if the target lists it and all increments from there up to
    /// `timestamp`.
    pub(super) fn base_leading_to(&self, base: u64, timestamp: u64) -> Result<Option<Entry>> {
        let bases = self.entries(BASES, base)?;
        let increments = self.entries(CHANGES, base)?;
        let catalog = RegionCatalog { bases, increments, is_expected: true };
        let end = |first| catalog.chain(first).last().map_or(base, |last| last.timestamp);
        Ok(catalog
            .bases
            .first()
            .copied()
            .filter(|it| it.timestamp == base && end(*it) >= timestamp))
    }

    /// The objects of a folder from `timestamp` on, ascending.
    pub(super) fn entries(&self, folder: &str, timestamp: u64) -> Result<Vec<Entry>> {
        let prefix = self.name(folder);
        let names = list_all(&*self.target, &prefix, &format!("{prefix}{timestamp:020}"))?;
        Ok(names.iter().filter_map(|name| Entry::parse(name.strip_prefix(&prefix)?)).collect())
    }
}

impl RegionCatalog {
    /// Whether the cluster had regions to archive.
    pub fn has_regions(&self) -> bool {
        self.is_expected || !self.bases.is_empty() || !self.increments.is_empty()
    }

    /// The last timestamp that any object covers, restorable or not.
    pub fn end(&self) -> Option<u64> {
        let base = self.bases.last().map(|base| base.timestamp);
        self.increments.last().map(|last| last.timestamp).max(base)
    }

    /// Leaves out what was read after `time_ms`, as when two clusters have written from then on.
    pub fn cut_after(&mut self, time_ms: u64) {
        self.bases.retain(|base| physical_ms(base.other) <= time_ms);
        self.increments.retain(|increment| physical_ms(increment.timestamp) <= time_ms);
    }

    /// Whether archiving has gone on after `timestamp`.
    pub fn has_increment_after(&self, timestamp: u64) -> bool {
        self.increments.last().is_some_and(|last| last.timestamp > timestamp)
    }

    /// The restorable timestamps, ascending, with a gap between any two ranges.
    pub fn ranges(&self) -> Vec<RangeInclusive<u64>> {
        let range = |(base, chain): (Entry, Vec<Entry>)| Some(base.other..=chain.last()?.timestamp);
        self.chains().into_iter().filter_map(range).collect()
    }

    /// The first base of each range, and its increments.
    pub(super) fn chains(&self) -> Vec<(Entry, Vec<Entry>)> {
        let mut chains = Vec::new();
        let mut covered = 0;
        for base in &self.bases {
            if base.timestamp < covered {
                continue;
            }
            let chain: Vec<_> = self.chain(*base).collect();
            if let Some(last) = chain.last().filter(|last| base.other <= last.timestamp) {
                covered = last.timestamp;
                chains.push((*base, chain));
            }
        }
        chains
    }

    /// The way to `timestamp`, if it is in a range.
    pub fn restore_point(&self, timestamp: u64) -> Option<RegionRestorePoint> {
        let base = *self.bases.iter().rfind(|base| base.other <= timestamp)?;
        let mut increments = Vec::new();
        for increment in self.chain(base) {
            increments.push(increment);
            if increment.timestamp >= timestamp {
                let mut others = self.clone();
                others.bases.retain(|other| *other < base);
                let sealed_max = timestamp;
                return Some(RegionRestorePoint {
                    timestamp,
                    sealed_max,
                    base,
                    increments,
                    others,
                });
            }
        }
        None
    }

    #[cfg(test)]
    pub(super) fn of(bases: Vec<Entry>, increments: Vec<Entry>) -> Self {
        Self { bases, increments, is_expected: true }
    }

    /// The increments that follow a base without a gap. Those of two writers may overlap.
    fn chain(&self, base: Entry) -> impl Iterator<Item = Entry> {
        let mut covered = base.timestamp;
        let first = self.increments.partition_point(|it| it.timestamp <= covered);
        self.increments.iter().skip(first).copied().filter(move |increment| {
            let continues = increment.other <= covered && covered < increment.timestamp;
            if continues {
                covered = increment.timestamp;
            }
            continues
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn catalog(bases: &[(u64, u64)], increments: &[(u64, u64)]) -> RegionCatalog {
        let bases = bases.iter().map(|&(timestamp, other)| Entry { timestamp, other }).collect();
        let increments = increments.iter().map(|&(other, timestamp)| Entry { timestamp, other });
        RegionCatalog::of(bases, increments.collect())
    }

    #[test]
    fn gap_in_the_regions_increments_ends_a_range_until_the_next_base() {
        let increments = [(10, 20), (20, 30), (20, 33), (33, 40), (50, 60), (60, 70), (70, 80)];
        let catalog = catalog(&[(12, 15), (22, 24), (45, 52), (61, 65), (79, 85)], &increments);
        let ranges = catalog.ranges();
        assert_eq!(ranges, [15..=40, 65..=80]);
        for timestamp in 0..100 {
            let is_inside = ranges.iter().any(|range| range.contains(&timestamp));
            assert_eq!(catalog.restore_point(timestamp).is_some(), is_inside, "{timestamp}");
        }
        let restore_point = catalog.restore_point(35).unwrap();
        let ends: Vec<_> = restore_point.increments.iter().map(|it| it.timestamp).collect();
        assert_eq!((restore_point.base.timestamp, &ends[..]), (22, &[30, 33, 40][..]));
    }

    #[test]
    fn regions_after_a_cut_are_not_restorable() {
        let [a, b, c, d] = [1, 2, 3, 4].map(|time_ms| time_ms << 18);
        let mut catalog = catalog(&[(a, a), (b, d)], &[(a, b), (b, c), (c, d)]);
        catalog.cut_after(3);
        assert_eq!((catalog.ranges(), catalog.bases.len()), (vec![a..=c], 1));
    }

    #[test]
    fn jump_of_the_clock_counts_as_one_step_of_the_regions_retention() {
        let bases = catalog(&[(10, 11), (20, 21), (30, 38), (40, 41), (9000, 9001)], &[]).bases;
        let oldest = |bases, retention| oldest_needed(bases, retention, 10).map(|it| it.timestamp);
        assert_eq!([10, 25, 41].map(|age| oldest(&bases, age)), [Some(40), Some(20), None]);
        assert_eq!(oldest(&bases[..4], 5), Some(20), "a base counts from its completion");
    }
}
