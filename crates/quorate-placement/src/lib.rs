//! The rules of placement: what TiKV's Placement Driver (PD) decides.
//!
//! | Module | Decides |
//! |---|---|
//! | `state` | what the placement region stores: ids, stores, the timestamp bound, safe points, keyspaces |
//! | `oracle` | the next timestamps, and when their bound is raised |
//! | `table` | where each region is and which replica leads, from reports in any order |
//! | `operator` | the next order on the way to a split, a merge, a move or a new leader |
//! | `scheduler` | which operators to start |
//! | `coverage` | when every key has been checked for old locks |
//!
//! Only `state` is replicated. The rest is rebuilt from it and from the stores' reports.
//!
//! This crate has no network or clock. `quorate-pd` carries out its decisions. The scheduler looks
//! at counts and sizes, not at load.

mod coverage;
mod operator;
mod oracle;
mod scheduler;
mod state;
mod table;
#[cfg(test)]
mod tests;

pub use coverage::KeyCoverage;
pub use operator::{Operator, OperatorStep};
pub use oracle::{ClockReading, LOGICAL_BITS, TIMESTAMP_COUNT_MAX, TimestampOracle};
pub use scheduler::{Scheduler, SchedulerConfig, StoreCondition, ids_for_split};
pub use state::{
    GC_WORKER, KeyspaceRecord, KeyspaceStatus, PlacementCatalog, PlacementCommand, PlacementQuery,
    PlacementReply, SafePoints, ServiceSafePoint, StoreInfo, StoreRecord, TABLES, apply, query,
    timestamp_bound,
};
pub use table::{LeaderReport, RegionEntry, RegionReport, RegionTable, StoreCounts};
