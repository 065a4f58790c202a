//! Connections over pipes, on a paused clock that advances only when all tasks are idle.

mod allocations;
mod differential;
mod endings;
mod limits;
mod traffic;
mod windows;
mod wire;

use std::{fmt::Write, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{Request, Response, request::Parts};
use http_body_util::BodyExt;
use tokio::{
    io::{DuplexStream, duplex},
    sync::watch,
    task::JoinHandle,
    time::timeout,
};

use self::wire::{Heard, greeting};
use crate::{
    CallFuture, CallReporting, ClientConnection, ClientInfo, ClientTransport, HttpFuture,
    ReplyBody, RequestBody, Service, ServiceSpec, TransportLimits,
    grpc::{CallReply, GrpcCall, MethodSpec},
    metrics::TransportMetrics,
    server::{ClientSocket, connection::Server, router::Router},
};

const MOMENT: Duration = Duration::from_millis(1);

/// Returns each message of a call. Answers any other request with a [description](describe) of it,
/// but one to `/early` without reading it.
#[derive(Debug)]
struct Echo;

impl Service for Echo {
    fn spec(&self) -> ServiceSpec {
        let rules = quorate_calls::rules!(Anybody Never Believes NotProxied Serves Local Exempt);
        let unary = ["/t.Echo/One", "/t.Echo/Panic", "/t.Echo/Never"]
            .map(|path| MethodSpec::unary(path, rules));
        let methods =
            unary.into_iter().chain([MethodSpec::bidi_stream("/t.Echo/Each", rules)]).collect();
        ServiceSpec { methods, http_prefixes: vec![""], ..ServiceSpec::default() }
    }

    fn call(self: Arc<Self>, mut call: GrpcCall) -> CallFuture {
        Box::pin(async move {
            match call.method().name() {
                "One" => Ok(CallReply::message(&call.message::<Bytes>().await?)),
                "Each" => Ok(CallReply::stream(call.messages::<Bytes>())),
                "Panic" => std::panic::resume_unwind(Box::new(())),
                _ => std::future::pending().await,
            }
        })
    }

    fn http(
        self: Arc<Self>,
        _: Arc<ClientConnection>,
        request: Request<RequestBody>,
    ) -> HttpFuture {
        Box::pin(async move {
            let (head, body) = request.into_parts();
            if head.uri.path() == "/early" {
                return Response::new(ReplyBody::Plain("no".into()));
            }
            let Ok(body) = body.collect().await else { return std::future::pending().await };
            let mut response = Response::new(ReplyBody::Plain(describe(&head, &body.to_bytes())));
            response.headers_mut().extend(
                head.headers
                    .get("mirror")
                    .map(|it| ("mirror".parse::<http::HeaderName>().unwrap(), it.clone())),
            );
            response
        })
    }
}

fn describe(head: &Parts, body: &[u8]) -> Bytes {
    let mut text = format!("{} {}\n", head.method, head.uri);
    for (name, value) in &head.headers {
        writeln!(text, "{name}: {}", value.as_bytes().escape_ascii()).unwrap();
    }
    [text.as_bytes(), body].concat().into()
}

/// A connection to [`Echo`].
struct Served {
    transport: Arc<ClientTransport>,
    server: Arc<Server>,
    task: JoinHandle<()>,
    stop: watch::Sender<bool>,
}

impl Served {
    fn start(limits: TransportLimits, pipe_bytes: usize) -> (Self, DuplexStream) {
        let (client, socket) = duplex(pipe_bytes);
        (Self::over(limits, socket), client)
    }

    fn over(limits: TransportLimits, socket: impl ClientSocket + 'static) -> Self {
        let transport =
            ClientTransport::new(limits, CallReporting::default(), TransportMetrics::default());
        let transport = Arc::new(transport);
        let server =
            Server::new(&transport, Router::new(&transport, vec![Arc::new(Echo)]).unwrap());
        let server = Arc::new(server);
        let serving = Arc::clone(&server);
        let (stop, stopped) = watch::channel(false);
        let serve =
            async move { serving.serve(socket, ClientInfo::default(), None, stopped).await };
        Self { transport, server, task: tokio::spawn(serve), stop }
    }

    fn hits(&self, limit: &str) -> u64 {
        let mut count = 0;
        self.transport.metrics.limit_hits.feed([limit], |hits| count = hits.get());
        count
    }
}

/// A connection on which the client has `said` something after its greeting.
async fn after(said: &[u8]) -> (Served, DuplexStream, Heard) {
    after_with(TransportLimits::default(), said).await
}

async fn after_with(limits: TransportLimits, said: &[u8]) -> (Served, DuplexStream, Heard) {
    let (served, mut pipe) = Served::start(limits, 8 << 20);
    let mut heard = Heard::default();
    heard.after(&mut pipe, &[&greeting(), said].concat()).await;
    (served, pipe, heard)
}

/// Lets the clock run for `time`, and every task until it is idle.
async fn pass(time: Duration) {
    timeout(time, std::future::pending::<()>()).await.unwrap_err();
}
