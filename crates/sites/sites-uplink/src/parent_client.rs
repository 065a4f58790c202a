//! A member's connection to the parent. After a failure the next call dials the next URL.

use std::{
    error::Error,
    io,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use quorate_etcd_api::{backend::ServerError, sites::UplinkConfig};
use quorate_sites::{
    Forwarded, LINK_PATH, LinkCall, LinkReply, LinkRequest, SiteOutcome,
    health::{LinkFailure, LinkFault},
};
use quorate_tls::Tls;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    runtime,
};
use tokio_rustls::{TlsConnector, rustls::pki_types::ServerName};
use tonic::{
    Code, Request, Status,
    client::Grpc,
    codegen::{
        BoxFuture, Service,
        http::{Uri, uri::PathAndQuery},
    },
    transport::{Channel, Endpoint},
};
use tonic_prost::ProstCodec;

use crate::{accepted, unavailable};

/// How long a client's request waits for the parent.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Debug)]
pub(crate) struct ParentClient {
    pub(crate) config: UplinkConfig,
    /// Runs the connections, which outlive the calls that open them.
    runtime: runtime::Handle,
    /// How many connections have failed, and the present one.
    connection: Mutex<(usize, Option<Channel>)>,
}

impl ParentClient {
    pub(crate) fn new(config: UplinkConfig, runtime: runtime::Handle) -> Self {
        Self { config, runtime, connection: Mutex::default() }
    }

    /// Makes one call. It is never sent again.
    pub(crate) async fn call(
        &self,
        call: LinkCall,
        timeout: Duration,
    ) -> Result<LinkReply, Status> {
        let (turn, channel) = self.channel()?;
        let request = LinkRequest { site: self.config.name.clone(), call: Some(call) };
        let send = async {
            let mut grpc = Grpc::new(channel).max_decoding_message_size(usize::MAX);
            grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
            let path = PathAndQuery::from_static(LINK_PATH);
            Ok(grpc.unary(Request::new(request), path, ProstCodec::default()).await?.into_inner())
        };
        let late = |_| Err(Status::unavailable(format!("no answer within {timeout:?}")));
        tokio::time::timeout(timeout, send).await.unwrap_or_else(late).map_err(|status: Status| {
            let mut connection = self.connection.lock();
            if connection.0 == turn {
                *connection = (turn.wrapping_add(1), None);
            }
            let cause = std::iter::successors(status.source(), |&error| error.source()).last();
            cause.map_or_else(|| status.clone(), |cause| Status::unavailable(cause.to_string()))
        })
    }

    /// Asks for nothing, to learn why the parent does not answer.
    pub(crate) async fn probe(&self) -> Option<LinkFailure> {
        let call = self.call(LinkCall::Forward(Forwarded::default()), FORWARD_TIMEOUT);
        call.await.err().as_ref().map(failure_of)
    }

    /// Has the parent make writes, or tell a feed's position.
    pub(crate) async fn forward(&self, request: Forwarded) -> Result<SiteOutcome, ServerError> {
        let reply =
            self.call(LinkCall::Forward(request), FORWARD_TIMEOUT).await.map_err(|status| {
                let text =
                    format!("the parent owns the key and does not answer: {}", status.message());
                let is_refusal = matches!(status.code(), Code::PermissionDenied);
                ServerError::Sites(if is_refusal { status.code() } else { Code::Unavailable }, text)
            })?;
        accepted(reply.outcome.ok_or_else(|| unavailable("the parent's reply is empty"))?)
    }

    fn channel(&self) -> Result<(usize, Channel), Status> {
        let mut connection = self.connection.lock();
        let (turn, urls) = (connection.0, &self.config.urls);
        if let Some(channel) = &connection.1 {
            return Ok((turn, channel.clone()));
        }
        let url = urls.get(turn % urls.len().max(1)).and_then(|url| url.split_once("://"));
        let (scheme, address) = url.ok_or_else(|| Status::internal("the parent has no URL"))?;
        let tls = self.config.tls.clone().filter(|_| scheme == "https");
        if tls.is_none() && scheme != "http" {
            return Err(Status::internal(format!("no TLS is set up for {scheme}://{address}")));
        }
        // The connector speaks TLS, so the library must not.
        let endpoint = Endpoint::from_shared(format!("http://{address}"));
        let endpoint = endpoint.map_err(|error| Status::internal(error.to_string()))?;
        let _context = self.runtime.enter();
        Ok((turn, connection.1.insert(endpoint.connect_with_connector_lazy(Dialer(tls))).clone()))
    }
}

/// Classifies a failed call. TLS errors arrive as text, and rustls names the certificate in each.
pub(crate) fn failure_of(status: &Status) -> LinkFailure {
    let text = status.message().to_owned();
    let is_certificate =
        ["certificate", "unknownca"].iter().any(|it| text.to_lowercase().contains(it));
    let fault = if is_certificate { LinkFault::Certificate } else { LinkFault::Unreachable };
    LinkFailure { fault, text }
}

struct Dialer(Option<Arc<Tls>>);

trait Socket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Socket for T {}

impl Service<Uri> for Dialer {
    type Response = TokioIo<Box<dyn Socket>>;
    type Error = io::Error;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, target: Uri) -> Self::Future {
        let tls = self.0.clone();
        Box::pin(async move {
            let host = target.host().unwrap_or_default().trim_matches(['[', ']']);
            let stream = TcpStream::connect((host, target.port_u16().unwrap_or(80))).await?;
            stream.set_nodelay(true)?;
            let Some(tls) = tls else { return Ok(TokioIo::new(Box::new(stream) as _)) };
            let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
            let stream = TlsConnector::from(tls.client()).connect(name, stream).await?;
            Ok(TokioIo::new(Box::new(stream) as _))
        })
    }
}
