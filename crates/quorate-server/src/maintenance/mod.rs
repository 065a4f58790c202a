//! Upkeep of the key space.
//!
//! | File | Topic |
//! |---|---|
//! | `auto_compaction` | when the leader compacts old revisions |
//! | `defragment` | rewriting the state's file to return free space |
//! | `space_alarm` | raising and clearing the alarm NOSPACE |
//! | `corruption` | comparing the members' hashes, and the alarm CORRUPT |

mod auto_compaction;
pub(crate) mod corruption;
pub(crate) mod defragment;
pub(crate) mod space_alarm;

pub(crate) use auto_compaction::Compactor;
pub(crate) use corruption::CorruptionMonitor;
pub(crate) use defragment::{Defragmenter, SpaceMonitor};
