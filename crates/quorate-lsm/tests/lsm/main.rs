//! The engine through its public interface, on a disk in memory.
#![expect(clippy::unwrap_used, clippy::indexing_slicing, clippy::panic, reason = "test helpers")]

mod model;
mod workload;
