//! One connection: find its protocol, then serve its requests until it ends.
//!
//! Pings are answered however often they come, unless they come in bursts: gRPC clients ping as
//! often as they are configured to, and a server that answers `too_many_pings` would lose them.

use std::{
    convert::Infallible, fmt::Display, future::poll_fn, pin::pin, sync::Arc, time::Duration,
};

use http::Request;
use hyper::{
    body::Incoming,
    server::conn::http1::{self, UpgradeableConnection},
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::{Notify, watch},
    time::timeout,
};

use super::{
    drain::{DRAIN_PERIOD, Unanswered},
    hangup,
    head_charge::{HTTP1_BUFFER_BYTES, HeadCharge},
    http2::{self, Closing},
    io::CountedIo,
    protocol_detect::{self, Protocol},
    router::{Dispatcher, Router},
    slots::ConnectionSlot,
    stopped,
    tls::ClientSocket,
};
use crate::{
    ClientConnection, ClientInfo, ClientTransport, ReplyBody, RequestBody, UpgradeTask,
    metrics::Gauge, spread::Lender,
};

/// The maximum number of headers in a request.
const HTTP1_HEADERS_MAX: usize = 1000;

/// The state that all connections of a thread share.
pub(super) struct Server {
    pub(super) transport: Arc<ClientTransport>,
    router: Router,
    http1: http1::Builder,
    pub(super) unanswered: Unanswered,
    /// See [`ListenConfig::drain`](super::ListenConfig::drain).
    pub(super) drain: Duration,
    /// `None`: the thread does all the work of its connections.
    pub(super) lender: Option<Arc<Lender>>,
}

impl Server {
    pub(super) fn new(transport: &Arc<ClientTransport>, router: Router) -> Self {
        let mut http1 = http1::Builder::new();
        http1
            .timer(TokioTimer::new())
            .header_read_timeout(transport.limits.idle_wait)
            .max_headers(HTTP1_HEADERS_MAX)
            .max_buf_size(HTTP1_BUFFER_BYTES);
        let transport = Arc::clone(transport);
        let unanswered = Unanswered::default();
        Self { transport, router, http1, unanswered, drain: DRAIN_PERIOD, lender: None }
    }

