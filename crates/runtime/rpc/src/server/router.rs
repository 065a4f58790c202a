//! Finds the service for a request: gRPC by its exact path, plain HTTP by the longest prefix.

use std::{
    cmp::Reverse,
    collections::HashMap,
    hash::{BuildHasherDefault, Hasher},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Version, header::ALLOW};
use quorate_calls::Permission;

use super::{ServeError, http2::RequestHead, slots::ConnectionSlot};
use crate::{
    ClientConnection, ClientTransport, HttpFuture, ListenerRole, ReplyBody, RequestBody, Service,
    ServiceLimits,
    grpc::{self, Answer, CallRequest, CallScope, MethodKind, RunningCall, deadline},
    metrics::MethodMetrics,
    service::not_found,
    spread::{CallBatch, LendableCall, LentCall},
    web::WebAccess,
};

/// An HTTP request whose path has one of these segments is a probe or a login.
const EXEMPT_SEGMENTS: [&str; 5] = ["livez", "readyz", "health", "metrics", "authenticate"];

/// The services of a server, by the paths that they claim. Each serving thread has its own.
pub(super) struct Router {
    services: Vec<Arc<dyn Service>>,
    methods: HashMap<&'static str, Route, BuildHasherDefault<PathHasher>>,
    /// With positions in `services`; the longest first.
    prefixes: Vec<(&'static str, usize)>,
}

struct Route {
    /// A position in `Router::services`.
    service: usize,
    method: Arc<MethodMetrics>,
    limits: ServiceLimits,
}

/// Hashes a path's length and its last eight bytes, in which methods differ. The table never
/// changes, so a client cannot fill it with collisions.
#[derive(Default)]
struct PathHasher(u64);

impl Hasher for PathHasher {
    fn write(&mut self, bytes: &[u8]) {
        let end = bytes.last_chunk().copied().map_or(0, u64::from_le_bytes);
        let mixed = (self.0 ^ end ^ bytes.len() as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = mixed ^ mixed >> 32;
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl Router {
    pub(super) fn new(
        transport: &ClientTransport,
        services: Vec<Arc<dyn Service>>,
    ) -> Result<Self, ServeError> {
        let mut methods = HashMap::default();
        let mut prefixes = Vec::new();
        for (service, spec) in services.iter().map(|it| it.spec()).enumerate() {
            for method in transport.metrics.grpc.register(&spec.methods) {
                let path = method.spec.path;
                if methods.insert(path, Route { service, method, limits: spec.limits }).is_some() {
                    return Err(ServeError::PathClaimedTwice(path));
                }
            }
            for prefix in spec.http_prefixes {
                if prefixes.iter().any(|(known, _)| *known == prefix) {
                    return Err(ServeError::PathClaimedTwice(prefix));
                }
                prefixes.push((prefix, service));
            }
        }
        prefixes.sort_by_key(|(prefix, _)| Reverse(prefix.len()));
        Ok(Self { services, methods, prefixes })
    }

    /// Whether a service [redirects](Service::redirects) the clients of a listener with this role.
    pub(super) fn redirects(&self, role: ListenerRole) -> bool {
        matches!(role, ListenerRole::Clients | ListenerRole::Grpc)
            && self.services.iter().any(|it| it.redirects())
    }

    /// The services as they serve `connection`.
    pub(super) fn connect<'a>(
        &'a self,
        connection: &'a Arc<ClientConnection>,
        slot: Option<&'a ConnectionSlot>,
    ) -> Dispatcher<'a> {
        if let Some(slot) = slot {
            slot.charge(connection);
        }
        let instance =
            |it: &Arc<dyn Service>| it.for_connection(connection).unwrap_or_else(|| Arc::clone(it));
        let services = self.services.iter().map(instance).collect();
        Dispatcher { router: self, services, connection, slot }
    }
}

/// Starts the handlers of one connection.
pub(super) struct Dispatcher<'a> {
    router: &'a Router,
    /// In the order of `Router::services`.
    services: Vec<Arc<dyn Service>>,
    pub(super) connection: &'a Arc<ClientConnection>,
    /// `None`: the connection did not come from a listener.
    slot: Option<&'a ConnectionSlot>,
}

/// A request that has its handler.
pub(super) struct Dispatched {
    handler: Handler,
    /// Whether a stop waits until the response is written. It does not for a stream, or for a
    /// request that may block without end.
    pub(super) is_awaited: bool,
}

/// Resolves when a connection has got a slot.
type Admitted = Pin<Box<dyn Future<Output = ()> + Send>>;

enum Handler {
    Call(RunningCall),
    Lent(LentCall),
    Http(HttpFuture),
}

impl Dispatcher<'_> {
    /// Starts a request of HTTP/2, which may be a gRPC call. `timeout` is its `grpc-timeout`.
    pub(super) fn dispatch_http2(
        &self,
        head: &RequestHead,
        timeout: Option<Duration>,
        body: RequestBody,
        batch: &mut CallBatch<'_>,
    ) -> Dispatched {
        let serves_calls =
            matches!(self.connection.info.role, ListenerRole::Clients | ListenerRole::Grpc);
        if serves_calls && head.is_grpc {
            if head.method != Method::POST {
                return Dispatched::ready(needs_post(&head.method));
            }
            let call = self.call(head, timeout, body, batch);
            return call.unwrap_or_else(|status| Dispatched::ready(grpc::refusal(&status)));
        }
        let mut request = Request::new(body);
        *request.version_mut() = Version::HTTP_2;
        *request.method_mut() = head.method.clone();
        *request.uri_mut() = head.uri.clone();
        request.headers_mut().clone_from(&head.headers);
        if let Some(Ok(timeout)) = timeout.map(|it| deadline::format(it).try_into()) {
            request.headers_mut().insert(deadline::TIMEOUT, timeout);
        }
        self.http(request)
    }

