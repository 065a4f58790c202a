//! The rules of placement: the decisions of TiKV's Placement Driver (PD).
//!
//! | Module | Decides |
//! |---|---|
//! | `state` | what the placement region stores: ids, stores, the timestamp bound, safe points, settings, keyspaces, plans |
//! | `clock` | which time to believe when a wall clock steps |
//! | `oracle` | the next timestamps, and when their bound is raised |
//! | `table` | where each region is and which replica leads, from reports in any order |
//! | `operator` | the next order on the way to a split, a merge, a move or a new leader |
//! | `load` | each region's moving averages, and the median of its requests |
//! | `scheduler` | which plans to make |
//! | `plan` | the next order of a stored plan, on its way forward or back |
//! | `copies` | whether a replica may be added, removed or lost |
//! | `coverage` | when every key has been checked for old locks |
//!
//! Only `state` is replicated. The rest is rebuilt from it and from the stores' reports.
//!
//! This crate has no network or clock. `quorate-tikv-pd` carries out its decisions.

mod clock;
mod copies;
mod coverage;
mod former_ends;
mod load;
mod operator;
mod oracle;
mod plan;
mod redundancy;
mod scheduler;
mod state;
mod table;
#[cfg(test)]
mod tests;

pub use clock::{ClockReport, PROOF_TIME, STEP_PROBATION, SafePointPace, SteadyClock};
pub use copies::CopyFacts;
pub use coverage::KeyCoverage;
pub use load::{
    KeySamples, LOAD_WINDOW, LoadRates, LoadTable, RegionLoad, RegionLoadReport, StoreLoadReport,
    WINDOW_SAMPLES_MAX,
};
pub use operator::{Operator, OperatorStep};
pub use oracle::{ClockReading, TIMESTAMP_COUNT_MAX, TIMESTAMP_FLOOR_MAX, TimestampOracle};
pub use plan::{PlanAction, PlanCause, PlanChange, PlanDraft, PlanState, RegionPlan, StepWatch};
pub use scheduler::{
    ClusterFacts, DiskState, Scheduler, SchedulerConfig, StoreCondition, StoreLocation,
    StoreProfile, ids_for_split,
};
pub use state::{
    DataFloors, KEYSPACES_MAX, PlacementFloors, REPLICATED, check_keyspace_name, lost_keyspaces,
    recovered_rows,
};
pub use state::{
    GC_WORKER, KeyspaceRecord, KeyspaceStatus, PlacementCatalog, PlacementCommand, PlacementQuery,
    PlacementReply, ReplicatedSettings, SafePoints, SchedulerChange, SchedulerMode,
    SchedulerSettings, ServiceSafePoint, SettingName, SettingSeed, StoreInfo, StoreMark,
    StoreRecord, StoreStage, TABLES, ZoneRule, apply, duration_millis, duration_text, query,
    timestamp_bound,
};
pub use table::{LeaderReport, RegionEntry, RegionReport, RegionTable, StoreCounts};
