//! TiKV's API on a store.
//!
//! ```text
//! service (gRPC) --> TikvStore::execute --> StoreHandle --> Raft --> TikvMachine on every replica
//!                      leader: max_ts, locks in memory, lock waits
//!                      follower: reads by a read index or a resolved timestamp
//!                      cleanup: old locks, old versions, expired keys
//! ```
//!
//! `quorate-tikv-txn` has the semantics, and lists the steps that `leader` takes around them. Only
//! `service` and the default [`ScanExecutor`] need a runtime or threads: a simulator polls
//! [`TikvStore::execute`] and calls [`TikvStore::tick`] itself.

mod bounds;
mod budget;
mod cleanup;
mod errors;
mod follower;
mod inspect;
mod leader;
mod load;
mod machine;
mod peers;
mod rust_scans;
mod scans;
mod service;
mod space;
mod stopped;
mod store;
mod tasks;
#[cfg(test)]
mod tests;

pub use errors::UnknownOutcome;
pub use machine::{TikvMachine, bootstrap_regions};
pub use scans::{InlineScans, ScanExecutor};
pub use service::{CONFIG_RULES, relaying_tikv_service, tikv_service, tikv_service_spec};
pub use stopped::{RangeReport, RangeShortfall, StoppedRegions};
pub use store::{TikvConfig, TikvStore};