    /// Serves a connection until the client leaves or `stop`; then open calls are finished first.
    pub(super) async fn serve<T>(
        &self,
        mut stream: T,
        info: ClientInfo,
        slot: Option<&ConnectionSlot>,
        mut stop: watch::Receiver<bool>,
    ) where
        T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let metrics = &self.transport.metrics;
        let _counted = Counted::new(&metrics.connections);
        let header_wait = self.transport.limits.header_wait;
        // Also after `stop`: its first request may be on its way.
        match timeout(header_wait, protocol_detect::read(&mut stream)).await {
            Ok(Ok((Protocol::Unknown, _))) => tracing::debug!("a connection does not speak HTTP"),
            Ok(Ok((Protocol::Http1, first))) => {
                let connection = self.connect(info, &stop);
                let dispatcher = self.router.connect(&connection, slot);
                let io = CountedIo::new(stream, first, metrics);
                let (io, mut input) = hangup::watched(io);
                let head = HeadCharge::new(&connection.account);
                let lingers = tokio::select! {
                    // The client must see a lost connection, not ended calls: only then it resumes
                    // its streams.
                    biased;
                    () = evicted(&connection) => false,
                    lingers = self.serve_http1(&dispatcher, io, &head, stop) => lingers,
                    left = input.left(self.transport.limits.idle_wait, &head) => {
                        log_end(left);
                        false
                    }
                };
                drop((head, dispatcher));
                drop(connection);
                if lingers {
                    input.linger().await;
                }
            }
            Ok(Ok((Protocol::Http2, first))) => {
                let _unanswered = self.unanswered.clone();
                if self.router.redirects(info.role) {
                    tokio::time::sleep(crate::redirect::HANDSHAKE_DELAY).await;
                }
                let io = CountedIo::new(stream, first, metrics);
                if let Some(closing) = self.serve_http2(io, info, slot, &mut stop).await {
                    // Boxed, so that an open connection does not carry its state.
                    Box::pin(closing.run(stop)).await;
                }
            }
            Ok(Err(error)) => {
                tracing::debug!(%error, "a connection failed before its protocol was detected");
            }
            Err(_) => metrics.hit("header_timeout"),
        }
    }

    fn connect(&self, info: ClientInfo, stop: &watch::Receiver<bool>) -> Arc<ClientConnection> {
        let lending = self.lender.as_ref().map(Lender::for_connection);
        let connection = self.transport.connect_listed(info, lending);
        connection.stop.get_or_init(|| stop.clone());
        connection
    }

    /// Returns the socket, if it remains to be closed.
    async fn serve_http2<T: AsyncRead + AsyncWrite + Unpin>(
        &self,
        io: T,
        info: ClientInfo,
        slot: Option<&ConnectionSlot>,
        stop: &mut watch::Receiver<bool>,
    ) -> Option<Closing<T>> {
        let connection = self.connect(info, stop);
        let dispatcher = self.router.connect(&connection, slot);
        let (ended, closing) =
            http2::serve(io, &dispatcher, stop, self.drain, evicted(&connection)).await;
        if let Some(limit) = ended.as_ref().err().and_then(http2::ConnectionError::limit) {
            self.transport.metrics.hit(limit);
        }
        log_end(ended);
        closing
    }

    /// Returns whether the client may still be sending a request that was answered.
    async fn serve_http1(
        &self,
        dispatcher: &Dispatcher<'_>,
        io: Box<dyn ClientSocket>,
        head: &HeadCharge,
        mut stop: watch::Receiver<bool>,
    ) -> bool {
        let asked = Notify::new();
        let upgrade = &Mutex::new(None);
        // Kept beyond the handler: after a stop, the connection ends when its response is written.
        let unanswered = Mutex::new(None);
        let service = service_fn(|request: Request<Incoming>| {
            asked.notify_one();
            head.expect_head(false);
            let mut dispatched = dispatcher.http(request.map(RequestBody::new));
            *unanswered.lock() = dispatched.is_awaited.then(|| self.unanswered.clone());
            async move {
                let mut response = poll_fn(|cx| dispatched.poll(cx)).await.into_response();
                let task = response.extensions_mut().remove::<UpgradeTask>();
                // The end of a streamed body is not seen here, so its connection stays busy.
                dispatcher
                    .set_busy(task.is_some() || matches!(response.body(), ReplyBody::Stream(_)));
                head.expect_head(task.is_none());
                *upgrade.lock() = task;
                Ok::<_, Infallible>(response)
            }
        });
        let mut connection =
            pin!(self.http1.serve_connection(TokioIo::new(io), service).with_upgrades());
        let ended = tokio::select! {
            // A request that has come is read before the connection counts as idle.
            biased;
            ended = connection.as_mut() => Some(ended),
            Err(_) = timeout(self.transport.limits.header_wait, asked.notified()) => {
                self.transport.metrics.hit("header_timeout");
                return false;
            }
            () = stopped(&mut stop) => None,
        };
        let Some(ended) = ended else {
            UpgradeableConnection::graceful_shutdown(connection.as_mut());
            log_end(connection.await);
            return false;
        };
        let is_idle = ended.as_ref().is_err_and(hyper::Error::is_timeout);
        if is_idle {
            self.transport.metrics.hit("idle_timeout");
        }
        log_end(ended);
        let Some(task) = upgrade.lock().take().and_then(|task| task.take()) else {
            return !is_idle;
        };
        tokio::select! {
            () = task => {}
            () = stopped(&mut stop) => {}
        }
        false
    }
}

/// Counts a connection as open until it is dropped.
struct Counted<'a>(&'a Gauge);

impl<'a> Counted<'a> {
    fn new(connections: &'a Gauge) -> Self {
        connections.add(1);
        Self(connections)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.add(-1);
    }
}

/// Resolves when the memory budget has evicted `connection`, and reports that.
async fn evicted(connection: &ClientConnection) {
    let held_bytes = connection.account.evicted().await;
    connection.transport.metrics.hit("client_bytes");
    let remote = connection.info.remote.map(tracing::field::display);
    let common_name = connection.info.common_name.as_deref();
    let user = connection.activity.read(|record| record.user.clone());
    tracing::warn!(
        remote,
        user = &*user,
        common_name,
        held_bytes,
        "clients hold more than --max-client-bytes: closed the connection that held most"
    );
}

/// Clients cause these errors, so they are logged at debug level only.
fn log_end<E: Display>(ended: Result<(), E>) {
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection ended with an error");
    }
}
