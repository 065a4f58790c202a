//! The connections to one member, which carry encoded messages.

use std::{io, net::IpAddr, pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use quorate_dial::{Connector, EndpointError, Target};
use quorate_etcd_client::{Call, Delivery, Exchange, Transport, cause};
use quorate_etcd_common::{cause_tag, errors::EtcdError};
use quorate_tls::{Tls, TlsConfig, common_name};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::{
    Status,
    body::Body,
    transport::{Channel, Endpoint},
};

use super::oversized::{HEAD_BYTES, OversizeFilter};
use crate::{
    service::STREAM_WINDOW_BYTES,
    upstream::{BLOCKING, Caller, Requests, WATCH},
};

/// The time for a connection and its TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The largest window of HTTP/2, so that streams of slow clients do not block the others.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;
/// The long calls on a connection beyond which another is opened. Members and balancers limit a
/// connection's streams, and RFC 9113, section 6.5.2, recommends that they allow this many.
pub(super) const LONG_CALLS_MAX: usize = 100;
/// The connections to one member for long calls. When all are full, they share further calls.
pub(super) const LONG_CONNECTIONS_MAX: usize = 8;
/// The size of a member's page of metrics.
const METRICS_BYTES_MAX: u64 = 16 << 20;

/// The settings of connections to members.
#[derive(Clone, Debug)]
pub struct Dialer {
    /// `None`: only `https` endpoints use TLS, with the system's CAs.
    pub tls: Option<Arc<Tls>>,
    /// The name that members' certificates must have, if not their host's.
    pub server_name: Option<String>,
    /// The silence after which a member is pinged.
    pub ping_interval: Option<Duration>,
    /// The time for the answer to a ping.
    pub ping_timeout: Duration,
    /// Whether a connection without calls is pinged too.
    pub pings_idle: bool,
    /// The size of a member's response.
    pub response_bytes_max: usize,
}

impl Dialer {
    pub(crate) fn target(&self, endpoint: &str) -> Result<Target, String> {
        let target = match Target::parse(endpoint, self.tls.as_ref()) {
            Err(EndpointError::NoTls) => {
                let tls = Tls::open(TlsConfig::default()).map_err(|error| error.to_string())?;
                Target::parse(endpoint, Some(&Arc::new(tls)))
            }
            parsed => parsed,
        };
        let target = target.map_err(|error| format!("{endpoint:?}: {error}"))?;
        Ok(target.with_server_name(self.server_name.clone()))
    }

    pub(super) fn link(&self, endpoint: &str) -> Result<Arc<Link>, String> {
        check_anonymous(self.tls.as_deref())?;
        let target = self.target(endpoint)?;
        let mut settings = target
            .endpoint()
            .origin(target.origin())
            .connect_timeout(CONNECT_TIMEOUT)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .keep_alive_timeout(self.ping_timeout)
            .keep_alive_while_idle(self.pings_idle);
        if let Some(interval) = self.ping_interval {
            settings = settings.http2_keep_alive_interval(interval);
        }
        let factory = Factory {
            settings,
            target,
            tls: self.tls.clone(),
            response_bytes_max: self.response_bytes_max,
        };
        Ok(Arc::new(Link {
            endpoint: endpoint.to_owned(),
            address: address(endpoint, &factory.target),
            short: factory.connection(),
            long: Mutex::default(),
            factory,
        }))
    }
}

/// The socket of an endpoint, in one spelling. Host names are not resolved.
fn address(endpoint: &str, target: &Target) -> String {
    let Some(address) = target.tcp_address() else {
        let path = endpoint.split_once(':').map_or(endpoint, |(_, path)| path);
        return format!("unix://{}", path.strip_prefix("//").unwrap_or(path));
    };
    let port = address.rsplit(':').next().and_then(|port| port.parse::<u16>().ok()).unwrap_or(0);
    match target.host().trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(ip) => format!("{}:{port}", ip.to_canonical()),
        Err(_) => format!("{}:{port}", target.host().to_ascii_lowercase()),
    }
}

