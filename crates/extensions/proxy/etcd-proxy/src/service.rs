//! The proxy as a service on a client port: its methods, and the path of each kind of call.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use http::{HeaderMap, HeaderValue, Request, header::AUTHORIZATION};
use quorate_calls::{Namespace::NotProxied, Signing};
use quorate_etcd_common::methods::{Method, UNCONFIRMED_HEADER};
use quorate_etcd_proto::schema::{self, Rpc};
use quorate_rpc::{
    CallFuture, ClientConnection, HttpFuture, RequestBody, Service, ServiceLimits, ServiceSpec,
    Status,
    admission::Charge,
    grpc::{CallReply, GrpcCall, MethodSpec, ReplySource, Segments},
    metrics::TransportMetrics,
};

use crate::{
    Advertisement, keep_alive,
    namespace::Namespace,
    pages,
    registry::Registry,
    upstream::{Caller, KEEP_ALIVE, MEMBER_LIST, Responses, Upstream, WATCH},
    watch::Watches,
};

/// The bytes that all clients of a proxy hold. It is below the window of a connection to a member,
/// so streams whose clients do not read cannot fill that.
pub const CLIENT_BYTES_MAX: usize = 1 << 30;

/// The bytes that a member may send on a stream before the proxy reads them.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 256 << 10;

/// The charge for a stream of renewals, with those that are unanswered.
const KEEP_ALIVE_BYTES: usize = 16 << 10;

/// The headers that are passed on, besides the token and `hasleader`.
const HEADERS: [&str; 3] = ["client-api-version", "quorate-force", "quorate-successor"];

/// The settings of a [`Proxy`].
#[derive(Clone, Debug)]
pub struct ProxySettings {
    /// The prefix of all keys; empty for none.
    pub namespace: String,
    /// The size of a request to the cluster, and of a fragment of a watch's response.
    pub request_bytes_max: usize,
    /// `None`: the member list is the cluster's.
    pub advertisement: Option<Advertisement>,
}

/// etcd's gRPC proxy.
#[derive(Debug)]
pub struct Proxy {
    upstream: Arc<dyn Upstream>,
    namespace: Namespace,
    request_bytes_max: usize,
    /// In the order of [`ServiceSpec::methods`].
    rpcs: Vec<&'static Rpc>,
    watches: Arc<Watches>,
    registry: Option<Registry>,
    transport: TransportMetrics,
}

impl Proxy {
    /// A proxy for `upstream`. `transport` are the metrics of the port that serves it.
    pub fn new(
        upstream: Arc<dyn Upstream>,
        settings: ProxySettings,
        transport: TransportMetrics,
    ) -> Self {
        let ProxySettings { namespace, request_bytes_max, advertisement } = settings;
        let namespace = Namespace::new(&namespace);
        let rpcs = proxied().map(|(_, rpc)| rpc).collect();
        let watches = Watches::new(Arc::clone(&upstream), namespace.clone(), request_bytes_max);
        let registry = advertisement.map(|own| Registry {
            upstream: Arc::clone(&upstream),
            namespace: namespace.clone(),
            own,
        });
        Self { upstream, namespace, request_bytes_max, rpcs, watches, registry, transport }
    }

    /// Waits for `stop`, and meanwhile keeps the proxy registered, if it has a
    /// [`Registration`](crate::Registration).
    pub async fn register_until(&self, stop: impl Future<Output = ()>) {
        match &self.registry {
            Some(registry) => registry.register_until(stop).await,
            None => stop.await,
        }
    }

