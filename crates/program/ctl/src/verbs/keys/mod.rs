//! The verbs on keys: [`kv`] (`put`, `get`, `del`, `compaction`), [`txn`], [`watch`], [`lease`],
//! [`concurrency`] (`lock`, `elect`) and [`mirror`].

pub(super) mod concurrency;
pub(super) mod kv;
pub(super) mod lease;
pub(super) mod mirror;
pub(super) mod txn;
mod verified;
pub(super) mod watch;
