//! Quorate's own requests beside etcd's: a member's Raft state, and the quality of its links to
//! peers.

use std::sync::Arc;

use quorate_etcd_proto::inspect::{
    NetworkRequest, NetworkResponse, PeerLink, RaftRequest, RaftResponse,
};

use crate::{
    backend::ServerError,
    front::Front,
    metrics::{Gauge, PeerMetrics},
};

/// Returns a snapshot of the member's consensus state. Works without a leader, too.
///
/// # Errors
/// Those of [`Backend::raft`](crate::backend::Backend::raft) and [`Backend::raft_of_witness`](crate::backend::Backend::raft_of_witness).
pub async fn raft(front: &Front, request: RaftRequest) -> Result<RaftResponse, ServerError> {
    let picture = match request.witness {
        0 => front.backend.raft().await?,
        witness => front.backend.raft_of_witness(witness).await?,
    };
    front.check_user()?;
    Ok(RaftResponse { header: Some(front.header()), ..picture })
}

/// Returns this member's latest measurements of its links to peers.
pub fn network(front: &Front, _: NetworkRequest) -> NetworkResponse {
    let whole = |gauge: &Gauge| u64::try_from(gauge.get()).unwrap_or(0);
    let link = |(peer, seen): (u64, Arc<PeerMetrics>)| PeerLink {
        peer,
        connected: seen.active.get() > 0,
        round_trip_ns: whole(&seen.round_trip_ns),
        jitter_ns: whole(&seen.jitter_ns),
        late_ppm: whole(&seen.late_ppm),
        phi_milli: whole(&seen.phi_milli),
    };
    let peers = front.metrics.peers().into_iter().map(link).collect();
    NetworkResponse { header: Some(front.header()), peers }
}
