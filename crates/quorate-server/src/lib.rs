//! One member of an etcd-compatible cluster behind its sockets: everything a server does, but for threads, sockets and the
//! system's clock.
//!
//! It is a user of `quorate-host`: the key space of `quorate-kv` is the state machine of its first group, and around it stands what
//! etcd's clients expect of a server. Its sides, each to be driven by somebody:
//!
//! | Side | Owns | Turns |
//! |---|---|---|
//! | [`RaftLoop`] | the node | what peers, clients, the disk and time bring into messages, records and answers |
//! | [`LogLoop`] | the log, while it writes | records into durable ones |
//! | [`ApplyLoop`] | the key space | committed entries into state, watch events and answers |
//! | [`LeaderTasks`] | the clock's work of a leader | time into ends of leases and compactions |
//!
//! A write goes client → raft → (log and peers at once) → apply → client: three hand-overs, each of which takes along all
//! that gathered. A linearizable read goes client → raft → client. A serializable one stays where it is.
//!
//! Clients are served by [`Handle`], which is the backend of `quorate-etcd`; [`serve_clients`] opens their port.
//!
//! Left out: sockets of clients (`quorate-rpc`) and of peers (`quorate-net`), signals and flags (the program).

mod apply;
mod config;
mod diagnostics;
mod handle;
pub mod invariants;
mod leader_tasks;
mod leases;
mod maintenance;
mod members;
mod messages;
mod metrics;
mod peer_calls;
mod readiness;
mod serve;
mod shared;
mod start;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod upgrade;

pub use apply::{ApplyLoop, KvMachine};
#[cfg(feature = "mutants")]
pub use config::Breaks;
pub use config::{
    AutoCompaction, BackupSchedule, Bug, CorruptionChecks, LowerLimits, QUOTA_BYTES_DEFAULT,
    ServerConfig, TICK,
};
pub use handle::{Handle, Held, held_by_apply, held_by_raft, made_by_apply};
pub use leader_tasks::LeaderTasks;
pub use members::{Removed, ReplacementStatus, fate, fate_by, identity, join, join_by, same_urls};
pub use quorate_host::{LogLoop, RaftLoop, SYSTEM_GROUP};
pub use serve::serve_clients;
pub use shared::{Respond, Respondent};
pub use start::{Started, start, start_with};
