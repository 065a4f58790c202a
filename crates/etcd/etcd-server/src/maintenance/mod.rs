//! Upkeep of the key space.
//!
//! | File | Topic |
//! |---|---|
//! | `trough` | holding work until the load is low |
//! | `defragment` | rewriting the state's file to return free space |
//! | `erasure` | a client's `defrag`, after which no file holds a compacted value |
//! | `file_compaction` | the log-structured engine's compaction jobs, and back-pressure |
//! | `migration` | moving the state from redb to the log-structured engine |
//! | `space_alarm` | raising and clearing the alarm NOSPACE |
//! | `corruption` | comparing the members' hashes, and the alarm CORRUPT |

pub(crate) mod corruption;
pub(crate) mod defragment;
pub(crate) mod erasure;
pub(crate) mod file_compaction;
mod migration;
pub(crate) mod space_alarm;
mod trough;

pub(crate) use corruption::CorruptionMonitor;
pub(crate) use defragment::{Defragmenter, SpaceMonitor};
pub(crate) use migration::Migrator;
pub use trough::TroughWait;
