//! Regions in key order.

use std::{collections::BTreeMap, ops::Bound};

use bytes::Bytes;

use crate::{RegionDescriptor, RegionId};

/// The ranges of regions that don't overlap. There may be gaps between them.
#[derive(Clone, Debug, Default)]
pub struct RangeIndex {
    /// Each region's end and id, by its start.
    by_start: BTreeMap<Bytes, (Bytes, RegionId)>,
}

impl RangeIndex {
    /// Adds a region. The caller has removed those that it overlaps.
    pub fn insert(&mut self, region: &RegionDescriptor) {
        if region.has_range() {
            self.by_start.insert(region.start.clone(), (region.end.clone(), region.id));
        }
    }

    /// Removes a region that was added with this range.
    pub fn remove(&mut self, region: &RegionDescriptor) {
        if self.by_start.get(&region.start).is_some_and(|(_, id)| *id == region.id) {
            self.by_start.remove(&region.start);
        }
    }

    /// The keys at which a region or a gap begins, ascending. The first is the empty key.
    pub fn bounds(&self) -> Vec<Bytes> {
        let mut bounds = vec![Bytes::new()];
        for bound in self.by_start.iter().flat_map(|(start, (end, _))| [start, end]) {
            if !bound.is_empty() && bounds.last() != Some(bound) {
                bounds.push(bound.clone());
            }
        }
        bounds
    }

    /// The region that contains `key`.
    pub fn find(&self, key: &[u8]) -> Option<RegionId> {
        let upto = (Bound::Unbounded, Bound::Included(key));
        let (_, (end, id)) = self.by_start.range::<[u8], _>(upto).next_back()?;
        (end.is_empty() || *key < **end).then_some(*id)
    }

    /// The region that contains the keys just below `key`.
    pub fn before(&self, key: &[u8]) -> Option<RegionId> {
        let below = (Bound::Unbounded, Bound::Excluded(key));
        let (_, (end, id)) = self.by_start.range::<[u8], _>(below).next_back()?;
        (end.is_empty() || *key <= **end).then_some(*id)
    }

    /// The region without an end.
    pub fn last(&self) -> Option<RegionId> {
        let (_, (end, id)) = self.by_start.last_key_value()?;
        end.is_empty().then_some(*id)
    }

    /// The regions that overlap `[start, end)`, in key order. An empty `end` is unbounded.
    pub fn overlapping<'a>(
        &'a self,
        start: &'a [u8],
        end: &'a [u8],
    ) -> impl Iterator<Item = RegionId> + 'a {
        let is_inside = move |key: &[u8]| end.is_empty() || key < end;
        let later = self.by_start.range::<[u8], _>((Bound::Excluded(start), Bound::Unbounded));
        let later = later.take_while(move |(key, _)| is_inside(key)).map(|(_, (_, id))| *id);
        self.find(start).filter(|_| is_inside(start)).into_iter().chain(later)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::descriptor::tests::bootstrapped;

    #[test]
    fn lookups_respect_gaps_and_open_ends() {
        let mut index = RangeIndex::default();
        for region in &bootstrapped() {
            index.insert(region);
        }
        let ids = |index: &RangeIndex, start: &str, end: &str| -> Vec<u64> {
            index.overlapping(start.as_bytes(), end.as_bytes()).map(|id| id.0).collect()
        };
        assert_eq!(ids(&index, "", ""), [2, 3, 4]);
        assert_eq!(ids(&index, "g", "p"), [3]);
        assert_eq!(ids(&index, "h", "h"), [0_u64; 0]);
        assert_eq!((index.before(b"g"), index.before(b"")), (Some(RegionId(2)), None));
        assert_eq!(index.bounds(), ["", "g", "p"]);
        index.remove(&bootstrapped().remove(2));
        assert_eq!(index.bounds(), ["", "g", "p"], "a gap begins at the end of a region");
        assert_eq!(ids(&index, "h", "q"), [4]);
        assert_eq!((index.find(b"g"), index.before(b"p")), (None, None));
        assert_eq!(index.find(b"zz"), Some(RegionId(4)));
    }
}
