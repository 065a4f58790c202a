//! Placement's agent on each store, and PD's API on top of it.
//!
//! Every store runs a [`PdAgent`]. The agents report their replicas to each other, so each has the
//! whole region table and routes clients on its own. The agent whose store leads the placement
//! region is PD's leader: it allocates timestamps and ids, advances the safe point and runs the
//! scheduler. The others forward to it. `quorate-tikv-placement` has the rules.
//!
//! | Folder | Holds |
//! |---|---|
//! | `agent` | reports, calls between stores, timestamps, routing, load, plans, operators, the leader's duties, time, settings, findings |
//! | `service` | `pdpb.PD`, `keyspacepb.Keyspace` and PD's HTTP routes, as [`pd_service`] |
//!
//! The agent has no thread, runtime or clock of its own. It acts in the store's callbacks and in
//! [`PdAgent::tick`], so a simulator can run it. The service asks a [`StoreAccess`] for rights.

mod agent;
pub mod codes;
mod config;
mod error;
mod rights;
mod saved_settings;
mod service;
mod shares;
#[cfg(test)]
mod tests;

pub use agent::floors::{HIGHEST_GIVEN, PdBug};
pub use agent::overview::{RegionCensus, RegionHealth, RegionOverview, StoreOverview};
pub use agent::{PdAgent, PdListener};
pub use config::{DiskGauge, PdClock, PdConfig, SystemPdClock};
pub use error::PdError;
pub use quorate_tikv_placement::{
    LoadRates, SchedulerChange, SchedulerMode, SettingName, StoreInfo,
};
pub use rights::{
    ABOVE_RATE, ClientRights, Duty, KeyRanges, KeyRight, RateLimit, RoleGrants, StoreAccess,
    key_refusal, shown_key,
};
pub use saved_settings::SavedSettings;
pub use service::bounds::{ROUNDED_PEER, round_bound, rounded_region};
pub use service::routes::{ROUTES, RouteSpec};
pub use service::{
    PdAccessCheck, TotalRecovery, keyspaces::keyspace_meta, pd_service, pd_service_spec, peer_meta,
    region_meta,
};
pub use shares::{ABOVE_SHARE, StoreShares};
