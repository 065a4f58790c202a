//! What this process knows about the other members.
//!
//! | File | Content |
//! |---|---|
//! | `admission` | rejects a peer whose data directory was replaced |
//! | `rejections` | messages that a group rejected, for the log and for status replies |
//! | `lost_acks` | members that came back without entries that they had acknowledged |
//!
//! Sockets are behind the port [`Peers`](crate::Peers). Incoming messages are routed in
//! `host/peers.rs`.

mod admission;
mod lost_acks;
mod rejections;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_raft::NodeId;

pub use self::admission::AlreadyBootstrapped;
pub(crate) use self::{admission::PeerAdmission, lost_acks::LostAcks, rejections::Rejections};

/// The members of a cluster, as this process knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KnownMembers {
    /// Who they are, and where they listen.
    pub members: BTreeMap<NodeId, String>,
    /// Who left a moment ago, and listens there: they are talked to as well.
    pub leaving: BTreeMap<NodeId, String>,
    /// Who was one and is none any more.
    pub removed: BTreeSet<NodeId>,
}

/// What one member asks another beside Raft, and its answer. What the bodies mean is the service's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceMessage {
    /// A question.
    Request {
        /// The caller's number for it.
        id: u64,
        /// What.
        body: Bytes,
    },
    /// An answer.
    Reply {
        /// The number of its question.
        id: u64,
        /// What.
        body: Bytes,
    },
}
