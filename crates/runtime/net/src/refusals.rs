//! Connections and frames that were refused, by kind and peer.
//!
//! Unknown ids are never used as keys, so the table is bounded by kinds times peers.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use quorate_raft::NodeId;

use crate::handshake::HandshakeResult;

/// The count of one kind of refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RefusalCount {
    /// The cause, as a label for metrics.
    pub kind: &'static str,
    /// The peer that the other side claimed to be, or was dialled as; `None` if that is not a known
    /// peer.
    pub peer: Option<NodeId>,
    /// The number of refusals since the start.
    pub count: u64,
}

/// The reason that a certificate is not valid for the claimed identity.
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

    /// Drops the counts of former peers, and returns the others.
    pub(crate) fn read(&self, is_peer: impl Fn(NodeId) -> bool) -> Vec<RefusalCount> {
        let mut counts = self.0.lock();
        counts.retain(|(_, peer), _| peer.is_none_or(&is_peer));
        counts.iter().map(|(&(kind, peer), &count)| RefusalCount { kind, peer, count }).collect()
    }
}

/// The metric label of a refusal.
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
