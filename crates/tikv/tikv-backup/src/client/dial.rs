//! How an address becomes a connection.

use std::{
    io,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::future::LocalBoxFuture;
use http::Uri;
use hyper_util::rt::TokioIo;
use quorate_tls::Tls;
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream, rustls::pki_types::ServerName};
use tonic::{
    codegen::{BoxFuture, Service},
    transport::{Channel, Endpoint},
};

use super::grpc::with_causes;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Makes connections to PD's members and to stores.
pub trait ClusterDialer {
    /// Connects to `url`, which has the scheme of an endpoint, or none if that had none. The error
    /// names the URL.
    fn dial<'a>(&'a self, url: &'a str) -> LocalBoxFuture<'a, Result<Channel, String>>;
}

/// Dials `http://` URLs plainly, and `https://` URLs with these certificates.
#[derive(Clone, Debug)]
pub struct DirectDialer(pub Option<Arc<Tls>>);

impl ClusterDialer for DirectDialer {
    fn dial<'a>(&'a self, url: &'a str) -> LocalBoxFuture<'a, Result<Channel, String>> {
        Box::pin(async move {
            let failed = |error: tonic::transport::Error| format!("{url}: {}", with_causes(&error));
            let endpoint = |address| {
                let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(failed);
                endpoint.map(|endpoint| endpoint.connect_timeout(CONNECT_TIMEOUT))
            };
            match (url.split_once("://"), &self.0) {
                (Some(("http", address)), _) => endpoint(address)?.connect().await.map_err(failed),
                (Some(("https", address)), Some(tls)) => {
                    let connector = Secured(Arc::clone(tls));
                    endpoint(address)?.connect_with_connector(connector).await.map_err(failed)
                }
                (Some(("https", _)), None) => Err(format!("{url}: no TLS is set up for clients")),
                _ => Err(format!("{url}: this is neither http nor https")),
            }
        })
    }
}

struct Secured(Arc<Tls>);

impl Service<Uri> for Secured {
    type Response = TokioIo<TlsStream<TcpStream>>;
    type Error = io::Error;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, target: Uri) -> Self::Future {
        let connector = TlsConnector::from(self.0.client());
        Box::pin(async move {
            let host = target.host().unwrap_or_default().trim_matches(['[', ']']);
            let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
            let stream = TcpStream::connect((host, target.port_u16().unwrap_or(443))).await?;
            stream.set_nodelay(true)?;
            Ok(TokioIo::new(connector.connect(name, stream).await?))
        })
    }
}
