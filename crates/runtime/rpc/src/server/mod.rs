//! Sockets and threads: from a listening address to requests.
//!
//! Each serving thread has a runtime of its own and its own connections, which are assigned
//! round-robin. That costs about a third less per request than a work-stealing runtime on two cores.
//! Work moves only from a busy thread to idle ones, as the module `spread` describes.
//!
//! One port carries HTTP/2 (gRPC) and HTTP/1.1, detected by the first bytes. A connection that
//! speaks neither is closed, and a silent one is closed after ten seconds.
//!
//! At `https://` and `unixs://` addresses all of that goes under TLS. A port that is named both
//! with and without serves both.

mod connection;
mod drain;
mod hangup;
mod head_charge;
mod http2;
mod io;
mod listen;
mod protocol_detect;
mod router;
mod slots;
mod tls;
mod worker;

use std::{
    io::Error as IoError,
    pin::Pin,
    sync::Arc,
    thread::{self, JoinHandle},
    time::Duration,
};

use quorate_tls::Tls;
use tokio::{
    runtime::{Handle, Runtime},
    sync::{mpsc, watch},
};

pub(crate) use self::http2::Http2Body;
use self::{
    connection::Server, listen::Listener, router::Router, slots::ConnectionSlots, worker::Worker,
};
pub use self::{
    listen::{ListenAddress, ParseAddressError, tcp_listener},
    slots::{GUESTS_MAX, RelaySlots},
    tls::ClientSocket,
};
use crate::{ClientInfo, ClientTransport, ListenerRole, Service, spread::ThreadPool};

/// The target of the log lines that show clients' `:authority`, worded as by Go's
/// `GODEBUG=http2debug=2`.
pub const HTTP2_DEBUG: &str = "http2debug";

/// Connections that wait for a serving thread, for each thread.
const HANDOVER_MAX: usize = 256;
/// A busy thread looks for ready sockets after this many tasks. The runtime's default is for short
/// tasks, and a connection's turn may run hundreds of calls.
const TURNS_BETWEEN_POLLS: u32 = 16;
/// A helper thread ends after this time without a job. Jobs go to the waiting helpers in turn, so
/// with more time a few jobs a second would keep all helpers of a burst, each with its own heap.
const HELPER_IDLE_MAX: Duration = Duration::from_millis(500);

/// The addresses and the number of threads to serve on.
#[derive(Clone, Debug)]
pub struct ListenConfig {
    /// The addresses to listen on; port 0 picks a free one.
    pub listen: Vec<ListenAddress>,
    /// The addresses that serve everything but gRPC. With any of these, `listen` serves gRPC only.
    pub listen_http: Vec<ListenAddress>,
    /// The addresses that serve only metrics and health.
    pub listen_metrics: Vec<ListenAddress>,
    /// Number of serving threads; 0 means one for each core.
    pub threads: usize,
    /// The time for which streams may continue after [`Running::stop`]. Single responses, and
    /// the orderly close of a connection, get up to fourteen times as long.
    pub drain: Duration,
    /// For `https://` addresses; `None`: their connections are closed.
    pub tls: Option<Arc<Tls>>,
    /// Called by each serving thread before it sleeps.
    pub before_sleep: fn(),
}

impl Default for ListenConfig {
    fn default() -> Self {
        Self {
            listen: Vec::new(),
            listen_http: Vec::new(),
            listen_metrics: Vec::new(),
            threads: 0,
            drain: drain::DRAIN_PERIOD,
            tls: None,
            before_sleep: || {},
        }
    }
}