/// The settings of a link's connections.
#[derive(Debug)]
struct Factory {
    settings: Endpoint,
    target: Target,
    tls: Option<Arc<Tls>>,
    response_bytes_max: usize,
}

impl Factory {
    /// It is dialled by its first call, and again by the next one after it has broken.
    fn connection(&self) -> Channel {
        let tls = self.tls.clone();
        // The client certificate is checked each time, since its file can be replaced.
        let check = move || check_anonymous(tls.as_deref()).map_err(io::Error::other);
        Connector::new(&self.target).checked_by(check).connect_lazy(&self.settings)
    }
}

/// A connection as one call uses it.
struct Filtered {
    channel: Channel,
    /// For the responses of a watch stream.
    filter: Option<OversizeFilter>,
}

impl Transport for Filtered {
    fn exchange(&mut self, request: http::Request<Body>) -> Exchange {
        let response = self.channel.exchange(request);
        let filter = self.filter.take();
        Box::pin(async move {
            let Some(mut filter) = filter else { return response.await };
            Ok(response.await?.map(|body| {
                Body::new(body.map_frame(move |frame| frame.map_data(|it| filter.filter(it))))
            }))
        })
    }
}

/// Members take a certificate's common name as the user of each call without a token, so every
/// client of the proxy would be that user.
fn check_anonymous(tls: Option<&Tls>) -> Result<(), String> {
    let own = tls.and_then(|tls| tls.client().client_auth_cert_resolver.resolve(&[], &[]));
    match own.and_then(|own| common_name(own.cert.first()?)).filter(|name| !name.is_empty()) {
        Some(name) => Err(format!(
            "cert has non empty Common Name ({name}): every client of the proxy would act as that \
             user; give --cert a certificate without one, such as that of `quorate pki issue \
             --proxy`"
        )),
        None => Ok(()),
    }
}

/// The reason why a call has failed.
#[derive(Debug)]
pub(super) enum Failure {
    /// No connection could be made.
    Unsent(String),
    /// The connection broke, and the outcome is unknown.
    Broken(String),
    /// The member's status.
    Refused(Status),
}

impl Failure {
    fn of(endpoint: &str, status: Status) -> Self {
        match Delivery::of(&status) {
            Delivery::Unsent(cause) => {
                Self::Unsent(format!("the proxy cannot reach {endpoint}: {cause}"))
            }
            Delivery::Broken(cause) => {
                Self::Broken(format!("the proxy lost its connection to {endpoint}: {cause}"))
            }
            Delivery::Answered => Self::Refused(status),
        }
    }

    /// Whether even a write may go to another member.
    pub(super) fn had_no_effect(&self) -> bool {
        match self {
            Self::Unsent(_) => true,
            Self::Broken(_) => false,
            Self::Refused(it) => cause::is_etcd_error(it, EtcdError::NotSupportedForLearner),
        }
    }
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Unsent(error) | Failure::Broken(error) => Self::unavailable(error),
            Failure::Refused(status) => cause_tag::forwarded(&status),
        }
    }
}

type Messages = Pin<Box<dyn Stream<Item = Result<Bytes, Failure>> + Send>>;

/// One member.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) endpoint: String,
    address: String,
    factory: Factory,
    /// For calls that end by themselves, so that they never wait for the stream of a long one.
    short: Channel,
    /// For streams, locks and campaigns. Each call holds a reference to its connection.
    long: Mutex<Vec<Arc<Channel>>>,
}

impl Link {
    pub(super) fn is_secure(&self) -> bool {
        self.factory.target.is_secure()
    }

    /// Whether both reach the same socket in the same way.
    pub(super) fn is_same_endpoint(&self, other: &Self) -> bool {
        self.address == other.address && self.is_secure() == other.is_secure()
    }

