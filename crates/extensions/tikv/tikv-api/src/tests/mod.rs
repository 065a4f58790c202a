//! Deterministic tests on real stores and agents, with disks in memory and a virtual clock.
//!
//! | Module | Holds |
//! |---|---|
//! | `cluster` | the stores, their network and clocks, and the loop that polls all futures |
//! | `client` | routing, reads and the resolution of locks |
//! | `transaction` | a client's locks, prewrites and commit |
//! | `simulation` | seeded runs of bank and list-append transactions under faults |
//! | `history` | the checks of such a run |
//! | `locate` | the regions that the archive may leave out, in directed and seeded runs |
//! | `leader`, `follower`, `cleanup`, `cleanup_guards`, `features`, `ranges`, `limits`, `rights`, `rust_scans`, `space` | directed tests |

mod cleanup;
mod cleanup_guards;
mod client;
mod cluster;
mod features;
mod follower;
mod history;
mod leader;
mod limits;
mod locate;
mod ranges;
mod rights;
mod rust_scans;
mod simulation;
mod space;
mod transaction;

/// The simulation spends an eighth of its time in the system's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
