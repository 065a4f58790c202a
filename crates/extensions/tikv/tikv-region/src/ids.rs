//! Ids of stores, regions and replicas.

use std::fmt;

use quorate_raft::{GroupId, NodeId};
use serde::{Deserialize, Serialize};

/// The low bits of a replica's id that name its store.
const STORE_BITS: u32 = 20;

/// The highest id of a store. The lowest is 1.
pub const STORE_ID_MAX: u32 = (1 << STORE_BITS) - 1;

/// The region that holds the cluster's placement data. It has tables of its own instead of a key
/// range, and neither splits nor merges.
pub const PLACEMENT_REGION: RegionId = RegionId(1);

/// One process with its engine and log. An id is never used for a second store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct StoreId(pub u32);

impl StoreId {
    /// The id of the store's node, for events that concern all of its replicas.
    pub fn node(self) -> NodeId {
        NodeId(u64::from(self.0))
    }

    /// Whether a store can have this id.
    pub fn is_valid(self) -> bool {
        (1..=STORE_ID_MAX).contains(&self.0)
    }
}

/// A region. An id is never used for a second region, and 0 for none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RegionId(pub u64);

impl RegionId {
    /// The region's Raft group.
    pub fn group(self) -> GroupId {
        GroupId(self.0)
    }
}

impl From<GroupId> for RegionId {
    fn from(group: GroupId) -> Self {
        Self(group.0)
    }
}

/// One replica of a region: a store and a generation. Raft knows members by this id, so a region
/// that returns to a store is a new member there, without the old one's votes and log.
///
/// The generation is the `conf_version` with which the replica joined. A split's children inherit
/// their parent's ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ReplicaId(pub u64);

impl ReplicaId {
    /// The replica on `store` that joins with this `conf_version`.
    pub fn new(store: StoreId, generation: u64) -> Self {
        Self(generation << STORE_BITS | u64::from(store.0 & STORE_ID_MAX))
    }

    /// The store that holds it.
    pub fn store(self) -> StoreId {
        StoreId(u32::try_from(self.0 & u64::from(STORE_ID_MAX)).unwrap_or_default())
    }

    /// The `conf_version` with which it joined.
    pub fn generation(self) -> u64 {
        self.0 >> STORE_BITS
    }

    /// Its id in Raft.
    pub fn member(self) -> NodeId {
        NodeId(self.0)
    }
}

impl From<NodeId> for ReplicaId {
    fn from(member: NodeId) -> Self {
        Self(member.0)
    }
}

impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for RegionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.store(), self.generation())
    }
}
