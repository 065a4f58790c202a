//! The decisions about starting, joining, retiring and replacing members and their stores.
//!
//! A store belongs to its directory, and not to its member: it stays when the member replaces
//! itself, it is retired only if its regions can spare it, and a retired one returns while a region
//! still lists it. The server process observes, calls these functions, and carries out the answer.
//! The simulator in `tests/` does the same under faults.
//!
//! | Module | Decides |
//! |---|---|
//! | `directory` | whether a store's directory is an old copy |
//! | `need` | whether the regions need a store, through [`quorate_duties::check_step`] |
//! | `start` | a member's next step towards an open store |
//! | `steps` | when a running store counts on, so that copies of its directory become old |
//! | `obstacle` | what the operator is told while that store stays closed |
//! | `join` | a member's answer to a store that is not a member, and that store's start |
//! | `total_loss` | which stores an operator may give up when no member's store survives |
//! | `used_ids` | how a forced cluster skips the store ids that its table has forgotten |
//! | [`codes`] | the code and the remedy of an obstacle's finding |

pub mod codes;
mod directory;
mod join;
mod need;
mod obstacle;
mod start;
mod steps;
mod total_loss;
mod used_ids;

pub use directory::{FoundStore, StoreClaim, USE_ANYWAY_FILE};
pub use join::{JoinDecision, JoinRequest, JoinedStart, decide_join, joined_start};
pub use need::StoreNeed;
pub use obstacle::StoreObstacle;
pub use start::{MemberStart, StartRefusal, StartStep, initial_members};
pub use steps::{STEP_INTERVAL, StepPace};
pub use total_loss::{StorePresence, TotalLoss, TotalLossPlan, TotalLossRefusal};
pub use used_ids::skip_used_id;
