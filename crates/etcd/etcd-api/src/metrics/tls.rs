//! Metrics of TLS: files that cannot be used, what protects each link, and refused peers.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use quorate_tls::{Tls, is_post_quantum};

use super::{Metrics, MetricsPage, PeerMetrics};

/// The TLS of each kind of port, by its label.
pub(super) type Ports = Mutex<Vec<(&'static str, Arc<Tls>)>>;

/// Refusals by kind and peer; `None`: the other side is no known peer.
pub(super) type PeerRefusals = Mutex<Vec<(&'static str, Option<u64>, u64)>>;

/// The peers that were refused and have not been connected since, each with the last cause.
pub(super) type RefusedPeers = Mutex<BTreeMap<u64, &'static str>>;

impl PeerMetrics {
    /// Each part of the link's protection, its algorithm or `none`, and whether that is
    /// post-quantum.
    pub fn protection(&self) -> [(&'static str, &'static str, bool); 3] {
        let parts = [
            ("key_exchange", &self.key_exchange),
            ("certificate", &self.certificate),
            ("evidence", &self.evidence),
        ];
        parts.map(|(part, algorithm)| {
            let algorithm = algorithm.lock().unwrap_or("none");
            (part, algorithm, is_post_quantum(algorithm))
        })
    }
}

impl Metrics {
    /// Replaces the counts of refusals: the kind, the peer if it is a known one, and how many.
    pub fn set_peer_refusals(&self, counts: Vec<(&'static str, Option<u64>, u64)>) {
        let peers = self.peers();
        let mut known = self.peer_refusals.lock();
        let mut refused = self.refused_peers.lock();
        // A member answers "unavailable" while it starts.
        let grown = counts.iter().filter(|it| !known.contains(it) && it.0 != "unavailable");
        refused.extend(grown.filter_map(|(kind, peer, _)| Some(((*peer)?, *kind))));
        refused.retain(|id, _| peers.iter().any(|(peer, it)| peer == id && it.active.get() == 0));
        *known = counts;
    }

    pub(crate) fn refused_peers(&self) -> BTreeMap<u64, &'static str> {
        self.refused_peers.lock().clone()
    }

    /// Reports the state of the TLS files of the ports that have any.
    pub fn watch_tls(&self, client: Option<Arc<Tls>>, peer: Option<Arc<Tls>>) {
        let ports = [("client", client), ("peer", peer)].into_iter();
        *self.tls_ports.lock() = ports.filter_map(|(port, tls)| Some((port, tls?))).collect();
    }
}

pub(crate) fn write(page: &mut MetricsPage, metrics: &Metrics) {
    write_files(page, metrics);
    write_key_exchanges(page, metrics);
    write_protection(page, metrics);
    write_refusals(page, metrics);
}

fn write_protection(page: &mut MetricsPage, metrics: &Metrics) {
    let name = "quorate_peer_post_quantum";
    let help = "Whether the key exchange, certificate or evidence of the link to a connected peer is post-quantum: 1 or 0.";
    page.family(name, help, "gauge");
    for (id, peer) in metrics.peers().into_iter().filter(|(_, peer)| peer.active.get() > 0) {
        for (part, algorithm, is_post_quantum) in peer.protection() {
            let labels = format!("algorithm=\"{algorithm}\",part=\"{part}\",To=\"{id:x}\"");
            page.sample(name, &labels, u8::from(is_post_quantum));
        }
    }
}

fn write_refusals(page: &mut MetricsPage, metrics: &Metrics) {
    let name = "quorate_peer_refusals_total";
    let help = "Peer connections and frames that were refused, by the cause and the peer that was claimed.";
    page.family(name, help, "counter");
    for (kind, peer, count) in metrics.peer_refusals.lock().iter() {
        let peer = peer.map_or_else(|| "unknown".to_owned(), |id| format!("{id:x}"));
        page.sample(name, &format!("kind=\"{kind}\",peer=\"{peer}\""), *count);
    }
}

fn write_files(page: &mut MetricsPage, metrics: &Metrics) {
    let ports = metrics.tls_ports.lock().clone();
    let ports = ports.iter().map(|(port, tls)| (format!("port=\"{port}\""), tls.health()));
    let ports: Vec<_> = ports.collect();
    let name = "quorate_tls_crl_unusable";
    let help =
        "Whether the revocation list cannot be used, so that every certificate is refused: 1 or 0.";
    page.family(name, help, "gauge");
    for (labels, health) in &ports {
        page.sample(name, labels, u8::from(health.is_crl_unusable));
    }
    let name = "quorate_tls_files_stale";
    let help = "Whether a changed certificate, key or trusted file cannot be used, so that the old one is: 1 or 0.";
    page.family(name, help, "gauge");
    for (labels, health) in &ports {
        page.sample(name, labels, u8::from(health.is_stale));
    }
}

fn write_key_exchanges(page: &mut MetricsPage, metrics: &Metrics) {
    let name = "quorate_peer_tls_key_exchange";
    page.family(
        name,
        "The group of the key exchange with a peer: 1 while it is connected.",
        "gauge",
    );
    for (id, peer) in metrics.peers() {
        if let Some(group) = *peer.key_exchange.lock() {
            page.sample(name, &format!("group=\"{group}\",To=\"{id:x}\""), peer.active.get());
        }
    }
}
