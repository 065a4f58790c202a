//! The engine on disk: redb over checksummed blocks.
//!
//! One writer, any number of readers. A commit goes into a memtable, and is lost by a crash. A
//! flush freezes the memtable and writes it as one durable redb transaction, on any thread, while
//! commits go into the next one. Each flush records what redb needs to open without scanning the
//! file. After a crash the state is exactly that of the last flush.
//!
//! Source: "Quick-repair" in <https://github.com/cberner/redb/blob/master/docs/design.md>; the
//! reasons are in `docs/decisions/0025-a-memtable-above-the-file.md`.
//!
//! Freed pages are reused. They return to the file system when the file is rewritten.

mod config;
#[cfg(feature = "redb")]
mod error;
#[cfg(feature = "redb")]
mod flusher;
#[cfg(test)]
mod hung_disk;
mod load;
mod marker;
mod own_table;
#[cfg_attr(not(feature = "redb"), path = "no_redb.rs")]
mod redb_engine;
#[cfg(feature = "redb")]
mod rewrite;
mod state_dir;
#[cfg(feature = "redb")]
mod state_file;
mod table_files;
#[cfg(test)]
mod tests;
#[cfg(feature = "redb")]
mod view;

pub use self::{
    config::EngineConfig,
    own_table::{INSTALLED_KEY, LIVE_BYTES_KEY, OWN_TABLE},
    redb_engine::RedbEngine,
    state_dir::StateDir,
};
