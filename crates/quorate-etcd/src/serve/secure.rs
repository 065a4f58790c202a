//! Connections under TLS: what passes before the first request.

use std::{io, sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate_tls::Tls;
use tokio::{net::TcpStream, time::Instant, time::timeout};
use tokio_rustls::{TlsAcceptor, rustls::ServerConnection, server::TlsStream};

use super::listen::Failures;
use crate::auth::gate::CommonName;

/// How long a client may take to show who it is, and to agree on keys.
const HANDSHAKE_WAIT: Duration = Duration::from_secs(10);

/// Turns connections into secure ones.
#[derive(Debug)]
pub(super) struct Secure {
    tls: Option<Arc<Tls>>,
    failures: Mutex<Failures>,
}

impl Secure {
    pub(super) fn new(tls: Option<Arc<Tls>>) -> Self {
        Self { tls, failures: Mutex::default() }
    }

    /// The same connection under TLS; `None`: its client does not get in, and the log says so once in a while.
    pub(super) async fn accept(&self, stream: std::net::TcpStream) -> Option<TlsStream<TcpStream>> {
        let remote = stream.peer_addr().ok();
        let shaken = timeout(HANDSHAKE_WAIT, self.shake(stream)).await;
        match shaken.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
            Ok(stream) => Some(stream),
            Err(error) => {
                if let Some(count) = self.failures.lock().due_count(Instant::now()) {
                    let remote = remote.map(tracing::field::display);
                    tracing::warn!(remote, %error, count, "rejected connection on client endpoint");
                }
                None
            }
        }
    }

    async fn shake(&self, stream: std::net::TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let remote = stream.peer_addr().ok().map(|remote| remote.ip());
        let tls = self.tls.as_ref().ok_or_else(|| io::Error::other("TLS is not set up"))?;
        let stream = TcpStream::from_std(stream)?;
        let acceptor = TlsAcceptor::from(tls.server().map_err(io::Error::other)?);
        let stream = acceptor.accept(stream).await?;
        tls.admit(stream.get_ref().1.peer_certificates(), remote).map_err(io::Error::other)?;
        Ok(stream)
    }
}

/// Whom the client's certificate names. There is only one if it was verified.
pub(super) fn common_name(connection: &ServerConnection) -> Option<CommonName> {
    let name = quorate_tls::common_name(connection.peer_certificates()?.first()?)?;
    Some(CommonName(name.into()))
}
