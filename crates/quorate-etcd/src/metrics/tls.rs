//! Metrics of TLS: files that cannot be used, and the key exchange with each peer.

use std::sync::Arc;

use parking_lot::Mutex;
use quorate_tls::Tls;

use super::{Metrics, MetricsPage};

/// The TLS of each kind of port, by its label.
pub(super) type Ports = Mutex<Vec<(&'static str, Arc<Tls>)>>;

impl Metrics {
    /// Reports the state of the TLS files of the ports that have any.
    pub fn watch_tls(&self, client: Option<Arc<Tls>>, peer: Option<Arc<Tls>>) {
        let ports = [("client", client), ("peer", peer)].into_iter();
        *self.tls_ports.lock() = ports.filter_map(|(port, tls)| Some((port, tls?))).collect();
    }
}

pub(super) fn write(page: &mut MetricsPage, metrics: &Metrics) {
    write_files(page, metrics);
    write_key_exchanges(page, metrics);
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
