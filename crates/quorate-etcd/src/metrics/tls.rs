//! By which groups keys are exchanged with peers: whoever wants to require a post-quantum one sees here who would be turned away.

use super::{Metrics, text::Page};

pub(super) fn write(page: &mut Page, metrics: &Metrics) {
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
