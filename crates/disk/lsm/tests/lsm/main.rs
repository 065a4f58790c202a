//! The engine through its public interface, on a disk in memory.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "test helpers")]

mod compaction;
mod crashes;
mod damage;
mod format;
mod histories;
mod memory_only;
mod model;
mod ranges;
mod scrub;
mod sharing;
mod space;
mod threads;
mod transfer;
mod versions;
mod workload;
