//! The interface between the server and an API.

use std::{fmt, pin::Pin, sync::Arc};

use http::{HeaderMap, Request, Response, StatusCode};
use parking_lot::Mutex;
use tonic::Status;

use crate::{
    ClientConnection, ReplyBody, RequestBody,
    grpc::{CallReply, GrpcCall, MethodSpec},
    web::WebAccess,
};

/// The handler of one gRPC call.
pub type CallFuture = Pin<Box<dyn Future<Output = Result<CallReply, Status>> + Send>>;

/// The handler of one plain HTTP request.
pub type HttpFuture = Pin<Box<dyn Future<Output = Response<ReplyBody>> + Send>>;

/// An API on the client port. The crate's documentation has an example.
///
/// [`call`](Self::call) and [`http`](Self::http) run on a serving thread and should only build their
/// future, which that thread then polls along with other calls.
pub trait Service: fmt::Debug + Send + Sync + 'static {
    /// The paths that it claims, and its limits. Read once, when the server starts.
    fn spec(&self) -> ServiceSpec;

    /// Answers a call of one of [`ServiceSpec::methods`].
    fn call(self: Arc<Self>, call: GrpcCall) -> CallFuture;

    /// Answers a request, over HTTP/1.1 or HTTP/2, under one of [`ServiceSpec::http_prefixes`].
    /// The service bounds the size of the body that it reads, and the time that it waits for it.
    fn http(
        self: Arc<Self>,
        _connection: Arc<ClientConnection>,
        _request: Request<RequestBody>,
    ) -> HttpFuture {
        Box::pin(std::future::ready(not_found()))
    }

    /// An instance that serves only this new connection, for a service with state per connection.
    fn for_connection(&self, _connection: &Arc<ClientConnection>) -> Option<Arc<dyn Service>> {
        None
    }

    /// Tells the [owner](ClientConnection::owner) of this instance's connection which user a request
    /// with these headers names. The server calls it before a request, for any service, that it
    /// must first hold to the limit of connections.
    fn identify(&self, _headers: &HeaderMap) {}

    /// Whether gRPC clients should prefer their other endpoints. New HTTP/2 connections, of any
    /// service, are then answered late, so a [dismissed](ClientConnection::dismiss) client returns
    /// last.
    fn redirects(&self) -> bool {
        false
    }

    /// Whether a request for this HTTP path may wait without end, so that a shutdown does not wait
    /// for it. For gRPC see [`MethodSpec::blocking`].
    fn is_blocking_http(&self, _path: &str) -> bool {
        false
    }

    /// The web pages and host names that the whole port answers, if this is the service with the
    /// empty prefix. `None` stands for the default.
    fn web_access(&self) -> Option<&WebAccess> {
        None
    }
}

/// The paths and limits of a [`Service`]. No two services may claim the same method or prefix.
#[derive(Clone, Debug, Default)]
pub struct ServiceSpec {
    /// Its gRPC methods. Calls of unlisted methods are answered with `UNIMPLEMENTED`.
    pub methods: Vec<MethodSpec>,
    /// Its plain HTTP paths, such as `/pd/`; the longest prefix wins. Only the empty prefix is
    /// served at addresses that are reserved for gRPC or for metrics.
    pub http_prefixes: Vec<&'static str>,
    /// The limits of its gRPC calls.
    pub limits: ServiceLimits,
}

/// The limits of one service's gRPC calls.
#[derive(Clone, Copy, Debug)]
pub struct ServiceLimits {
    /// The largest request message, before and after decompression.
    pub message_bytes_max: usize,
    /// Ends a call whose incomplete message exceeds
    /// [`partial_bytes_max`](crate::TransportLimits::partial_bytes_max).
    pub overloaded: fn() -> Status,
}

impl Default for ServiceLimits {
    /// gRPC's customary 4 MiB.
    fn default() -> Self {
        Self {
            message_bytes_max: 4 << 20,
            overloaded: || Status::resource_exhausted("too many unfinished requests at a time"),
        }
    }
}

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// An extension of a `101 Switching Protocols` response: the work that takes the connection over.
/// It runs on the connection's task, so the connection keeps counting against the limits.
#[derive(Clone)]
pub struct UpgradeTask(Arc<Mutex<Option<Task>>>);

impl UpgradeTask {
    /// `task` starts when the response has been sent.
    pub fn new(task: impl Future<Output = ()> + Send + 'static) -> Self {
        Self(Arc::new(Mutex::new(Some(Box::pin(task)))))
    }

    pub(crate) fn take(&self) -> Option<Task> {
        self.0.lock().take()
    }
}

impl fmt::Debug for UpgradeTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UpgradeTask").finish_non_exhaustive()
    }
}

pub(crate) fn not_found() -> Response<ReplyBody> {
    let mut response = Response::new(ReplyBody::Plain("404 page not found\n".into()));
    *response.status_mut() = StatusCode::NOT_FOUND;
    response
}
