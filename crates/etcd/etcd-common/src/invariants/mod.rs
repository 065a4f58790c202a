//! The live check of invariants: members report their Raft state twice, and [`judge()`] checks that
//! the reports are consistent.
//!
//! `report` holds one member's report, and `checker` the invariants.

mod checker;
mod report;

use std::time::Duration;

pub use self::{
    checker::{Ruling, StateHash, Survey, Surveyed, judge},
    report::RaftReport,
};

/// The pause between the two rounds of reports.
pub const ASK_AGAIN_AFTER: Duration = Duration::from_millis(200);
