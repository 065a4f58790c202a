//! The Raft log as the node sees it.
//!
//! `store` is the port to the write-ahead log that all groups share, `memory` implements it with a
//! crash model for tests and simulation, and `cache` keeps a group's recent entries in memory.

mod cache;
mod memory;
mod store;

pub(crate) use cache::EntryCache;
pub use memory::{GroupLog, MemoryLogStore};
pub use store::{Entry, LogError, LogRecord, LogStore};
