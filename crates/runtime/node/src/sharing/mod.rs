//! How the groups of one node share its time and memory.
//!
//! `scheduler` picks the groups that a round visits. `budget` divides the process-wide limits.

mod budget;
mod elections;
mod scheduler;
mod table;

pub(crate) use budget::{Amounts, Budget};
pub(crate) use elections::{Elections, Priority, Standing};
pub(crate) use scheduler::{ScheduleEntry, Scheduler};
pub use table::GroupTable;
