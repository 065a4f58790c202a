//! The verbs on keys: [`kv`] (`put`, `get`, `del`, `compaction`), `txn`, `watch`, `lease`,
//! `concurrency` (`lock`, `elect`), `mirror`, `history`, `undo` and `du`.

mod command;
pub(super) mod concurrency;
mod decoded;
pub(super) mod du;
pub(super) mod history;
pub(crate) mod job;
pub mod kv;
pub(super) mod lease;
pub(super) mod mirror;
mod moment;
pub(super) mod txn;
pub(super) mod undo;
pub(super) mod watch;
