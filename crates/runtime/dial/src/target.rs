//! Parses an endpoint, and connects to it.

use std::{io, sync::Arc};

use http::{
    Uri,
    uri::{Authority, Scheme},
};
use quorate_tls::Tls;
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::{TlsConnector, rustls::pki_types::ServerName};
use tonic::transport::Endpoint;

use crate::{
    BoxFuture,
    stream::{Socket, Stream},
};

/// The reason why an endpoint cannot be dialled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EndpointError {
    /// The URL has an unknown scheme.
    #[error("not a valid endpoint: {0} is none of http, https, unix and unixs")]
    Scheme(String),
    /// The address is not part of a valid URI.
    #[error("not a valid endpoint: {0}")]
    Address(String),
    /// The port is out of range, or is not a number.
    #[error("not a valid endpoint: port {0:?} is no number from 1 to 65535")]
    Port(String),
    /// There is no port, and no scheme that implies one.
    #[error("not a valid endpoint: it has no port")]
    NoPort,
    /// The scheme requires TLS, but the client has no TLS configuration.
    #[error("the endpoint requires TLS, which is not configured")]
    NoTls,
}

/// A server's address, and the TLS settings for connections to it.
#[derive(Clone, Debug)]
pub struct Target {
    /// Always `http://`, so that tonic leaves TLS to this crate.
    uri: Uri,
    /// A Unix socket that is dialled instead of the URI's address.
    socket_path: Option<String>,
    tls: Option<Arc<Tls>>,
    /// The name that the server's certificate must have, if not its host.
    server_name: Option<String>,
    is_http1: bool,
}

impl Target {
    /// Parses an endpoint in the forms that etcdctl accepts.
    ///
    /// | Form | TLS |
    /// |---|---|
    /// | `http://HOST[:PORT]` | never |
    /// | `HOST:PORT`, `unix:[//]PATH` | if `tls` is given |
    /// | `https://HOST[:PORT]`, `unixs:[//]PATH` | required |
    ///
    /// # Errors
    /// The endpoint is malformed, or requires TLS while `tls` is `None`.
    pub fn parse(endpoint: &str, tls: Option<&Arc<Tls>>) -> Result<Self, EndpointError> {
        let path = endpoint.strip_prefix("unix:").or_else(|| endpoint.strip_prefix("unixs:"));
        let path = path.map(|path| path.strip_prefix("//").unwrap_or(path));
        // As in etcdctl, a socket file named `HOST:PORT` gives requests that authority.
        let name = path.map(file_name).filter(|name| uri(name, None).is_ok());
        let (address, default_port, tls) = match endpoint.split_once("://") {
            _ if path.is_some() => (name.unwrap_or("localhost"), Some(80), tls),
            None => (endpoint, None, tls),
            Some(("http", address)) => (address, Some(80), None),
            Some(("https", address)) => (address, Some(443), tls),
            Some((scheme, _)) => return Err(EndpointError::Scheme(scheme.to_owned())),
        };
        // The endpoint may come from a member list, and a password must not go there in the clear.
        if tls.is_none() && ["https:", "unixs:"].iter().any(|scheme| endpoint.starts_with(scheme)) {
            return Err(EndpointError::NoTls);
        }
        let socket_path = path.map(str::to_owned);
        let tls = tls.cloned();
        Ok(Self { socket_path, tls, ..Self::plain(uri(address, default_port)?) })
    }

    /// The TCP address of an `http://` URI, without TLS. The port defaults to 80.
    pub fn plain(uri: Uri) -> Self {
        Self { uri, socket_path: None, tls: None, server_name: None, is_http1: false }
    }

    /// Verifies the server's certificate against `server_name`, if given, instead of the host.
    #[must_use]
    pub fn with_server_name(self, server_name: Option<String>) -> Self {
        Self { server_name, ..self }
    }

    /// Offers only HTTP/1.1 in the TLS handshake (ALPN).
    #[must_use]
    pub fn http1_only(self) -> Self {
        Self { is_http1: true, ..self }
    }

    /// The same address, without TLS.
    #[must_use]
    pub fn without_tls(self) -> Self {
        Self { tls: None, ..self }
    }

    /// Whether connections use TLS.
    pub fn is_secure(&self) -> bool {
        self.tls.is_some()
    }

    /// The host that requests name.
    pub fn host(&self) -> &str {
        self.uri.host().unwrap_or_default()
    }

