//! A member's connection to the parent. After a failure the next call dials the next URL.

use std::{error::Error, time::Duration};

use parking_lot::Mutex;
use quorate_dial::{Connector, Greeting, Target};
use quorate_etcd_api::{backend::ServerError, sites::UplinkConfig};
use quorate_sites::{
    Forwarded, LINK_PATH, LinkCall, LinkReply, LinkRequest, SiteOutcome,
    health::{LinkFailure, LinkFault},
};
use tokio::runtime;
use tonic::{
    Code, Request, Status, client::Grpc, codegen::http::uri::PathAndQuery, transport::Channel,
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
    connection: Mutex<(usize, Option<Connection>)>,
}

#[derive(Clone, Debug)]
struct Connection {
    channel: Channel,
    /// Keeps a TLS error, which reaches the channel's calls only as text.
    greeting: Greeting,
}

/// The reason why a call to the parent fails.
#[derive(Debug)]
pub(crate) enum CallError {
    /// The parent does not accept this member as the site, by the name in its certificate.
    Denied(String),
    /// TLS has failed, because one side does not accept the other's certificate.
    Certificate(String),
    /// Any other failure.
    Unreachable(String),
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

impl From<CallError> for LinkFailure {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Denied(text) | CallError::Certificate(text) => {
                Self { fault: LinkFault::Certificate, text }
            }
            CallError::Unreachable(text) => Self { fault: LinkFault::Unreachable, text },
        }
    }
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
    ) -> Result<LinkReply, CallError> {
        let (turn, Connection { channel, greeting }) = self.connection()?;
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
            CallError::new(&status, &greeting)
        })
    }

    /// Asks for nothing, to learn why the parent does not answer.
    pub(crate) async fn probe(&self) -> Option<LinkFailure> {
        let call = self.call(LinkCall::Forward(Forwarded::default()), FORWARD_TIMEOUT);
        call.await.err().map(LinkFailure::from)
    }

    /// Has the parent make writes, or tell a feed's position.
    pub(crate) async fn forward(&self, request: Forwarded) -> Result<SiteOutcome, ServerError> {
        let reply =
            self.call(LinkCall::Forward(request), FORWARD_TIMEOUT).await.map_err(|error| {
                let (code, text) = match error {
                    CallError::Denied(text) => (Code::PermissionDenied, text),
                    CallError::Certificate(text) | CallError::Unreachable(text) => {
                        (Code::Unavailable, text)
                    }
                };
                let text = format!("the parent owns the key and does not answer: {text}");
                ServerError::Sites(code, text)
            })?;
        accepted(reply.outcome.ok_or_else(|| unavailable("the parent's reply is empty"))?)
    }

    fn connection(&self) -> Result<(usize, Connection), CallError> {
        let mut current = self.connection.lock();
        let (turn, urls) = (current.0, &self.config.urls);
        if let Some(connection) = &current.1 {
            return Ok((turn, connection.clone()));
        }
        let url = urls.get(turn % urls.len().max(1));
        let url = url.ok_or_else(|| CallError::Unreachable("the parent has no URL".into()))?;
        let target = Target::parse(url, self.config.tls.as_ref())
            .map_err(|error| CallError::Unreachable(format!("{url}: {error}")))?;
        let (connector, _context) = (Connector::new(&target), self.runtime.enter());
        let greeting = connector.greeting();
        let channel = target.endpoint().connect_with_connector_lazy(connector);
        Ok((turn, current.1.insert(Connection { channel, greeting }).clone()))
    }
}
