//! A site's calls to its parent, over a socket.

use std::error::Error;

use crate::UplinkConfig;
use parking_lot::Mutex;
use quorate_dial::{Connector, Greeting, Target};
use quorate_sites::{LINK_PATH, LinkReply, LinkRequest};
use quorate_tasks::BoxFuture;
use tonic::{
    Code, Request, Status, client::Grpc, codegen::http::uri::PathAndQuery, transport::Channel,
};
use tonic_prost::ProstCodec;

use crate::{CallError, ParentLink};

/// The [`ParentLink`] of a server.
#[derive(Debug)]
pub struct GrpcLink {
    config: UplinkConfig,
    /// The present connection, with its turn.
    connection: Mutex<Option<(usize, Connection)>>,
}

#[derive(Clone, Debug)]
struct Connection {
    channel: Channel,
    /// Keeps a TLS error, which reaches the channel's calls only as text.
    greeting: Greeting,
}

impl CallError {
    fn new(status: &Status, greeting: &Greeting) -> Self {
        // A status with a cause comes from the connection, and not from the parent.
        let cause = std::iter::successors(status.source(), |&error| error.source()).last();
        let text = cause.map_or_else(|| status.message().to_owned(), ToString::to_string);
        if greeting.get().is_some_and(|reply| reply.is_certificate_error()) {
            Self::Certificate(text)
        } else if cause.is_none() && status.code() == Code::PermissionDenied {
            Self::Denied(text)
        } else {
            Self::Unreachable(text)
        }
    }
}

impl GrpcLink {
    /// Dials nothing yet.
    pub fn new(config: UplinkConfig) -> Self {
        Self { config, connection: Mutex::default() }
    }

    fn connection(&self, turn: usize) -> Result<Connection, CallError> {
        let mut current = self.connection.lock();
        if let Some((_, connection)) = current.as_ref().filter(|(own, _)| *own >= turn) {
            return Ok(connection.clone());
        }
        let urls = &self.config.urls;
        let url = urls.get(turn % urls.len().max(1));
        let url = url.ok_or_else(|| CallError::Unreachable("the parent has no URL".into()))?;
        let target = Target::parse(url, self.config.tls.as_ref())
            .map_err(|error| CallError::Unreachable(format!("{url}: {error}")))?;
        let connector = Connector::new(&target);
        let greeting = connector.greeting();
        let channel = connector.connect_lazy(&target.endpoint());
        Ok(current.insert((turn, Connection { channel, greeting })).1.clone())
    }
}

impl ParentLink for GrpcLink {
    fn call(&self, turn: usize, request: LinkRequest) -> BoxFuture<Result<LinkReply, CallError>> {
        let connection = self.connection(turn);
        Box::pin(async move {
            let Connection { channel, greeting } = connection?;
            send(channel, request).await.map_err(|status| CallError::new(&status, &greeting))
        })
    }
}

async fn send(channel: Channel, request: LinkRequest) -> Result<LinkReply, Status> {
    let mut grpc = Grpc::new(channel).max_decoding_message_size(usize::MAX);
    grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
    let path = PathAndQuery::from_static(LINK_PATH);
    Ok(grpc.unary(Request::new(request), path, ProstCodec::default()).await?.into_inner())
}
