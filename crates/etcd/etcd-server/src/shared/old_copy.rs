//! The server's side of the host's [guard](OldCopyGuard) against an old copy of the directory.

use quorate_duties::{
    HealthFinding, Severity,
    codes::members::{ENTRIES_LOST, LOG_CONFLICT},
};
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

/// The finding of a member that stays up on an old copy.
pub(crate) fn own_finding(guard: &OldCopyGuard) -> Option<HealthFinding> {
    let what = format!("This member has no vote: {}.", guard.why_without_vote()?);
    Some(ENTRIES_LOST.finding(Severity::Critical, what).with_remedy(
        "Start all members. If one is lost for good and no majority is left, force a new cluster \
         from the member whose log ends last. If the logs contradict each other, first save each \
         with `quorate backup save DIR --data-dir DATA`.",
    ))
}

/// A finding for each member that was left behind when a majority went on from old copies. Both
/// sides name the same member.
pub(crate) fn parted_findings(shared: &Shared) -> impl Iterator<Item = HealthFinding> + use<> {
    let left = shared.old_copy.left_behind();
    let me = shared.host.identity.me;
    // Without a leader and without the old copy, neither side knows which one has the majority.
    let mut undecided = shared.old_copy.parted_peers();
    undecided.retain(|_| left.is_empty() && !shared.old_copy.is_old());
    let undecided = undecided.into_iter().map(move |peer| {
        let what = format!(
            "Members {:x} and {:x} ignore each other: a third member was put back to an older \
             state, and has gone on with one of them. Both may have acknowledged writes.",
            me.min(peer).0,
            me.max(peer).0
        );
        LOG_CONFLICT.finding(Severity::Critical, what).with_remedy(
            "Start all members. If one is lost for good, save the data of both with `quorate \
             backup save DIR --data-dir DATA`, and force a new cluster from the one to keep.",
        )
    });
    let names = left.into_iter().map(|member| format!("{:x}", member.0));
    let named = names.chain(shared.old_copy.parted_stranger()).map(|member| {
        let what = format!(
            "Member {member} has another log, and is ignored: a majority was put back to an older \
             state, and has gone on from there. Both sides may have acknowledged writes."
        );
        LOG_CONFLICT.finding(Severity::Critical, what).with_remedy(format!(
            "Stop member {member}, and save its data with `quorate backup save DIR --data-dir \
             DATA`. Then run `quorate ctl member replace {member}` at the majority, and start it \
             with an empty directory."
        ))
    });
    named.chain(undecided)
}

impl GuardedProgram for Shared {
    fn deliver_held(&self, from: NodeId, message: PeerMessage) {
        self.host.take_peer_message(from, message);
    }

    fn peer_name(&self, peer: NodeId) -> String {
        format!("{:x}", peer.0)
    }
}
