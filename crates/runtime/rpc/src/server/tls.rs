//! TLS handshakes, which precede a connection's first request, and later revocations.

use std::{future::pending, io, net::SocketAddr, sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate_tls::Tls;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::{Instant, sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, rustls::pki_types::CertificateDer};

use super::listen::{LogThrottle, Security};
use crate::{
    ClientInfo, ListenerRole,
    metrics::{Counter, TransportMetrics},
};

/// The first byte that a TLS client sends: the type of a handshake record. Source: RFC 8446, 5.1.
const HANDSHAKE_RECORD: u8 = 22;
/// An open connection looks for new revocation lists this often.
const REVOCATION_INTERVAL: Duration = Duration::from_secs(2);

/// A client's certificates. Empty if it has none, or if the port has no revocation lists.
pub(super) type RevocableChain = Vec<CertificateDer<'static>>;

/// A connection of any kind.
pub trait ClientSocket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ClientSocket for T {}

/// Performs the TLS handshakes of one thread.
#[derive(Debug)]
pub(super) struct Handshaker {
    tls: Option<Arc<Tls>>,
    metrics: TransportMetrics,
    failures: Mutex<LogThrottle>,
    /// The timeout of a handshake.
    wait: Duration,
}

impl Handshaker {
    pub(super) fn new(tls: Option<Arc<Tls>>, metrics: TransportMetrics, wait: Duration) -> Self {
        Self { tls, metrics, failures: Mutex::default(), wait }
    }

    /// Whether a client is to be served under TLS. Where it may choose, its first byte decides.
    pub(super) async fn speaks_tls(
        &self,
        stream: &TcpStream,
        security: Security,
    ) -> io::Result<bool> {
        if security != Security::Either {
            return Ok(security == Security::Tls);
        }
        let mut first = [0];
        self.in_time(stream.peek(&mut first)).await?;
        Ok(first == [HANDSHAKE_RECORD])
    }

    async fn in_time<T>(&self, step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        timeout(self.wait, step).await.inspect_err(|_| self.metrics.hit("handshake_timeout"))?
    }

    /// The same connection under TLS.
    ///
    /// # Errors
    /// The handshake failed or timed out; the log line is throttled.
    pub(super) async fn accept(
        &self,
        socket: Box<dyn ClientSocket>,
        remote: Option<SocketAddr>,
        role: ListenerRole,
    ) -> io::Result<(Box<dyn ClientSocket>, ClientInfo, RevocableChain)> {
        self.in_time(self.handshake(socket, remote, role)).await.inspect_err(|error| {
            if let Some(count) = self.failures.lock().due_count(Instant::now()) {
                let of_tls = error.get_ref().and_then(|cause| cause.downcast_ref());
                let error = of_tls.map_or_else(|| error.to_string(), quorate_tls::explained);
                let remote = remote.map(tracing::field::display);
                tracing::warn!(remote, %error, count, "rejected connection on client endpoint");
            }
        })
    }

    async fn handshake(
        &self,
        socket: Box<dyn ClientSocket>,
        remote: Option<SocketAddr>,
        role: ListenerRole,
    ) -> io::Result<(Box<dyn ClientSocket>, ClientInfo, RevocableChain)> {
        let tls = self.tls.as_ref().ok_or_else(|| io::Error::other("TLS is not set up"))?;
        let acceptor = TlsAcceptor::from(tls.server().map_err(io::Error::other)?);
        let stream = acceptor.accept(socket).await?;
        let certificates = stream.get_ref().1.peer_certificates();
        tls.admit(certificates, remote.map(|it| it.ip())).map_err(io::Error::other)?;
        let group = quorate_tls::key_exchange(stream.get_ref().1);
        self.metrics.handshakes.feed([group], Counter::increment);
        let algorithm = quorate_tls::certificate_algorithm(stream.get_ref().1);
        self.metrics.certificates.feed([algorithm], Counter::increment);
        let certificate = certificates.and_then(<[_]>::first).cloned();
        let name = certificate.as_ref().and_then(quorate_tls::common_name);
        let common_name = name.filter(|name| !name.is_empty()).map(Arc::from);
        let info = ClientInfo { role, remote, is_secure: true, certificate, common_name };
        let revocable = certificates.filter(|_| tls.revocations_version().is_some());
        let chain = revocable.unwrap_or_default().to_vec();
        Ok((Box::new(stream), info, chain))
    }

    /// Resolves when `chain` has been revoked.
    pub(super) async fn revoked(&self, chain: &[CertificateDer<'static>]) {
        let Some(tls) = self.tls.as_ref().filter(|_| !chain.is_empty()) else {
            return pending().await;
        };
        // The lists may have changed during the handshake.
        let mut checked = None;
        loop {
            let version = tls.revocations_version();
            if version != checked && tls.is_revoked(chain) {
                return;
            }
            checked = version;
            sleep(REVOCATION_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_tls::{TlsConfig, self_signed};
    use tokio::{io::duplex, task::JoinSet};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn ghsa_6vch_q96h_7gc3_silent_connections_are_given_up() {
        let home = tempfile::tempdir().unwrap();
        let identity =
            self_signed(home.path(), &["localhost".into()], Duration::from_hours(24)).unwrap();
        let tls =
            Tls::open(TlsConfig { identity: Some(identity), ..TlsConfig::default() }).unwrap();
        let wait = crate::TransportLimits::default().handshake_wait;
        let secure =
            Arc::new(Handshaker::new(Some(Arc::new(tls)), TransportMetrics::default(), wait));
        let began = Instant::now();
        let mut handshakes = JoinSet::new();
        for _ in 0..10_000 {
            let secure = Arc::clone(&secure);
            handshakes.spawn(async move {
                let (_silent, socket) = duplex(1);
                let accepted = secure.accept(Box::new(socket), None, ListenerRole::Clients).await;
                assert_eq!(accepted.err().unwrap().kind(), io::ErrorKind::TimedOut);
            });
        }
        handshakes.join_all().await;
        assert_eq!(began.elapsed().as_secs(), 5);
        secure
            .metrics
            .limit_hits
            .feed(["handshake_timeout"], |hits| assert_eq!(hits.get(), 10_000));
    }
}
