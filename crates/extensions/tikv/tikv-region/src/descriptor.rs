//! A region's descriptor at one index of its log: range, epoch and replicas.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_raft::Membership;
use serde::{Deserialize, Serialize};

use crate::{PLACEMENT_REGION, RegionId, ReplicaId, StoreId};

/// The longest boundary of a region: a key of 8 KiB in memcomparable form, with room to spare.
pub const BOUNDARY_BYTES_MAX: usize = 10 << 10;

/// Counts a region's changes. Neither number ever falls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RegionEpoch {
    /// Rises with each split and merge, and when a merge is abandoned.
    pub version: u64,
    /// Rises by one with each applied membership entry.
    pub conf_version: u64,
}

/// A region at one applied index of its log. Every descriptor is committed, but may be outdated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionDescriptor {
    /// The region.
    pub id: RegionId,
    /// Its first key.
    pub start: Bytes,
    /// The first key after it; empty for the last region.
    pub end: Bytes,
    /// Its epoch.
    pub epoch: RegionEpoch,
    /// Its replicas, as [`ReplicaId`]s. A store has at most one.
    pub members: Membership,
}

impl RegionDescriptor {
    /// The first regions of a cluster, each with a voter on every store: the placement region, and
    /// the key space cut at `boundaries`, which ascend. Their ids count up from 1.
    pub fn bootstrap(stores: &BTreeSet<StoreId>, boundaries: &[Bytes]) -> Vec<Self> {
        let voters = stores.iter().map(|store| ReplicaId::new(*store, 1).member());
        let members = Membership::of_voters(voters);
        let open = Bytes::new();
        let starts = std::iter::once(&open).chain(boundaries);
        let ranges = starts.zip(boundaries.iter().chain([&open]));
        let ranges = std::iter::once((&open, &open)).chain(ranges);
        let region = |(id, (start, end)): (u64, (&Bytes, &Bytes))| Self {
            id: RegionId(id),
            start: start.clone(),
            end: end.clone(),
            epoch: RegionEpoch { version: 1, conf_version: 1 },
            members: members.clone(),
        };
        (PLACEMENT_REGION.0..).zip(ranges).map(region).collect()
    }

    /// Whether it has a key range. Only the placement region has none.
    pub fn has_range(&self) -> bool {
        self.id != PLACEMENT_REGION
    }

    /// Whether `key` lies in its range.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.has_range() && *key >= *self.start && (self.end.is_empty() || *key < *self.end)
    }

    /// Whether the two ranges share a key.
    pub fn overlaps(&self, other: &Self) -> bool {
        other.has_range()
            && self.has_range()
            && (self.contains(&other.start) || other.contains(&self.start))
    }

    /// Whether one range ends where the other starts.
    pub fn is_adjacent(&self, other: &Self) -> bool {
        let touches = |left: &Self, right: &Self| !left.end.is_empty() && left.end == right.start;
        self.has_range() && other.has_range() && (touches(self, other) || touches(other, self))
    }

    /// All replicas, learners too, in the order of their ids.
    pub fn replicas(&self) -> impl Iterator<Item = ReplicaId> + use<> {
        self.members.members().into_iter().map(ReplicaId::from)
    }

    /// The replica on `store`.
    pub fn replica_on(&self, store: StoreId) -> Option<ReplicaId> {
        self.replicas().find(|replica| replica.store() == store)
    }

    /// The stores of its voters. During a joint change, those of the new voters.
    pub fn voter_stores(&self) -> BTreeSet<StoreId> {
        self.members.voters.iter().map(|member| ReplicaId::from(*member).store()).collect()
    }

    /// Whether all replicas are voters and no joint change is under way.
    pub fn has_only_voters(&self) -> bool {
        self.members.learners.is_empty() && self.members.voters_outgoing.is_empty()
    }

    /// Whether this descriptor proves that `replica` is no member and never will be one.
    pub fn excludes(&self, replica: ReplicaId) -> bool {
        self.epoch.conf_version >= replica.generation() && !self.members.contains(replica.member())
    }

    /// The reason why this descriptor is invalid, if it is. For descriptors from outside.
    pub fn problem(&self) -> Option<&'static str> {
        let stores: BTreeSet<StoreId> = self.replicas().map(ReplicaId::store).collect();
        let joined =
            |replica: ReplicaId| (1..=self.epoch.conf_version).contains(&replica.generation());
        let rules = [
            (self.id.0 != 0, "the region's id is 0"),
            (self.end.is_empty() || self.start < self.end, "the range is empty"),
            (self.start.len().max(self.end.len()) <= BOUNDARY_BYTES_MAX, "a boundary is too long"),
            (
                self.has_range() || (self.start.is_empty() && self.end.is_empty()),
                "the placement region has a range",
            ),
            (!self.members.voters.is_empty(), "there is no voter"),
            (stores.len() == self.replicas().count(), "a store has two replicas"),
            (stores.iter().all(|store| store.is_valid()), "a replica is on store 0"),
            (self.replicas().all(joined), "a replica's generation is beyond the epoch"),
        ];
        rules.into_iter().find_map(|(holds, what)| (!holds).then_some(what))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Regions 1 to 4 on stores 1 to 3, cut at `g` and `p`.
    pub(crate) fn bootstrapped() -> Vec<RegionDescriptor> {
        RegionDescriptor::bootstrap(&[1, 2, 3].map(StoreId).into(), &["g".into(), "p".into()])
    }

    #[test]
    fn initial_regions_tile_the_key_space() {
        let regions = bootstrapped();
        assert_eq!(regions.iter().map(|region| region.id.0).collect::<Vec<_>>(), [1, 2, 3, 4]);
        assert!(regions.iter().all(|region| region.problem().is_none()));
        for (key, id) in [("", 2), ("f", 2), ("g", 3), ("p", 4), ("zz", 4)] {
            let holders = regions.iter().filter(|region| region.contains(key.as_bytes()));
            assert_eq!(holders.map(|region| region.id.0).collect::<Vec<_>>(), [id]);
        }
        for one in &regions {
            for other in &regions {
                assert_eq!(one.overlaps(other), one == other && one.has_range());
                let neighbours = one.id.0.abs_diff(other.id.0) == 1 && one.id.min(other.id).0 > 1;
                assert_eq!(one.is_adjacent(other), neighbours);
            }
        }
    }

    #[test]
    fn old_descriptor_does_not_exclude_a_later_replica() {
        let region = bootstrapped().remove(1);
        assert!(!region.excludes(ReplicaId::new(StoreId(1), 1)));
        assert!(region.excludes(ReplicaId::new(StoreId(4), 1)));
        assert!(!region.excludes(ReplicaId::new(StoreId(4), 2)));
    }

    #[test]
    fn impossible_descriptors_are_named() {
        let mut region = bootstrapped().remove(2);
        region.epoch.conf_version = 2;
        region.members.learners.insert(ReplicaId::new(StoreId(1), 2).member());
        assert_eq!(region.problem(), Some("a store has two replicas"));
        region.end = "a".into();
        assert_eq!(region.problem(), Some("the range is empty"));
    }
}
