//! What a peer says in a handshake: about this member, and about itself.

use quorate_accountable::PeerAnomaly;
use quorate_etcd_kv::FEATURE_LEVEL_STORES;
use quorate_node::PeerInfo;
use quorate_raft::NodeId;

use crate::account::AccountLink;

/// The most peers outside the membership that one process admits. Each gets a record on disk.
pub(crate) const STRANGERS_MAX: usize = 64;

/// Whether to believe `by`, which says that this member was removed or has lost its directory.
/// A majority of the voters must have said one or the other.
pub(crate) fn believes(account: &AccountLink, by: NodeId) -> bool {
    let voters = account.member.replica.members().voters;
    let mut rejecting = account.rejecting.lock();
    if rejecting.insert(by) {
        let by = format!("{:x}", by.0);
        tracing::warn!(by, "a peer says that this member was removed or has lost its directory");
    }
    let is_majority = 2 * rejecting.iter().filter(|it| voters.contains(it)).count() > voters.len();
    if !is_majority {
        account.anomalies.count(by, PeerAnomaly::Hearsay);
    }
    is_majority
}

/// Whether a peer that this member has never met has signed only other directories than it shows.
pub(crate) fn has_signed_otherwise(
    account: &AccountLink,
    peer: NodeId,
    peer_info: PeerInfo,
) -> bool {
    let signed = account.directories.lock();
    signed.get(&peer.0).is_some_and(|signed| !signed.contains(&peer_info.directory.0))
        && !account.member.replica.host.knows_any_directory(peer)
}

/// Whether a peer's handshake may be recorded. One that claims an old build would keep every
/// leader from changing the key registry.
pub(crate) fn may_meet(account: &AccountLink, peer: NodeId, peer_info: PeerInfo) -> bool {
    if !account.member.replica.members().contains(peer) {
        let mut strangers = account.strangers.lock();
        if strangers.len() >= STRANGERS_MAX && !strangers.contains(&peer) {
            return false;
        }
        strangers.insert(peer);
    }
    let is_current = peer_info.command_version >= FEATURE_LEVEL_STORES;
    if !is_current {
        account.anomalies.count(peer, PeerAnomaly::OldBuild);
    }
    is_current
}
