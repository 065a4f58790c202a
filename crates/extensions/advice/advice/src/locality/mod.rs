//! Placement of leaders and data, based on the distances between places and the origin of requests.
//!
//! | Module | Topic |
//! |---|---|
//! | `topology` | the file that describes places, links, sites and constraints |
//! | `distances` | round trips and bandwidth between places |
//! | `model` | the latency and traffic that a group's layout causes |
//! | `leader` | when leadership moves |
//! | `planner` | the cheapest permitted owner of a prefix, or zones of a range's replicas |
//!
//! Nothing here touches a vote or a quorum. `docs/book/locality.md` is the manual.

mod distances;
mod leader;
mod model;
mod planner;
#[cfg(test)]
mod tests;
mod topology;

pub use distances::{Distances, Hop};
pub use leader::{LeaderFacts, LeaderPlacer, LeaderPolicy, LeaderPreference, LeaderVerdict, Voter};
pub use model::{Demand, GroupLayout, LatencyModel};
pub use planner::{Assessment, Candidate, MonthlyCost, Planner};
pub use topology::{
    DataApi, DataSpec, PlaceSpec, Prices, SiteSpec, TOPOLOGY_BYTES_MAX, Topology, TopologyError,
};
