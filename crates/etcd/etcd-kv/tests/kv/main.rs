//! The key space as its clients see it, over the engine in memory.
//!
//! Tests of etcd's semantics name their rule in `docs/etcd-semantics.md`.

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::wildcard_enum_match_arm,
    reason = "a test that meets something else than it expects should fail at once"
)]

mod aged;
mod alarms;
mod auth;
mod compaction;
mod counts;
mod fixture;
mod hash;
mod history;
mod keys;
mod large_revisions;
mod leases;
mod members;
mod model;
mod previous_values;
mod props;
mod purge;
mod quotas;
mod ranges;
mod repair;
mod resident;
mod slices;
mod streams;
mod takeover;
mod tenants;
mod txn_ranges;
mod txns;
mod world;
