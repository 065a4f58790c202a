//! A deterministic simulator of stores. It runs the real
//! [`RegionStore`](quorate_tikv_store::RegionStore) on in-memory disks, and one seed determines
//! every ordering, delay and fault.
//!
//! A run begins with passing faults and random placement under load. After healing, the cluster
//! must settle by itself, serve and hibernate. Then a minority of each region's stores gets lasting
//! faults, beside which clients must be answered in time. After those, it must recover once more.
//!
//! | Module | Holds |
//! |---|---|
//! | `plan` | the settings that a seed chooses: sizes, limits and rates |
//! | `world` | the event loop, stores, network, faults and placement |
//! | `checks` | invariants of the stores, and the conditions of a settled cluster |
//! | `workload` | the port for a state machine and its clients |
//! | `kv` | a key-value workload whose history must be linearizable |
//! | `mutants` | the scenarios that detect the store's injected bugs |
//! | `shrink` | the sizes of a plan that shrinking lowers, and their options |
//! | `threaded` | three stores on real threads, for the benchmark and a test |

mod checks;
mod kv;
mod mutants;
mod plan;
mod report;
mod shrink;
mod threaded;
mod workload;
mod world;

pub use self::{
    kv::{PairCommand, PairMachine, PairWorkload},
    mutants::{STORE_BUGS, detect},
    plan::{Scenario, StorePlan},
    report::{Breach, Coverage, StoreCheck, StoreRun},
    threaded::ThreadedStores,
    workload::StoreWorkload,
    world::{RegionLocation, StoreCluster, simulate},
};

/// Runs `plan` with the key-value workload.
pub fn run(plan: &StorePlan) -> StoreRun {
    simulate(plan, &mut PairWorkload::new(plan))
}
