//! The transport's counters, for `/metrics`.

use std::{collections::BTreeMap, time::Duration};

use quorate_etcd_api::metrics::Metrics;
use quorate_net::PeerStats;
use quorate_raft::NodeId;

/// Copies the transport's counters to the metrics.
#[derive(Debug, Default)]
pub struct PeerCounts {
    /// The last recorded round-trip time of each peer.
    round_trips: BTreeMap<NodeId, Duration>,
}

impl PeerCounts {
    /// Updates the metrics. A round-trip sample is recorded only when it changes.
    pub fn copy(&mut self, metrics: &Metrics, peers: &[PeerStats]) {
        metrics.keep_peers(|id| peers.iter().any(|stats| stats.node.0 == id));
        for stats in peers {
            let peer = metrics.peer(stats.node.0);
            peer.sent_bytes.raise_to(stats.sent_bytes);
            peer.saved_bytes.raise_to(stats.saved_bytes);
            peer.received_bytes.raise_to(stats.received_bytes);
            peer.sent_failures.raise_to(stats.send_failures);
            peer.received_failures.raise_to(stats.receive_failures);
            *peer.key_exchange.lock() = stats.key_exchange;
            *peer.certificate.lock() = stats.certificate;
            *peer.evidence.lock() = *metrics.evidence.lock();
            peer.active.set(stats.active.into());
            let whole = |value: u128| i64::try_from(value).unwrap_or(i64::MAX);
            peer.round_trip_ns.set(whole(stats.round_trip.unwrap_or_default().as_nanos()));
            peer.jitter_ns.set(whole(stats.jitter.as_nanos()));
            peer.late_ppm.set(whole(stats.late_ppm.into()));
            peer.phi_milli.set(thousandths(stats.phi));
            let Some(round_trip) = stats.round_trip else { continue };
            if self.round_trips.insert(stats.node, round_trip) != Some(round_trip) {
                peer.round_trip_seconds.observe(round_trip);
            }
        }
    }
}

/// A small number in thousandths.
#[allow(clippy::cast_possible_truncation, reason = "phi is bounded")]
fn thousandths(value: f64) -> i64 {
    (value * 1000.0) as i64
}