/// The reason why serving did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServeError {
    /// An address can't be listened on.
    #[error("cannot listen on {address}")]
    Listen {
        /// The address as given.
        address: ListenAddress,
        /// The system's error.
        #[source]
        source: IoError,
    },
    /// A thread or its runtime can't be made.
    #[error("cannot start a serving thread")]
    Thread(#[source] IoError),
    /// Two services claim this gRPC method or HTTP prefix.
    #[error("two services claim the path {0:?}")]
    PathClaimedTwice(&'static str),
}

/// A running server. Dropping it stops it without waiting for calls.
#[derive(Debug)]
pub struct Running {
    port: ClientPort,
    addresses: Vec<ListenAddress>,
    /// Stops the accept loop.
    closing: watch::Sender<bool>,
    acceptor: Option<JoinHandle<()>>,
    stopping: watch::Sender<bool>,
    threads: Vec<JoinHandle<()>>,
}

impl Running {
    /// The bound addresses, with the ports that were picked.
    pub fn addresses(&self) -> &[ListenAddress] {
        &self.addresses
    }

    /// The handle that opens further addresses.
    pub fn port(&self) -> ClientPort {
        self.port.clone()
    }

    /// Stops accepting connections and calls, gives open calls [`ListenConfig::drain`] to end, then
    /// closes everything and returns.
    pub fn stop(mut self) {
        let join = |thread: JoinHandle<()>| {
            if thread.join().is_err() {
                tracing::error!("a serving thread panicked");
            }
        };
        // Close the ports first: a disconnected client redials at once, and only a refused
        // connection assures it that nothing was received.
        self.closing.send_replace(true);
        self.acceptor.take().into_iter().for_each(join);
        self.stopping.send_replace(true);
        self.threads.drain(..).for_each(join);
        for address in &self.addresses {
            address.remove_file();
        }
    }
}

/// Serves `services` on the same addresses. Returns once every address is listened on.
///
/// # Errors
/// [`ServeError::Listen`] names the address that failed; nothing is left open then.
pub fn serve(
    transport: &Arc<ClientTransport>,
    services: Vec<Arc<dyn Service>>,
    config: &ListenConfig,
) -> Result<Running, ServeError> {
    let slots = ConnectionSlots::new(transport);
    ClientPort { transport: Arc::clone(transport), services, slots, config: config.clone() }.start()
}

/// A server's services and limits, which further addresses can share.
#[derive(Clone, Debug)]
pub struct ClientPort {
    transport: Arc<ClientTransport>,
    services: Vec<Arc<dyn Service>>,
    slots: Arc<ConnectionSlots>,
    config: ListenConfig,
}

impl ClientPort {
    /// Serves gRPC and HTTP at `listen` too, within the same limits of memory and connections.
    /// Stopping the result closes only these addresses and their connections.
    ///
    /// # Errors
    /// [`ServeError::Listen`] names the address that failed; nothing is left open then.
    pub fn open(&self, listen: Vec<ListenAddress>) -> Result<Running, ServeError> {
        let (listen_http, listen_metrics) = Default::default();
        let config = ListenConfig { listen, listen_http, listen_metrics, ..self.config.clone() };
        Self { config, ..self.clone() }.start()
    }

    fn start(self) -> Result<Running, ServeError> {
        let Self { transport, services, slots, config } = self.clone();
        let routers = std::iter::repeat_n(services, thread_count(config.threads));
        let routers = routers.map(|services| Router::new(&transport, services));
        let routers = routers.collect::<Result<Vec<_>, _>>()?;
        let clients =
            if config.listen_http.is_empty() { ListenerRole::Clients } else { ListenerRole::Grpc };
        let mut listeners = Vec::new();
        for (addresses, role) in [
            (&config.listen, clients),
            (&config.listen_http, ListenerRole::Http),
            (&config.listen_metrics, ListenerRole::Metrics),
        ] {
            listeners.extend(Listener::bind_all(addresses)?.into_iter().map(|it| (it, role)));
        }
        let addresses = listeners.iter().map(|(listener, _)| listener.address()).collect();
        let (stopping, stop) = watch::channel(false);
        let (closing, close) = watch::channel(false);
        let threads = Vec::new();
        let mut running =
            Running { port: self, addresses, closing, acceptor: None, stopping, threads };
        let mut workers = Vec::new();
        let threads =
            (0..routers.len()).map(|number| NewThread::new(format!("client-{number}"), &config));
        let threads = threads.collect::<Result<Vec<_>, _>>()?;
        let pool = ThreadPool::new(threads.iter().filter_map(NewThread::handle));
        for (number, (thread, router)) in threads.into_iter().zip(routers).enumerate() {
            let (handover, arrivals) = mpsc::channel(HANDOVER_MAX);
            workers.push(handover);
            let (lender, guard) = pool.as_ref().map(|pool| pool.join(number)).unzip();
            let mut server = Server::new(&transport, router);
            server.lender = lender;
            server.drain = config.drain;
            let worker = Worker::new(server, &config, arrivals, stop.clone());
            running.threads.push(thread.start(worker.run(guard))?);
        }
        let accepting = listen::accept_all(listeners, workers, slots, close);
        running.acceptor = Some(NewThread::new("client-accept".into(), &config)?.start(accepting)?);
        Ok(running)
    }
}

/// Checks that all addresses of these lists can be listened on; nothing is left open.
///
/// # Errors
/// [`ServeError::Listen`] names the first that can't.
pub fn try_addresses(lists: &[&[ListenAddress]]) -> Result<(), ServeError> {
    let listeners = lists.iter().copied().map(Listener::bind_all).collect::<Result<Vec<_>, _>>()?;
    for listener in listeners.iter().flatten() {
        listener.address().remove_file();
    }
    Ok(())
}

/// Serves one connection that did not come from a listener. The future ends when its client leaves.
///
/// # Errors
/// [`ServeError::PathClaimedTwice`].
pub fn serve_connection(
    transport: &Arc<ClientTransport>,
    services: Vec<Arc<dyn Service>>,
    stream: Box<dyn ClientSocket>,
) -> Result<Pin<Box<dyn Future<Output = ()> + Send>>, ServeError> {
    let server = Server::new(transport, Router::new(transport, services)?);
    // Boxed, so that the caller's crate does not compile the server again.
    Ok(Box::pin(async move {
        let (_open, stop) = watch::channel(false);
        server.serve(stream, ClientInfo::default(), None, stop).await;
    }))
}

/// A thread with a runtime of its own, which can be given tasks before it starts.
struct NewThread {
    name: String,
    /// `None` only while it is dropped.
    runtime: Option<Runtime>,
}

impl NewThread {
    fn new(name: String, config: &ListenConfig) -> Result<Self, ServeError> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .event_interval(TURNS_BETWEEN_POLLS)
            .on_thread_park(config.before_sleep)
            .thread_name(format!("{name}-read"))
            .thread_keep_alive(HELPER_IDLE_MAX)
            .build()
            .map_err(ServeError::Thread)?;
        Ok(Self { name, runtime: Some(runtime) })
    }

    fn handle(&self) -> Option<Handle> {
        self.runtime.as_ref().map(|runtime| runtime.handle().clone())
    }

    /// Runs `work`, and the runtime's tasks until that has ended.
    fn start(
        self,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> Result<JoinHandle<()>, ServeError> {
        let thread = thread::Builder::new().name(self.name.clone());
        let serve = move || {
            if let Some(runtime) = &self.runtime {
                runtime.block_on(work);
            }
            drop(self);
        };
        thread.spawn(serve).map_err(ServeError::Thread)
    }
}

/// Reads on helper threads are not waited for, so a task may drop it too.
impl Drop for NewThread {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Resolves when the server was stopped or dropped.
async fn stopped(stop: &mut watch::Receiver<bool>) {
    // An error says that the sender is gone: the server was dropped.
    let _ = stop.wait_for(|stopping| *stopping).await;
}

fn thread_count(configured: usize) -> usize {
    if configured > 0 {
        return configured;
    }
    thread::available_parallelism().map_or(1, std::num::NonZero::get)
}
