//! Connections and frames that were refused, by kind and peer.
//!
//! An id that is no peer's is never a key, so the table is bounded by kinds times peers.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_raft::NodeId;

use crate::handshake::HandshakeResult;

/// How often one kind of refusal has happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RefusalCount {
    /// The cause, as a label for metrics.
    pub kind: &'static str,
    /// The peer that the other side said to be, or was dialled as; `None`: no known one.
    pub peer: Option<NodeId>,
    /// Since the start.
    pub count: u64,
}

/// Why the other side's certificate does not let it be what it is taken for.
#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
pub(crate) struct Unauthentic {
    pub(crate) kind: &'static str,
    pub(crate) cause: String,
}

#[derive(Debug, Default)]
pub(crate) struct RefusalTable(Mutex<BTreeMap<(&'static str, Option<NodeId>), u64>>);

impl RefusalTable {
    pub(crate) fn count(&self, kind: &'static str, peer: Option<NodeId>) {
        *self.0.lock().entry((kind, peer)).or_default() += 1;
    }

    /// Forgets the counts of those that are no peers any more, and gives the others.
    pub(crate) fn read(&self, is_peer: impl Fn(NodeId) -> bool) -> Vec<RefusalCount> {
        let mut counts = self.0.lock();
        counts.retain(|(_, peer), _| peer.is_none_or(&is_peer));
        counts.iter().map(|(&(kind, peer), &count)| RefusalCount { kind, peer, count }).collect()
    }
}

/// The label of a verdict that refuses.
pub(crate) fn kind(verdict: HandshakeResult) -> &'static str {
    match verdict {
        HandshakeResult::WrongCluster => "wrong_cluster",
        HandshakeResult::WrongTarget => "wrong_target",
        HandshakeResult::UnknownSender => "unknown_sender",
        HandshakeResult::WrongVersion => "wrong_version",
        HandshakeResult::OtherDirectory => "other_directory",
        HandshakeResult::Removed => "removed",
        HandshakeResult::WrongCertificate => "impersonation",
        HandshakeResult::Unavailable | HandshakeResult::Accepted | HandshakeResult::Told => {
            "unavailable"
        }
    }
}