    /// `HOST:PORT`, or `None` for a Unix socket.
    pub fn tcp_address(&self) -> Option<&str> {
        self.uri.authority().filter(|_| self.socket_path.is_none()).map(Authority::as_str)
    }

    /// The scheme and authority of requests.
    pub fn origin(&self) -> Uri {
        let mut parts = self.uri.clone().into_parts();
        parts.scheme = Some(if self.is_secure() { Scheme::HTTPS } else { Scheme::HTTP });
        Uri::from_parts(parts).unwrap_or_else(|_| self.uri.clone())
    }

    /// A tonic endpoint to configure, and then to connect with a [`Connector`](crate::Connector).
    pub fn endpoint(&self) -> Endpoint {
        Endpoint::from(self.uri.clone())
    }

    /// Opens a connection, and completes the TLS handshake if there is one.
    ///
    /// # Errors
    /// The connection or the handshake fails.
    pub fn connect(&self) -> BoxFuture<'_, io::Result<Stream>> {
        Box::pin(self.open())
    }

    async fn open(&self) -> io::Result<Stream> {
        let host = match self.socket_path.as_deref().map(file_name) {
            Some(name) => name.rsplit_once(':').map_or(name, |(host, _port)| host),
            None => self.host(),
        };
        let host = host.trim_matches(['[', ']']);
        let socket: Box<dyn Socket> = if let Some(path) = &self.socket_path {
            Box::new(UnixStream::connect(path).await?)
        } else {
            let socket = TcpStream::connect((host, self.uri.port_u16().unwrap_or(80))).await?;
            socket.set_nodelay(true)?;
            Box::new(socket)
        };
        let Some(tls) = &self.tls else { return Ok(Stream::plain(socket)) };
        let mut config = tls.client();
        if self.is_http1 {
            Arc::make_mut(&mut config).alpn_protocols = vec![b"http/1.1".to_vec()];
        }
        let name = self.server_name.as_deref().unwrap_or(host).to_owned();
        let name = ServerName::try_from(name).map_err(io::Error::other)?;
        Ok(Stream::secure(Box::pin(TlsConnector::from(config).connect(name, socket)).await?))
    }
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// `HOST:PORT` as a URI. The port is checked here because [`Uri`] treats an invalid one as absent.
fn uri(address: &str, default_port: Option<u16>) -> Result<Uri, EndpointError> {
    let uri = Uri::try_from(format!("http://{address}"));
    let uri = uri.map_err(|error| EndpointError::Address(error.to_string()))?;
    let host = uri.host().unwrap_or_default();
    let authority = uri.authority().map_or("", Authority::as_str);
    match (uri.port_u16(), authority.strip_prefix(&format!("{host}:")), default_port) {
        (Some(1..), ..) => Ok(uri.clone()),
        (_, Some(port), _) => Err(EndpointError::Port(port.to_owned())),
        (_, None, Some(port)) => self::uri(&format!("{host}:{port}"), None),
        (_, None, None) => Err(EndpointError::NoPort),
    }
}

#[cfg(test)]
mod tests {
    use quorate_tls::TlsConfig;

    use super::*;

    #[test]
    fn scheme_decides_on_tls_and_the_default_port() {
        let tls = Arc::new(Tls::open(TlsConfig::default()).unwrap());
        for (endpoint, origin, is_tcp) in [
            ("a:1", "https://a:1/", true),
            ("http://a", "http://a:80/", true),
            ("https://[::1]", "https://[::1]:443/", true),
            ("unix:///run/a:1", "https://a:1/", false),
            ("unixs:socket", "https://localhost:80/", false),
        ] {
            let target = Target::parse(endpoint, Some(&tls)).unwrap();
            assert_eq!(target.origin(), origin, "{endpoint}");
            assert_eq!(target.tcp_address().is_some(), is_tcp, "{endpoint}");
        }
        assert!(!Target::parse("a:1", None).unwrap().is_secure());
    }

    #[test]
    fn invalid_endpoint_is_refused_with_its_reason() {
        for (endpoint, expected) in [
            ("a", EndpointError::NoPort),
            ("a:0", EndpointError::Port("0".into())),
            ("http://a:70000", EndpointError::Port("70000".into())),
            ("ftp://a:1", EndpointError::Scheme("ftp".into())),
            ("https://a:1", EndpointError::NoTls),
            ("unixs://socket", EndpointError::NoTls),
        ] {
            assert_eq!(Target::parse(endpoint, None).unwrap_err(), expected, "{endpoint}");
        }
    }
}