    async fn answer(&self, mut call: GrpcCall) -> Result<CallReply, Status> {
        let rpc = self.rpcs.get(call.method_index());
        let rpc = *rpc.ok_or_else(|| Status::unimplemented(call.method().path))?;
        let caller = caller(&call.metadata)?;
        let account = Arc::clone(&call.connection().account);
        if rpc.path == WATCH {
            let stream = self.watches.open(caller, &account, Box::pin(call.messages()));
            return Ok(CallReply::source(stream));
        }
        if rpc.path == KEEP_ALIVE {
            let upstream = Arc::clone(&self.upstream);
            let responses = keep_alive::forward(upstream, caller, Box::pin(call.messages()));
            let responses = Box::pin(responses.map(|it| Ok(crate::upstream::encode(&it?))));
            let charge = account.charge(KEEP_ALIVE_BYTES);
            return Ok(CallReply::source(Forwarded { responses, _charge: charge }));
        }
        let request = self.namespace.request(rpc, call.message_bytes().await?)?;
        if request.len() > self.request_bytes_max {
            return Err(Status::resource_exhausted(format!(
                "trying to send message larger than max ({} vs. {}): see the proxy's \
                 --max-send-bytes",
                request.len(),
                self.request_bytes_max
            )));
        }
        if call.method().is_response_stream() {
            let namespace = self.namespace.clone();
            let charge = account.charge(STREAM_WINDOW_BYTES as usize + request.len());
            let responses = self.upstream.server_stream(rpc.path, &caller, request);
            let responses = Box::pin(responses.map(move |it| namespace.response(rpc, it?)));
            return Ok(CallReply::source(Forwarded { responses, _charge: charge }));
        }
        if let Some(registry) = self.registry.as_ref().filter(|_| rpc.path == MEMBER_LIST) {
            return Ok(CallReply::message(&registry.member_list(&caller).await));
        }
        let response = self.upstream.unary(rpc.path, &caller, request).await?;
        let mut framed = Segments::default();
        push(&mut framed, &self.namespace.response(rpc, response)?);
        Ok(CallReply::framed(framed))
    }
}

/// The methods that a proxy serves, with the tables of their messages.
fn proxied() -> impl Iterator<Item = (Method, &'static Rpc)> {
    let methods = Method::ALL.iter().filter(|it| it.rules().namespace != NotProxied);
    methods.filter_map(|method| Some((*method, schema::rpc(method.path())?)))
}

fn caller(metadata: &HeaderMap) -> Result<Caller, Status> {
    // The level's receipt and session token would be lost with the headers of the response.
    if metadata.contains_key("quorate-consistency") {
        return Err(Status::unimplemented(
            "the proxy does not forward consistency levels: connect to a member",
        ));
    }
    let header = |name: &'static str| Some((name, metadata.get(name)?.clone()));
    Ok(Caller {
        token: metadata.get("token").or_else(|| metadata.get(AUTHORIZATION)).cloned(),
        requires_leader: metadata.get("hasleader").is_some_and(|value| value == "true"),
        headers: HEADERS.into_iter().filter_map(header).collect(),
    })
}

fn push(out: &mut Segments, message: &Bytes) {
    out.push_prefix(message.len());
    if !message.is_empty() {
        out.push_shared(message);
    }
}

/// A stream of encoded responses, with the charge for what may wait behind it.
struct Forwarded {
    responses: Responses<Bytes>,
    _charge: Charge,
}

impl ReplySource for Forwarded {
    fn poll_message(
        &mut self,
        cx: &mut std::task::Context<'_>,
        out: &mut Segments,
    ) -> std::task::Poll<Option<Result<(), Status>>> {
        self.responses.poll_next_unpin(cx).map_ok(|message| push(out, &message))
    }
}

impl Service for Proxy {
    fn spec(&self) -> ServiceSpec {
        let spec = |(method, _): (Method, _)| MethodSpec {
            is_timed_by_service: false,
            log_name: None,
            ..*method.spec()
        };
        let limits = ServiceLimits::default();
        let message_bytes_max = limits.message_bytes_max.max(self.request_bytes_max);
        ServiceSpec {
            methods: proxied().map(spec).collect(),
            http_prefixes: vec![""],
            limits: ServiceLimits { message_bytes_max, ..limits },
        }
    }

    fn call(self: Arc<Self>, call: GrpcCall) -> CallFuture {
        if call.method().rules.signing == Signing::Believes && self.upstream.signs() {
            let mut mark = HeaderMap::new();
            mark.insert(UNCONFIRMED_HEADER, HeaderValue::from_static("true"));
            return Box::pin(async move { Ok(self.answer(call).await?.with_metadata(mark)) });
        }
        Box::pin(async move { self.answer(call).await })
    }

    fn http(
        self: Arc<Self>,
        _: Arc<ClientConnection>,
        request: Request<RequestBody>,
    ) -> HttpFuture {
        let (head, _) = request.into_parts();
        Box::pin(async move {
            let method = &head.method;
            let path = head.uri.path();
            pages::serve(method, path, &*self.upstream, &self.watches, &self.transport).await
        })
    }
}
