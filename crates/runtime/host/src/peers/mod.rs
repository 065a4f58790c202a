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
    /// The current members and their addresses.
    pub members: BTreeMap<NodeId, String>,
    /// Members that were just removed and stay connected, with their addresses.
    pub leaving: BTreeMap<NodeId, String>,
    /// All removed members.
    pub removed: BTreeSet<NodeId>,
}

/// A request or a reply between members outside Raft. The service defines the bodies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceMessage {
    /// A request.
    Request {
        /// The id that the caller chose.
        id: u64,
        /// The encoded request.
        body: Bytes,
    },
    /// A reply.
    Reply {
        /// The id of its request.
        id: u64,
        /// The encoded reply.
        body: Bytes,
    },
}