    fn call(
        &self,
        head: &RequestHead,
        timeout: Option<Duration>,
        body: RequestBody,
        batch: &mut CallBatch<'_>,
    ) -> Result<Dispatched, tonic::Status> {
        let path = head.uri.path();
        let methods = &self.router.methods;
        let found = methods.get(path).and_then(|it| Some((it, self.services.get(it.service)?)));
        let Some((route, service)) = found else {
            let is_service =
                |name: &str| methods.values().any(|it| it.method.spec.service() == name);
            return Err(grpc::unknown_method(path, is_service));
        };
        if self.connection.account.is_full() {
            return Err(holds_too_much(self.connection));
        }
        if self.connection.account.exceeds_share() {
            return Err(self.connection.transport.lacks_memory());
        }
        let request = CallRequest { metadata: Arc::clone(&head.headers), timeout, body };
        let spec = &route.method.spec;
        self.connection.activity.count_request(Some(spec.path), &head.headers);
        let is_unary = spec.kind == MethodKind::Unary;
        let is_exempt = || is_unary && spec.rules.permission == Permission::Anybody;
        let admitted = self.admit(&head.headers, is_exempt);
        if admitted.is_none() && is_unary && !spec.is_blocking && batch.has_helper() {
            let call = LendableCall {
                service: Arc::clone(service),
                method: Arc::clone(&route.method),
                limits: route.limits,
                connection: Arc::clone(self.connection),
                request,
            };
            return Ok(Dispatched { handler: Handler::Lent(batch.lend(call)), is_awaited: true });
        }
        let (scope, call) =
            CallScope::begin(&route.method, route.limits, self.connection, request)?;
        let service = Arc::clone(service);
        let handler = match admitted {
            None => service.call(call),
            Some(admitted) => Box::pin(async move {
                admitted.await;
                service.call(call).await
            }),
        };
        let handler = Handler::Call(scope.start(handler));
        Ok(Dispatched { handler, is_awaited: !spec.is_blocking && !spec.is_response_stream() })
    }

