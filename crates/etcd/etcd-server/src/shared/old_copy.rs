//! The server's side of the host's [guard](OldCopyGuard) against an old copy of the directory.

use quorate_duties::{HealthFinding, Severity, codes::members::LOG_CONFLICT};
use quorate_etcd_member::{Bug, ServerConfig};
use quorate_host::{GuardSettings, GuardedProgram, OldCopyGuard};
use quorate_node::PeerMessage;
use quorate_raft::NodeId;

use super::Shared;

/// The command version of the first release whose servers count generations.
const ANSWERING_VERSION: u8 = 8;

/// Switches the guard of member `me` on, unless its mode rules that out.
///
/// # Errors
/// Those of [`OldCopyGuard::open`].
pub(crate) fn open(guard: &OldCopyGuard, config: &ServerConfig, me: NodeId) -> anyhow::Result<()> {
    // Without syncs, one power cut would make old copies of all members.
    if config.unsafe_no_fsync || config.makes(Bug::GenerationsIgnored) {
        return Ok(());
    }
    #[cfg(feature = "mutants")]
    if config.breaks.no_fsync {
        return Ok(());
    }
    guard.open(GuardSettings {
        name: format!("{:x}", me.0),
        answering_version: Some(ANSWERING_VERSION),
        writes_in_jobs: true,
        bears_damage: true,
        distrusts_peers: config.is_accountable,
    })
}

/// A finding for each peer that has run in a second cluster with the same ids.
pub(crate) fn foreign_findings(
    guard: &OldCopyGuard,
) -> impl Iterator<Item = HealthFinding> + use<> {
    guard.foreign_peers().into_iter().map(|(peer, member)| {
        let what = format!(
            "Member {:x} has another log, and is ignored: member {:x} was restored or wiped, and \
             began a second cluster with the same ids. Both may have acknowledged writes.",
            peer.0, member.0
        );
        LOG_CONFLICT.finding(Severity::Critical, what).with_remedy(
            "Stop the members, and save each side with `quorate backup save --data-dir`. Then \
             restore the side that you want to keep with --others-join.",
        )
    })
}

impl GuardedProgram for Shared {
    fn deliver_held(&self, from: NodeId, message: PeerMessage) {
        self.host.take_peer_message(from, message);
    }

    fn peer_name(&self, peer: NodeId) -> String {
        format!("{:x}", peer.0)
    }
}
