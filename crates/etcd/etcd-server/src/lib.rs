//! One member of an etcd-compatible cluster: everything that a server does, except threads, sockets
//! and the system clock.
//!
//! It builds on `quorate-host`. The key space of `quorate-etcd-kv` is the state machine of the host's
//! first group, and this crate adds what etcd's clients expect of a server. The program or a
//! simulator drives its four sides:
//!
//! | Side | Owns | Turns |
//! |---|---|---|
//! | [`RaftLoop`] | the node | events into messages, log records and answers |
//! | [`LogLoop`] | the log, while it writes | records into durable records |
//! | [`ApplyLoop`] | the key space | committed entries into state, watch events and replies |
//! | [`LeaderTasks`] | the periodic tasks | time into lease expiries and compactions |
//!
//! A write goes client → Raft → (log and peers at once) → apply → client, and each of the three
//! handoffs batches all that is waiting. A linearizable read goes client → Raft → client. A
//! serializable read stays on the client's thread.
//!
//! Each module imports only those listed after it:
//!
//! | Module | Topic |
//! |---|---|
//! | `serve` | [`serve_clients`] opens the client port |
//! | `start` | opens the data directory and assembles the sides |
//! | [`invariants`] | the live check of a cluster's invariants |
//! | `handle` | [`Handle`]: the backend of `quorate-etcd-api`, and the entry points for peers |
//! | `leader_tasks` | the periodic tasks |
//! | `apply` | the state machine, and the order in which its results become visible |
//! | `repair` | fetches damaged key ranges of the state from the peers |
//! | `upgrade`, `new_cluster` | the feature level |
//! | `unfinished_restore` | keeps clients out until a restored cluster has a majority |
//! | `peer_calls` | serves calls between members |
//! | `redirect` | when a member that cannot serve sends its clients to the others |
//! | `readiness`, `diagnostics` | when a member serves clients, and reports of why it cannot |
//! | `room` | full disks: which member pauses, and when the cluster refuses growth |
//! | `initial_auth` | turns authentication on before the first client is served |
//! | `leases`, `members`, `maintenance` | the leader's work on leases, membership, upkeep |
//! | `directories` | records the members' data directories in the log |
//! | `extensions` | stops a member whose data needs an extension that it lacks |
//! | `shared` | the state that the sides share |
//! | `messages`, `metrics` | plain values |
//!
//! Left out: sockets of clients (`quorate-rpc`) and of peers (`quorate-net`), signals and flags
//! (the program). The settings and ids that its functions take are re-exported from
//! `quorate-etcd-member`.

mod apply;
mod diagnostics;
mod directories;
mod extensions;
mod forced_revision;
mod handle;
mod initial_auth;
pub mod invariants;
mod leader_tasks;
mod leases;
mod maintenance;
mod members;
mod messages;
mod metrics;
mod new_cluster;
mod peer_calls;
mod readiness;
mod redirect;
mod repair;
mod room;
mod serve;
mod shared;
mod start;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod tikv_auth;
mod unfinished_restore;
mod upgrade;

pub use apply::{ApplyLoop, KvMachine};
pub use extensions::MissingExtension;
pub use forced_revision::BEFORE_FORCING;
pub use handle::{Handle, Held, held_by_apply, held_by_raft, made_by_apply};
pub use leader_tasks::LeaderTasks;
pub use maintenance::TroughWait;
pub use members::{JoinError, Removed, ReplacementStatus, fate, fate_by, join, join_by};
pub use metrics::RaftMetrics;
#[cfg(feature = "mutants")]
pub use quorate_etcd_member::Breaks;
pub use quorate_etcd_member::{
    AutoCompaction, Bug, COMPACTION_MODE_FLAG, COMPACTION_RETENTION_FLAG, CorruptionChecks,
    DiskSettings, ExtensionConfig, ExtensionConfigs, InitialClusterError, LowerLimits,
    QUOTA_BYTES_DEFAULT, Respond, Respondent, ServerConfig, account, identity, same_urls,
};
pub use quorate_host::{LogLoop, RaftLoop, SYSTEM_GROUP};
pub use serve::serve_clients;
pub use shared::TICK;
pub use start::{ServerStartError, Started, needs_replacement, start, start_with};
