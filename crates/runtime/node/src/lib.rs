//! Drives Raft groups deterministically: proposals, log, apply, reads.
//!
//! The Raft core decides about indexes and terms and never sees an entry's payload. This crate owns
//! the payloads: it joins the core's effects with the bytes, caches recent entries, builds the
//! log's records, holds messages back until their writes are durable, dispatches committed entries
//! to the state machine, forwards proposals to the leader, and lets many reads share one
//! `ReadIndex` request. [`Node`] is a function of its events; its log is the port [`LogStore`], its
//! network the type [`PeerMessage`].
//!
//! Guarantees for a proposal:
//! - It is in the log at most once, despite lost or repeated messages. Forwarded proposals are
//!   numbered, and are proposed again only when an entry of a later term proves them lost.
//! - It is answered, by the state machine of its own node when applied there, or by an [`Answer`].
//!
//! Each module imports only those listed after it:
//!
//! | Module | Topic |
//! |---|---|
//! | `node` | [`Node`]: routes events to groups and collects their effects; [`NodeShard`] |
//! | `group` | one group: write and read paths, effects, log compaction, hibernation |
//! | `requests` | the queues of proposals and reads |
//! | `sharing` | the scheduler, the slots for elections, and the memory budget of all groups |
//! | `api` | events and effects |
//! | `config` | settings and limits |
//! | `peers` | messages between nodes, peer identity, liveness, the send window |
//! | `command` | the envelope and validation of commands |
//! | `log` | the log port, a log in memory, the entry cache |
//!
//! This crate does not know what commands mean, or whether a membership change is wise. It has no
//! clock, file, socket or thread.

mod api;
mod command;
mod config;
mod deadline;
mod group;
mod log;
mod node;
mod peers;
mod requests;
#[cfg(feature = "serde")]
mod serde_base64;
mod sharing;
mod throttle;

pub use api::Progress;
pub use api::{
    Answer, Apply, NodeEffects, NodeIo, ProposeError, REMOVED, ReadAnswer, Refused, RoleChange,
    SnapshotOrder,
};
pub use api::{ChangeAnswer, ChangeError, MembershipChange};
pub use api::{NodeEvent, Proposal, Scope};
pub use command::CommandPort;
pub use command::Unreadable;
pub use command::{ENVELOPE_BYTES, ENVELOPE_VERSION, Envelope, EnvelopeError};
pub use config::{ElectionLimit, GroupConfig, NodeConfig, NodeTuning};
pub use deadline::earliest;
pub use group::{GroupStart, StateLogMismatch};
pub use log::{Entry, LogError, LogRecord, LogStore};
pub use log::{GroupLog, MemoryLogStore};
pub use node::{AddGroupError, Node, NodeShard};
pub use peers::SendWindow;
pub use peers::{Admission, DirectoryId, DirectoryMatch, PeerInfo, PeerRegistry};
pub use peers::{PeerMessage, SnapshotProgress};
#[doc(hidden)]
pub use sharing::GroupTable;
pub use throttle::Throttle;
