//! etcd's API as a [`Service`] of `quorate-rpc`, and the server that offers it.

use std::{sync::Arc, time::Duration};

use http::{HeaderMap, Request};
use quorate_etcd_common::methods::Method;
pub use quorate_rpc::server::{
    ClientPort, HTTP2_DEBUG, ListenAddress, ParseAddressError, Running, ServeError, try_addresses,
};
pub use quorate_rpc::web::is_from_page;
use quorate_rpc::{
    CallFuture, ClientConnection, HttpFuture, RequestBody, Service, ServiceSpec,
    grpc::GrpcCall,
    server::{self, ClientSocket, ListenConfig},
    web::WebAccess,
};
use quorate_tls::Tls;

use crate::{
    admission::readers::ReaderThreads, backend::Backend, front::Front, grpc::call,
    http as endpoints, metrics::Metrics, settings::Settings,
};

/// The configuration of the client-facing server.
#[derive(Clone, Debug)]
pub struct ServeConfig {
    /// The addresses to listen on; port 0 picks a free one.
    pub listen: Vec<ListenAddress>,
    /// The addresses that serve everything but gRPC. With any of these, `listen` serves gRPC only.
    pub listen_http: Vec<ListenAddress>,
    /// The addresses that serve only metrics and health.
    pub listen_metrics: Vec<ListenAddress>,
    /// Number of serving threads; 0 means one for each core.
    pub threads: usize,
    /// See [`ListenConfig::drain`].
    pub drain: Duration,
    /// For `https://` addresses; `None`: their connections are closed.
    pub tls: Option<Arc<Tls>>,
    /// See [`ListenConfig::before_sleep`].
    pub before_sleep: fn(),
    /// The settings for serving requests.
    pub settings: Settings,
    /// The metrics; shared with the backend.
    pub metrics: Arc<Metrics>,
    /// Further APIs on the same addresses. They share the memory budget, the limits of connections,
    /// the list of allowed hosts and the `grpc_server_*` metrics, but not etcd's authentication.
    pub services: Vec<Arc<dyn Service>>,
}

impl Default for ServeConfig {
    fn default() -> Self {
        let ListenConfig { listen, listen_http, listen_metrics, threads, drain, tls, before_sleep } =
            ListenConfig::default();
        let (settings, metrics, services) = Default::default();
        Self {
            listen,
            listen_http,
            listen_metrics,
            threads,
            drain,
            tls,
            before_sleep,
            settings,
            metrics,
            services,
        }
    }
}

/// Serves etcd's API of `backend`, and [`ServeConfig::services`]. Returns once every address is
/// listened on.
///
/// # Errors
/// [`ServeError::Listen`] names the address that failed; nothing is left open then.
pub fn serve(backend: impl Backend, config: &ServeConfig) -> Result<Running, ServeError> {
    listen(Front::new(backend, config.settings.clone(), Arc::clone(&config.metrics)), config)
}

fn listen(front: Front, config: &ServeConfig) -> Result<Running, ServeError> {
    let ServeConfig {
        listen,
        listen_http,
        listen_metrics,
        threads,
        drain,
        tls,
        before_sleep,
        mut services,
        ..
    } = config.clone();
    let transport = Arc::clone(&front.connection.transport);
    let front = Arc::new(front.with_readers(Arc::new(ReaderThreads)));
    if let Some(tikv) = &front.settings.tikv {
        tikv.attach_users(Arc::<Front>::downgrade(&front));
    }
    services.insert(0, front);
    let config =
        ListenConfig { listen, listen_http, listen_metrics, threads, drain, tls, before_sleep };
    server::serve(&transport, services, &config)
}

/// Serves one connection that did not come from a listener, on the caller's task, until its client
/// leaves.
pub async fn converse(front: Arc<Front>, stream: impl ClientSocket + 'static) {
    let transport = Arc::clone(&front.connection.transport);
    match server::serve_connection(&transport, vec![front], Box::new(stream)) {
        Ok(served) => served.await,
        Err(error) => tracing::error!(%error, "a connection cannot be served"),
    }
}

impl Service for Front {
    fn spec(&self) -> ServiceSpec {
        let limits = self.settings.service_limits();
        ServiceSpec { methods: Method::specs(), http_prefixes: vec![""], limits }
    }

    fn for_connection(&self, connection: &Arc<ClientConnection>) -> Option<Arc<dyn Service>> {
        Some(Arc::new(self.on_connection(Arc::clone(connection))))
    }

    fn call(self: Arc<Self>, call: GrpcCall) -> CallFuture {
        let common_name = self.certified_name(&self.connection.info);
        call::start(self, call, common_name, true)
    }

    fn redirects(&self) -> bool {
        self.backend.redirects()
    }

    fn http(
        self: Arc<Self>,
        _: Arc<ClientConnection>,
        request: Request<RequestBody>,
    ) -> HttpFuture {
        Box::pin(endpoints::serve(self, request))
    }

    fn identify(&self, headers: &HeaderMap) {
        // The user of a certificate is known since the connection began.
        self.claimant_of(headers);
    }

    /// The gateway's locks, and its streams, whose responses begin only with the first message.
    fn is_blocking_http(&self, path: &str) -> bool {
        ["/lock", "/campaign", "/observe", "/watch"].iter().any(|name| path.ends_with(name))
    }

    fn web_access(&self) -> Option<&WebAccess> {
        Some(&self.settings.http.web)
    }
}
