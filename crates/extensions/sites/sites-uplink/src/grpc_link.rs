//! A site's calls to its parent, over a socket.

use parking_lot::Mutex;
use prost::Message;
use quorate_dial::{Connector, Greeting, Target};
use quorate_etcd_client::{Call, Delivery, decode};
use quorate_sites::{LINK_PATH, LinkReply, LinkRequest};
use quorate_tasks::BoxFuture;
use tonic::{Code, Status, transport::Channel};

use crate::{CallError, ParentLink, UplinkConfig};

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
        let (text, is_denied) = match Delivery::of(status) {
            Delivery::Unsent(cause) | Delivery::Broken(cause) => (cause, false),
            Delivery::Answered => {
                (status.message().to_owned(), status.code() == Code::PermissionDenied)
            }
        };
        if greeting.get().is_some_and(|reply| reply.is_certificate_error()) {
            Self::Certificate(text)
        } else if is_denied {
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
    fn call(
        &self,
        turn: usize,
        request: LinkRequest,
    ) -> BoxFuture<'static, Result<LinkReply, CallError>> {
        let connection = self.connection(turn);
        Box::pin(async move {
            let Connection { channel, greeting } = connection?;
            send(channel, request).await.map_err(|status| CallError::new(&status, &greeting))
        })
    }
}

async fn send(channel: Channel, request: LinkRequest) -> Result<LinkReply, Status> {
    let mut call = Call::new(LINK_PATH);
    call.response_bytes_max = usize::MAX;
    decode(call.unary(Box::new(channel), request.encode_to_vec().into()).await?)
}
