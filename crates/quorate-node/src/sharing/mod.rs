//! How the groups of one node share its time and memory.
//!
//! `scheduler` picks the groups that a round visits. `budget` divides the process-wide limits.
//! `recorders` lends a few flight recorders to active groups.

mod budget;
mod recorders;
mod scheduler;

pub(crate) use budget::{Amounts, Budget};
pub(crate) use recorders::RecorderPool;
pub(crate) use scheduler::{ScheduleEntry, Scheduler};
