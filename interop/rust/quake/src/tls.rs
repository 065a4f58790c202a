//! A run under TLS. Members, clients and the proxy show one certificate, and trust no other.
//!
//! The proxy has to read who dials, so it ends each connection's TLS and begins another: what it damages is inside of the records.

use std::{fs, io, net::SocketAddr, path::Path, sync::OnceLock, time::Duration};

use anyhow::Result;
use quorate_tls::{CertificateFiles, Tls, TlsConfig, self_signed};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};

const VALIDITY: Duration = Duration::from_secs(7 * 24 * 3600);

/// For sockets, and for gRPC.
static TLS: OnceLock<(Tls, ClientTlsConfig)> = OnceLock::new();

/// A connection, under TLS or not.
pub type Stream = Box<dyn Duplex>;

/// What can be read and written.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// Turns it on for this process, with a new certificate in `dir`. Gives the members' flags.
///
/// # Errors
/// Those of the disk.
pub fn enable(dir: &Path) -> Result<Vec<String>> {
    let files = self_signed(dir, &["127.0.0.1".to_owned()], VALIDITY)?;
    let CertificateFiles { cert_file, key_file } = &files;
    let sockets = Tls::open(TlsConfig {
        identity: Some(files.clone()),
        trusted_ca_file: Some(cert_file.clone()),
        requires_client_cert: true,
        ..TlsConfig::default()
    })?;
    let cert = fs::read(cert_file)?;
    let key = fs::read(key_file)?;
    let grpc = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(&cert))
        .identity(Identity::from_pem(cert, key));
    TLS.get_or_init(|| (sockets, grpc));
    let cert = cert_file.display();
    let key = key_file.display();
    let flags = |side| {
        [
            format!("--{side}cert-file={cert}"),
            format!("--{side}key-file={key}"),
            format!("--{side}trusted-ca-file={cert}"),
            format!("--{side}client-cert-auth"),
        ]
    };
    Ok(["", "peer-"].map(flags).concat())
}

/// The URL of an address.
pub fn url(at: SocketAddr) -> String {
    format!("{}://{at}", if TLS.get().is_some() { "https" } else { "http" })
}

/// Gives a client the certificate.
///
/// # Errors
/// It can't be used.
pub fn secure(endpoint: Endpoint) -> Result<Endpoint> {
    let Some((_, grpc)) = TLS.get() else { return Ok(endpoint) };
    Ok(endpoint.tls_config(grpc.clone())?)
}

/// Connects to a member.
///
/// # Errors
/// It is not there, or the handshake fails.
pub async fn dial(at: SocketAddr) -> io::Result<Stream> {
    let stream = TcpStream::connect(at).await?;
    stream.set_nodelay(true)?;
    let Some((tls, _)) = TLS.get() else { return Ok(Box::new(stream)) };
    let mut config = (*tls.client()).clone();
    // Nothing that is spoken here is HTTP/2.
    config.alpn_protocols.clear();
    Ok(Box::new(
        TlsConnector::from(std::sync::Arc::new(config)).connect(at.ip().into(), stream).await?,
    ))
}

/// Takes a member's connection.
///
/// # Errors
/// The handshake fails.
pub async fn accept(stream: TcpStream) -> io::Result<Stream> {
    stream.set_nodelay(true)?;
    let Some((tls, _)) = TLS.get() else { return Ok(Box::new(stream)) };
    let config = tls.server().map_err(io::Error::other)?;
    Ok(Box::new(TlsAcceptor::from(config).accept(stream).await?))
}
