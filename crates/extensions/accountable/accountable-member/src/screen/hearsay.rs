//! What a peer says in a handshake: about this member, and about itself.

use quorate_accountable::PeerAnomaly;
use quorate_etcd_kv::FEATURE_LEVEL_STORES;
use quorate_node::PeerInfo;
use quorate_raft::NodeId;

use crate::shared::Shared;

/// The most peers outside the membership that one process admits. Each gets a record on disk.
pub(super) const STRANGERS_MAX: usize = 64;

/// Whether to believe `by`, which says that this member was removed or has lost its directory.
/// In accountable mode a majority of the voters must have said one or the other.
pub(crate) fn believes(shared: &Shared, by: NodeId) -> bool {
    if !shared.config.is_accountable {
        return true;
    }
    let voters = shared.replica.members().voters;
    let mut rejecting = shared.account.rejecting.lock();
    if rejecting.insert(by) {
        let by = format!("{:x}", by.0);
        tracing::warn!(by, "a peer says that this member was removed or has lost its directory");
    }
    let is_majority = 2 * rejecting.intersection(&voters).count() > voters.len();
    if !is_majority {
        shared.account.anomalies.count(by, PeerAnomaly::Hearsay);
    }
    is_majority
}

/// Whether a peer that this member has never met has signed only other directories than it shows.
pub(crate) fn has_signed_otherwise(shared: &Shared, peer: NodeId, peer_info: PeerInfo) -> bool {
    let signed = shared.account.directories.lock();
    signed.get(&peer.0).is_some_and(|signed| !signed.contains(&peer_info.directory.0))
        && !shared.host.knows_any_directory(peer)
}

/// Whether a peer's handshake may be recorded. One that claims an old build would keep every
/// leader from changing the key registry.
pub(crate) fn may_meet(shared: &Shared, peer: NodeId, peer_info: PeerInfo) -> bool {
    if !shared.config.is_accountable {
        return true;
    }
    if !shared.replica.members().contains(peer) {
        let mut strangers = shared.account.strangers.lock();
        if strangers.len() >= STRANGERS_MAX && !strangers.contains(&peer) {
            return false;
        }
        strangers.insert(peer);
    }
    let is_current = peer_info.command_version >= FEATURE_LEVEL_STORES;
    if !is_current {
        shared.account.anomalies.count(peer, PeerAnomaly::OldBuild);
    }
    is_current
}
