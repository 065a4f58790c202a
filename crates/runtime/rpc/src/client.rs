//! A client's connection, as services see it.

use std::{
    net::SocketAddr,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use tokio::sync::watch;
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::{
    ClientTransport,
    activity::ClientActivity,
    admission::{Claimant, ClientId, ConnectionOwner, MemoryAccount, Principal},
    spread::Lending,
};

/// The kind of traffic that a listening address serves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ListenerRole {
    /// gRPC and HTTP.
    #[default]
    Clients,
    /// gRPC only: HTTP has addresses of its own.
    Grpc,
    /// Everything but gRPC.
    Http,
    /// Metrics and health, and no stored data.
    Metrics,
}

/// The properties of a client's connection. The default describes an in-process client.
#[derive(Clone, Debug, Default)]
pub struct ClientInfo {
    /// The role of the address that the client dialed.
    pub role: ListenerRole,
    /// The client's address, over TCP.
    pub remote: Option<SocketAddr>,
    /// Whether the connection uses TLS.
    pub is_secure: bool,
    /// The client's own certificate, if it sent one. The handshake has verified it.
    pub certificate: Option<CertificateDer<'static>>,
    /// The common name in that certificate, unless it is empty.
    pub common_name: Option<Arc<str>>,
}

impl ClientInfo {
    /// A connection without TLS.
    pub(crate) fn plain(role: ListenerRole, remote: Option<SocketAddr>) -> Self {
        Self { role, remote, ..Self::default() }
    }
}

/// One connection, shared by all its calls in all services.
#[derive(Debug)]
pub struct ClientConnection {
    /// Identifies the connection.
    pub id: ClientId,
    /// The principal that it is charged to. A service that authenticates calls keeps this current.
    pub owner: Arc<ConnectionOwner>,
    /// Its address and certificate.
    pub info: ClientInfo,
    /// Services charge the memory that they hold for this client here.
    pub account: Arc<MemoryAccount>,
    /// Its calls so far.
    pub activity: Arc<ClientActivity>,
    /// The limits, budgets and metrics of all connections.
    pub transport: Arc<ClientTransport>,
    /// `None`: all its work stays on its thread.
    pub(crate) lending: Option<Lending>,
    /// The signal that stops its port, if it has one.
    pub(crate) stop: OnceLock<watch::Receiver<bool>>,
    /// A service has asked for its orderly end.
    pub(crate) is_dismissed: AtomicBool,
}

impl ClientConnection {
    /// The principal that it is charged to now.
    pub fn principal(&self) -> Principal {
        self.owner.principal()
    }

    /// The claimant of a call that has no principal of its own.
    pub fn claimant(&self) -> Claimant {
        Claimant { connection: self.id, principal: self.principal() }
    }

    /// Sends GOAWAY, at the latest along with the next response. Open calls go on. See
    /// [`Service::redirects`](crate::Service::redirects).
    pub fn dismiss(&self) {
        self.is_dismissed.store(true, Relaxed);
    }

    /// Whether its port is stopping. A call that is dropped then was not given up by its client,
    /// which may repeat it at another member.
    pub fn is_stopping(&self) -> bool {
        self.stop.get().is_some_and(|stop| *stop.borrow())
    }
}

/// The calls that other threads run end after the socket is closed, and may turn out slow. So a
/// connection is listed as open until the last of them has ended.
impl Drop for ClientConnection {
    fn drop(&mut self) {
        self.transport.metrics.clients.close(&self.activity);
    }
}