    /// The connection for a further long call.
    pub(super) fn long_connection(&self) -> Arc<Channel> {
        let mut all = self.long.lock();
        let calls = |connection: &Arc<Channel>| Arc::strong_count(connection) - 1;
        match all.iter().min_by_key(|it| calls(it)) {
            Some(it) if calls(it) < LONG_CALLS_MAX || all.len() == LONG_CONNECTIONS_MAX => {
                Arc::clone(it)
            }
            _ => {
                let connection = Arc::new(self.factory.connection());
                all.push(Arc::clone(&connection));
                connection
            }
        }
    }

    /// Begins a call that may last long.
    pub(super) async fn open(
        &self,
        path: &'static str,
        caller: &Caller,
        requests: Requests<Bytes>,
    ) -> Result<Messages, Failure> {
        let connection = self.long_connection();
        let mut responses = self.open_on(&connection, path, caller, requests).await?;
        Ok(Box::pin(stream::poll_fn(move |cx| {
            let _held = &connection;
            responses.poll_next_unpin(cx)
        })))
    }

    async fn open_on(
        &self,
        connection: &Channel,
        path: &'static str,
        caller: &Caller,
        requests: Requests<Bytes>,
    ) -> Result<Messages, Failure> {
        let mut call = Call::new(path);
        let token = caller.token.clone().map(|token| ("token", token));
        for (name, value) in caller.headers.iter().cloned().chain(token) {
            call.metadata.as_mut().insert(name, value);
        }
        if caller.requires_leader {
            call = call.requiring_leader();
        }
        call.response_bytes_max = self.factory.response_bytes_max;
        let filter = (path == WATCH).then(|| {
            call.response_bytes_max = call.response_bytes_max.max(HEAD_BYTES);
            OversizeFilter::new(call.response_bytes_max)
        });
        let channel = connection.clone();
        let endpoint = self.endpoint.clone();
        let response = call.open(Box::new(Filtered { channel, filter }), requests).await;
        let failure = move |status| Failure::of(&endpoint, status);
        Ok(Box::pin(response.map_err(&failure)?.map_err(failure)))
    }

    pub(super) async fn unary(
        &self,
        path: &'static str,
        caller: &Caller,
        request: Bytes,
    ) -> Result<Bytes, Failure> {
        let request = Box::pin(stream::iter([request]));
        let mut responses = if BLOCKING.contains(&path) {
            self.open(path, caller, request).await?
        } else {
            self.open_on(&self.short, path, caller, request).await?
        };
        match (responses.try_next().await?, responses.try_next().await?) {
            (Some(response), None) => Ok(response),
            _ => Err(Failure::Broken(format!("{} did not send one response", self.endpoint))),
        }
    }

    /// The member's `/metrics`. With HTTP/1.0 the body is all that follows the head.
    pub(super) async fn metrics(&self) -> Result<Bytes, Status> {
        let failed = |error: &dyn std::fmt::Display| {
            Status::unavailable(format!("the metrics of {}: {error}", self.endpoint))
        };
        let mut response = String::new();
        let fetch = async {
            let target = &self.factory.target;
            let mut stream = target.clone().http1_only().connect().await?;
            let request = format!("GET /metrics HTTP/1.0\r\nHost: {}\r\n\r\n", target.host());
            stream.write_all(request.as_bytes()).await?;
            stream.flush().await?;
            stream.take(METRICS_BYTES_MAX).read_to_string(&mut response).await
        };
        if fetch.await.map_err(|error| failed(&error))? as u64 == METRICS_BYTES_MAX {
            return Err(failed(&format_args!("they exceed {METRICS_BYTES_MAX} bytes")));
        }
        match response.split_once("\r\n\r\n") {
            Some((head, body)) if head.split(' ').nth(1) == Some("200") => {
                Ok(body.to_owned().into())
            }
            _ => Err(failed(&response.lines().next().unwrap_or("no response"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_etcd_common::cause_tag::CauseTag;

    use super::*;

    #[test]
    fn member_refusal_keeps_its_tag() {
        let refusal = CauseTag::Witness.attach(Status::unavailable("reworded"));
        let forwarded = Status::from(Failure::of("member", refusal));
        assert_eq!(cause::tag(&forwarded), Some(CauseTag::Witness));
    }
}
