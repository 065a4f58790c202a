//! Opens the connections of a tonic channel.

use std::{
    fmt, io,
    sync::Arc,
    task::{Context, Poll},
};

use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::sync::watch;
use tonic::{
    codegen::Service,
    transport::{Channel, Endpoint, Error},
};

use crate::{
    BoxFuture, FirstReply, Greeting, Stream, Target,
    greeting::{Reporter, tls_error},
};

/// A tonic connector that dials one [`Target`], whatever URI it is given.
#[derive(Clone)]
pub struct Connector {
    target: Target,
    replies: watch::Sender<Option<FirstReply>>,
    check: Option<Arc<dyn Fn() -> io::Result<()> + Send + Sync>>,
}

impl Connector {
    /// A connector for [`Target::endpoint`].
    pub fn new(target: &Target) -> Self {
        Self { target: target.clone(), replies: watch::Sender::new(None), check: None }
    }

    /// Calls `check` whenever a connection is made, before it is used. An error closes it.
    #[must_use]
    pub fn checked_by(self, check: impl Fn() -> io::Result<()> + Send + Sync + 'static) -> Self {
        Self { check: Some(Arc::new(check)), ..self }
    }

    /// Opens a channel with these settings. Tonic's own methods for that are generic, and would
    /// compile its HTTP/2 client into the caller's crate.
    pub fn connect(self, settings: &Endpoint) -> BoxFuture<'_, Result<Channel, Error>> {
        Box::pin(settings.connect_with_connector(self))
    }

    /// Like [`Connector::connect`], but the channel is dialled by its first call.
    pub fn connect_lazy(self, settings: &Endpoint) -> Channel {
        settings.connect_with_connector_lazy(self)
    }

    /// An observer of the server's first reply.
    pub fn greeting(&self) -> Greeting {
        Greeting(self.replies.subscribe())
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connector").field("target", &self.target).finish_non_exhaustive()
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let target = self.target.clone();
        let reporter = Reporter::begin(&self.replies);
        let check = self.check.clone();
        Box::pin(async move {
            match target.connect().await {
                Ok(stream) => {
                    check.map_or(Ok(()), |check| check())?;
                    Ok(TokioIo::new(stream.reporting_to(reporter)))
                }
                Err(error) => {
                    let reply = tls_error(&error).map(FirstReply::HandshakeFailed);
                    reporter.report(reply.unwrap_or(FirstReply::Closed));
                    Err(error)
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::{path::Path, time::Duration};

    use quorate_tls::{Tls, TlsConfig, self_signed};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::UnixListener,
    };
    use tokio_rustls::TlsAcceptor;

    use super::*;

    /// The TLS settings of `own`, which trusts only the certificate of `trusted`.
    fn tls(home: &Path, own: &str, trusted: &str) -> Arc<Tls> {
        let [identity, trusted] = [own, trusted].map(|name| {
            let hosts = ["localhost".to_owned()];
            self_signed(&home.join(name), &hosts, Duration::from_hours(24)).unwrap()
        });
        let config = TlsConfig {
            identity: Some(identity),
            trusted_ca_file: Some(trusted.cert_file),
            requires_client_cert: true,
            ..TlsConfig::default()
        };
        Arc::new(Tls::open(config).unwrap())
    }

    /// The reply that the client `own` gets from a server that trusts only `client`.
    async fn reply_to(own: &str, trusted: &str) -> FirstReply {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("localhost:1");
        let listener = UnixListener::bind(&path).unwrap();
        let acceptor = TlsAcceptor::from(tls(home.path(), "server", "client").server().unwrap());
        tokio::spawn(async move {
            let mut stream = acceptor.accept(listener.accept().await?.0).await?;
            stream.write_u8(7).await?;
            stream.read_u8().await
        });
        let client = tls(home.path(), own, trusted);
        let target = Target::parse(&format!("unixs:{}", path.display()), Some(&client)).unwrap();
        let mut connector = Connector::new(&target);
        let mut greeting = connector.greeting();
        if let Ok(stream) = connector.call(Uri::default()).await {
            let _ = stream.into_inner().read_u8().await;
        }
        greeting.wait().await
    }

    #[tokio::test]
    async fn greeting_keeps_the_certificate_error_of_either_side() {
        assert_eq!(reply_to("client", "server").await, FirstReply::Byte(7));
        let reply = reply_to("client", "other").await;
        assert!(matches!(reply, FirstReply::HandshakeFailed(_)), "{reply:?}");
        assert!(reply.is_certificate_error(), "{reply:?}");
        let reply = reply_to("other", "server").await;
        assert!(matches!(reply, FirstReply::Rejected(_)), "{reply:?}");
    }

    #[tokio::test]
    async fn server_in_the_clear_is_told_from_one_that_closes() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("localhost:1");
        let listener = UnixListener::bind(&path).unwrap();
        let client = tls(home.path(), "client", "server");
        let target = Target::parse(&format!("unixs:{}", path.display()), Some(&client)).unwrap();
        for said in ["HTTP/1.0 400 Bad Request\r\n\r\n", ""] {
            let serve = async {
                let mut stream = listener.accept().await.unwrap().0;
                stream.write_all(said.as_bytes()).await.unwrap();
                stream.shutdown().await.unwrap();
                stream
            };
            let (_stream, connected) = tokio::join!(serve, target.connect());
            assert_eq!(crate::is_not_tls(&connected.unwrap_err()), !said.is_empty());
        }
    }

    #[tokio::test]
    async fn connection_without_a_reply_counts_as_closed() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("socket");
        let _listener = UnixListener::bind(&path).unwrap();
        let target = Target::parse(&format!("unix:{}", path.display()), None).unwrap();
        let mut connector = Connector::new(&target);
        let greeting = connector.greeting();
        let stream = connector.call(Uri::default()).await;
        assert_eq!(greeting.get(), None);
        drop(stream);
        assert_eq!(greeting.get(), Some(FirstReply::Closed));
    }
}
