//! The rules of regions. A region is a Raft group with a key range and an epoch.
//!
//! | Module | Decides |
//! |---|---|
//! | `descriptor` | what a region is, and when a replica is known to be removed |
//! | `admin` | what a split or a step of a merge does to a region when its entry is applied |
//! | `placing` | the next membership on the way to a set of stores |
//! | `recovery` | which survivor takes each range after a lost majority |
//! | `range_index` | which regions overlap a range |
//! | `codec` | the bytes of records and messages |
//!
//! Invariants that these rules keep:
//! - The regions' newest descriptors tile the key space.
//! - Of two different descriptors that cover a key, the later one has the higher `version`.
//! - A replica's id is never used for a second replica of its region.
//!
//! This crate has no storage, network or clock. `quorate-tikv-store` carries out its decisions.

mod admin;
pub mod codec;
mod descriptor;
mod ids;
mod placing;
mod range_index;
mod recovery;

pub use admin::{
    AdminCommand, AdminRefusal, MergeAttempt, MergeIntent, MergeState, RegionState, SPLIT_KEYS_MAX,
    Transition,
};
pub use descriptor::{BOUNDARY_BYTES_MAX, RegionDescriptor, RegionEpoch};
pub use ids::{PLACEMENT_REGION, RegionId, ReplicaId, STORE_ID_MAX, StoreId};
pub use placing::{PlacingStep, next_placing_step};
pub use range_index::RangeIndex;
pub use recovery::{
    RecoveredRange, RecoveryFacts, RecoveryPlan, RecoverySource, RecoveryStep, SurvivingReplica,
    plan_recovery,
};