    /// Starts a plain HTTP request.
    pub(super) fn http(&self, request: Request<RequestBody>) -> Dispatched {
        let (head, body) = request.into_parts();
        self.connection.activity.count_request(None, &head.headers);
        let role = self.connection.info.role;
        let serves_http = matches!(role, ListenerRole::Clients | ListenerRole::Http);
        let owner = |path: &str| {
            let mut prefixes = self.router.prefixes.iter();
            let (_, at) = prefixes.find(|(prefix, _)| path.starts_with(prefix))?;
            self.services.get(*at)
        };
        let default = WebAccess::default();
        let access = owner("").and_then(|fallback| fallback.web_access()).unwrap_or(&default);
        if let Err(refusal) = access.check(&head, &self.connection.info) {
            return Dispatched::ready(refusal.response(&head.method));
        }
        let Some(service) = owner(if serves_http { head.uri.path() } else { "" }) else {
            return Dispatched::ready(not_found());
        };
        let is_blocking = service.is_blocking_http(head.uri.path());
        let is_exempt = || head.uri.path().split('/').any(|it| EXEMPT_SEGMENTS.contains(&it));
        let admitted = self.admit(&head.headers, is_exempt);
        let request = Request::from_parts(head, body);
        let response = Arc::clone(service).http(Arc::clone(self.connection), request);
        let charge = self.connection.account.charge(size_of_val(&*response));
        let charged = async move {
            let _charge = charge;
            if let Some(admitted) = admitted {
                admitted.await;
            }
            response.await
        };
        Dispatched { handler: Handler::Http(Box::pin(charged)), is_awaited: !is_blocking }
    }

    /// Holds a request to the limit of connections. If it must wait for a slot, returns that wait.
    #[inline]
    fn admit(&self, headers: &HeaderMap, is_exempt: impl FnOnce() -> bool) -> Option<Admitted> {
        let slot = self.slot.filter(|slot| !slot.begin_request(self.connection))?;
        if is_exempt() {
            slot.charge(self.connection);
            return None;
        }
        for service in &self.services {
            service.identify(headers);
        }
        Some(Box::pin(slot.admit(self.connection)?))
    }

    /// Records whether the connection has an open request.
    pub(super) fn set_busy(&self, is_busy: bool) {
        if let Some(slot) = self.slot {
            slot.set_busy(is_busy);
        }
    }

    /// Whether the connection is to be closed, to make room for another.
    pub(super) fn has_lost_slot(&self) -> bool {
        self.slot.is_some_and(ConnectionSlot::is_evicted)
    }
}

impl Dispatched {
    fn ready(response: Response<ReplyBody>) -> Self {
        Self { handler: Handler::Http(Box::pin(std::future::ready(response))), is_awaited: true }
    }

    /// Runs the handler until it has the head of the response.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Answer> {
        match &mut self.handler {
            Handler::Call(call) => call.poll(cx),
            Handler::Lent(call) => call.poll(cx),
            Handler::Http(handler) => handler.as_mut().poll(cx).map(Answer::from),
        }
    }
}

/// The refusal of a call whose connection would otherwise be closed, only to repeat all its calls.
#[cold]
fn holds_too_much(connection: &ClientConnection) -> tonic::Status {
    connection.transport.metrics.hit("connection_bytes");
    tonic::Status::resource_exhausted(
        "this connection holds most of the server's memory for clients (--max-client-bytes): make \
         fewer calls at once, or give the server more memory",
    )
}

/// The refusal of a gRPC call with another method, which a proxy or a cache may take for harmless.
#[cold]
fn needs_post(method: &Method) -> Response<ReplyBody> {
    let status = tonic::Status::internal(format!("a gRPC call needs POST, not {method}"));
    let mut response = grpc::refusal(&status);
    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    response.headers_mut().insert(ALLOW, HeaderValue::from_static("POST"));
    response
}
