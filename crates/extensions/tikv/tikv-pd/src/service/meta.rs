//! Regions, replicas and stores in the terms of TiKV's protocol.

use quorate_tikv_placement::{StoreInfo, StoreStage};
use quorate_tikv_proto::{
    metapb::{self, NodeState, PeerRole, StoreState},
    pdpb,
};
use quorate_tikv_region::{RegionDescriptor, ReplicaId};

use crate::agent::StoreView;

/// The release of TiKV and PD that stores claim to be. The Java client picks its lock resolver by
/// it, and refuses API V2 below 6.1.0.
pub(super) const TIKV_VERSION: &str = "8.5.0";
/// The label that has Quorate's own version.
const VERSION_LABEL: &str = "quorate-version";

/// A region as clients see it.
pub fn region_meta(region: &RegionDescriptor) -> metapb::Region {
    let peer = |replica| metapb::Peer { role: role(region, replica).into(), ..peer_meta(replica) };
    metapb::Region {
        id: region.id.0,
        start_key: region.start.clone(),
        end_key: region.end.clone(),
        region_epoch: Some(metapb::RegionEpoch {
            conf_ver: region.epoch.conf_version,
            version: region.epoch.version,
        }),
        peers: region.replicas().map(peer).collect(),
    }
}

/// A voter as clients see it. Its id is unique within its region only.
pub fn peer_meta(replica: ReplicaId) -> metapb::Peer {
    metapb::Peer { id: replica.0, store_id: replica.store().0.into(), ..Default::default() }
}

pub(super) fn role(region: &RegionDescriptor, replica: ReplicaId) -> PeerRole {
    let members = &region.members;
    let member = replica.member();
    let is_joint = !members.voters_outgoing.is_empty();
    match (members.voters.contains(&member), members.voters_outgoing.contains(&member)) {
        (true, false) if is_joint => PeerRole::IncomingVoter,
        (true, _) => PeerRole::Voter,
        (false, true) => PeerRole::DemotingVoter,
        (false, false) => PeerRole::Learner,
    }
}

pub(super) fn store_meta(store: &StoreView) -> metapb::Store {
    let info = &store.info;
    let url = info.client_urls.first().map_or("", String::as_str);
    let address = url.split_once("://").map_or(url, |(_, address)| address).trim_end_matches('/');
    let own = (VERSION_LABEL.to_owned(), info.version.clone());
    let labels = info.labels.iter().cloned().chain([own]);
    let (state, node_state) = if store.is_tombstone() {
        (StoreState::Tombstone, NodeState::Removed)
    } else if store.stage == StoreStage::Draining {
        (StoreState::Offline, NodeState::Removing)
    } else {
        (StoreState::Up, NodeState::Serving)
    };
    metapb::Store {
        id: info.id.0.into(),
        address: address.into(),
        status_address: address.into(),
        state: state.into(),
        node_state: node_state.into(),
        labels: labels.map(|(key, value)| metapb::StoreLabel { key, value }).collect(),
        version: TIKV_VERSION.into(),
        ..Default::default()
    }
}

pub(super) fn member_meta(info: &StoreInfo) -> pdpb::Member {
    pdpb::Member {
        name: info.name.clone(),
        member_id: info.member_id,
        peer_urls: info.peer_urls.clone(),
        client_urls: info.client_urls.clone(),
        binary_version: format!("v{TIKV_VERSION}"),
        ..Default::default()
    }
}
