//! A log-structured merge tree behind [`quorate_engine::Engine`].
//!
//! Commits go into a memtable. A flush writes it to immutable files, and compaction merges those
//! into levels. Each table has its own levels; one manifest names the files of all tables.
//!
//! - There is no log. All tables are flushed together, so a crash keeps a prefix of the commits,
//!   and the caller's log replays the rest. While a change arrives in parts, flushes write their
//!   files and no manifest.
//! - There are no sequence numbers. A view is a set of commits, memtable runs and files that never
//!   change.
//! - There are no range tombstones. The manifest lists *segments*, key ranges of files, and a range
//!   is cleared by cutting it out of them.
//! - There is no thread, clock or randomness. Flushes and compactions are jobs that the caller
//!   runs, and the same calls in the same order write the same files.
//!
//! Start at `engine.rs`. `docs/formats/lsm.md` describes the files.

mod cache;
mod cache_size;
mod codec;
mod compaction;
mod config;
mod directory;
mod engine;
mod estimate;
mod flush;
#[doc(hidden)]
pub mod fuzz;
mod garbage;
mod ingest;
mod inspect;
mod keys;
mod manifest;
mod memtable;
mod merge;
mod monitor;
mod open_files;
mod scrub;
mod segment;
mod sharing;
mod store;
mod table;
mod transfer;
mod tree;
mod view;

pub use quorate_engine::TableRange;

pub use self::{
    config::{CONCURRENT_COMPACTIONS, LsmConfig, LsmResources},
    engine::Lsm,
    estimate::RangeSize,
    ingest::{IngestFiles, IngestWriter},
    inspect::{LevelStats, LsmReader},
    monitor::{LsmMonitor, LsmStats, RateLimiter},
    scrub::Scrub,
    transfer::TableImport,
};
