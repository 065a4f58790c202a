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
//! Clients are served by [`Handle`], which is the backend of `quorate-etcd`.
//!
//! Left out: sockets of clients (`quorate-etcd`) and of peers (`quorate-net`), signals and flags (the program).

mod backend;
#[cfg(feature = "mutants")]
mod breaks;
mod bugs;
mod config;
mod connections;
mod corruption;
mod counts;
mod defragment;
mod forwarded_change;
mod hashes;
mod health_check;
mod held;
mod identity;
mod inspection;
#[cfg(test)]
mod install_crashes;
pub mod invariants;
mod key_count;
mod kv_machine;
mod leader_rpc;
mod leader_tasks;
mod lower;
mod member_changes;
mod members;
mod peers;
#[cfg(test)]
mod power_cuts;
mod proposal_trace;
mod publication;
mod questions;
mod readiness;
mod replacement;
mod shared;
mod space_alarm;
mod start;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod troubles;
mod upgrade;

pub use backend::Handle;
#[cfg(feature = "mutants")]
pub use breaks::Breaks;
pub use bugs::Bug;
pub use config::{AutoCompaction, BackupSchedule, QUOTA_BYTES_DEFAULT, ServerConfig};
pub use corruption::CorruptionChecks;
pub use held::{Held, held_by_apply, held_by_raft, made_by_apply};
pub use identity::identity;
pub use kv_machine::KvMachine;
pub use leader_tasks::{LeaderTasks, TICK};
pub use lower::LowerLimits;
pub use members::{Removed, join, join_by, same_urls};
pub use questions::{Respond, Respondent};
pub use quorate_host::{LogLoop, RaftLoop, SYSTEM_GROUP};
pub use replacement::{MemberFate, fate, fate_by};
pub use start::{Started, start, start_with};

/// The apply side: etcd's key space.
pub type ApplyLoop = quorate_host::ApplyLoop<KvMachine>;
