//! Passes the signed data directories to the server, and on to the peers.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_accountable::Accountant;
use quorate_accountable_member::AccountHandle;
use quorate_etcd_kv::FEATURE_LEVEL_RECOVERY;
use quorate_node::PeerMessage;
use quorate_raft::NodeId;

use super::cluster::Cluster;

/// The batch intervals after which all claims are sent again, since a packet may be lost.
const REPEAT_TICKS: u64 = 50;

#[derive(Debug, Default)]
pub(super) struct DirectoryGossip {
    signed: BTreeMap<u64, BTreeSet<u64>>,
    /// The peers for which the transport has taken the claims in `signed`.
    told: BTreeSet<NodeId>,
}

impl DirectoryGossip {
    pub(super) fn tick(
        &mut self,
        tick: u64,
        handle: &AccountHandle,
        accountant: &Accountant,
        cluster: &Cluster<'_>,
    ) {
        let signed = accountant.signed_directories(cluster);
        if signed != self.signed || tick.is_multiple_of(REPEAT_TICKS) {
            handle.set_signed_directories(signed.clone());
            *self = Self { signed, told: BTreeSet::new() };
        }
        let mut packets = None;
        for (peer, info) in handle.host().admitted_peers() {
            // An earlier build would count the packets as malformed.
            if info.command_version < FEATURE_LEVEL_RECOVERY || self.told.contains(&peer) {
                continue;
            }
            let send = |packet: &Vec<u8>| {
                let body = Bytes::copy_from_slice(packet);
                handle.host().send(peer, PeerMessage::ServiceRequest { id: 0, body })
            };
            if packets.get_or_insert_with(|| accountant.directory_packets(cluster)).iter().all(send)
            {
                self.told.insert(peer);
            }
        }
    }
}
