//! The engine on disk: redb over checksummed blocks.
//!
//! One writer, any number of readers. A commit is one redb transaction: *relaxed* ones stay in redb's bounded write buffer
//! and are lost by a crash, a *durable* one makes itself and everything before it durable, and records what redb needs to
//! open without a walk over the file ("quick repair"). After a crash the store is exactly what the last durable commit
//! made it.
//!
//! Source of the two kinds of commit: "Non-durable commits" and "Quick-repair" in
//! <https://github.com/cberner/redb/blob/master/docs/design.md>; the measurements behind the choice are in
//! `docs/performance.md`.
//!
//! Freed pages are used again. They go back to the system when the file is rewritten.

mod error;
#[cfg(test)]
mod hung_disk;
mod load;
mod redb_engine;
mod rewrite;
mod state_dir;
#[cfg(test)]
mod tests;
mod view;

pub use self::{
    redb_engine::{EngineConfig, RedbEngine},
    state_dir::StateDir,
};
