//! The limit of connections for a server that forwards bytes without reading them.

use std::{net::SocketAddr, sync::Arc};

use super::ConnectionSlots;
use crate::{
    CallReporting, ClientInfo, ClientTransport, ListenerRole, TransportLimits,
    metrics::TransportMetrics,
};

/// The slots of such a server. It knows no user, so each connection is charged to its address.
#[derive(Debug)]
pub struct RelaySlots {
    transport: Arc<ClientTransport>,
    slots: Arc<ConnectionSlots>,
}

impl RelaySlots {
    /// Slots for `connections_max` connections, of any addresses.
    pub fn new(connections_max: usize) -> Self {
        let limits =
            TransportLimits { connections_max, connections_of_address_max: 0, ..<_>::default() };
        let transport =
            ClientTransport::new(limits, CallReporting::default(), TransportMetrics::default());
        let transport = Arc::new(transport);
        Self { slots: ConnectionSlots::new(&transport), transport }
    }

    /// Waits until there is room for a connection that was just accepted, and spawns its task. That
    /// runs `relay` once the connection has a slot, and drops it if the slot goes to another address.
    pub async fn spawn(
        &self,
        remote: SocketAddr,
        relay: impl Future<Output = ()> + Send + 'static,
    ) {
        let Some(slot) = self.slots.take(Some(remote.ip())).await else { return };
        let info = ClientInfo::plain(ListenerRole::Clients, Some(remote));
        slot.set_busy(true);
        let admitted = slot.admit(&self.transport.connect(info));
        tokio::spawn(async move {
            let relayed = async {
                if let Some(admitted) = admitted {
                    admitted.await;
                }
                relay.await;
            };
            tokio::select! {
                () = relayed => {}
                () = slot.evicted() => {}
            }
        });
    }
}
