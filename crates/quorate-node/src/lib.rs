//! Drives Raft groups deterministically: proposals, log, apply, reads.
//!
//! The Raft core decides about positions and terms and never sees an entry's content. This crate owns the content: it joins
//! the core's effects with the bytes, keeps recent entries in memory, builds the log's records, holds messages back until
//! the disk has what they promise, hands committed entries to the state machine, forwards proposals to the leader, and lets
//! many reads share one question. [`Node`] is a function of its events; its log is the port [`LogStore`], its network the
//! type [`PeerMessage`].
//!
//! What a proposal can count on:
//! - it is in the log at most once, whatever is lost, repeated or resent: forwarded ones are numbered, and are proposed again
//!   only when an entry of a later term proves them dead;
//! - it is answered: by the state machine of its own node when it is applied there, or by an [`Answer`].
//!
//! What this crate does not know: what commands mean, clocks, files, sockets, threads, and whether a change of the members is
//! wise.

mod api;
mod command;
mod config;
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
pub use config::{GroupConfig, NodeConfig};
pub use group::{GroupStart, StateLogMismatch};
pub use log::{Entry, LogError, LogRecord, LogStore};
pub use log::{GroupLog, MemoryLogStore};
pub use node::{AddGroupError, Node};
pub use peers::SendWindow;
pub use peers::{Admission, DirectoryId, DirectoryMatch, PeerInfo, PeerRegistry};
pub use peers::{PeerMessage, SnapshotProgress};
pub use throttle::Throttle;

/// The former name of [`PeerInfo`].
#[deprecated = "renamed to `PeerInfo`"]
pub type MemberCard = PeerInfo;
