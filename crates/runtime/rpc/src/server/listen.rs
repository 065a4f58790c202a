//! Listening addresses, and the accept loop.

use std::{
    fmt, fs,
    io::Result as IoResult,
    net::{SocketAddr, TcpListener as StdTcpListener},
    os::unix::{
        fs::FileTypeExt,
        net::{UnixListener as StdUnixListener, UnixStream as StdUnixStream},
    },
    path::{Path, PathBuf},
    str::FromStr,
    sync::Arc,
    time::Duration,
};

use quorate_socket::{canonical_address, listen_tcp};
use socket2::TcpKeepalive;
use tokio::{
    net::{TcpListener, UnixListener},
    sync::{mpsc, watch},
    task::JoinSet,
    time::Instant,
};

use super::{
    ServeError,
    slots::{ConnectionSlot, ConnectionSlots},
    stopped,
};
use crate::ListenerRole;

/// The pause after an accept fails for lack of system resources.
const NO_ROOM_PAUSE: Duration = Duration::from_millis(50);

/// Time between two lines of the log about connections that could not be accepted.
const QUIET_FOR: Duration = Duration::from_secs(10);

/// The idle time before TCP keepalive probes begin.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(30);

/// An address at which clients are served.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ListenAddress {
    /// A TCP address.
    Tcp(SocketAddr),
    /// The same, under TLS.
    Tls(SocketAddr),
    /// A Unix socket.
    Unix(PathBuf),
    /// The same, under TLS.
    UnixTls(PathBuf),
}

/// A text is not a valid listen address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not http://IP:PORT, https://IP:PORT, IP:PORT, unix://PATH or unixs://PATH")]
pub struct ParseAddressError(String);

impl FromStr for ListenAddress {
    type Err = ParseAddressError;

    /// Reads `http://IP:PORT`, `https://IP:PORT`, `IP:PORT`, `unix://PATH` and `unixs://PATH`.
    fn from_str(text: &str) -> Result<Self, ParseAddressError> {
        let bad = || ParseAddressError(text.to_owned());
        if let Some((scheme @ ("unix" | "unixs"), path)) = text.split_once("://") {
            let kind = if scheme == "unix" { Self::Unix } else { Self::UnixTls };
            return if path.is_empty() { Err(bad()) } else { Ok(kind(path.into())) };
        }
        let address = |text: &str| text.trim_end_matches('/').parse().map_err(|_| bad());
        match text.strip_prefix("https://") {
            Some(text) => address(text).map(Self::Tls),
            None => address(text.strip_prefix("http://").unwrap_or(text)).map(Self::Tcp),
        }
    }
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => write!(f, "http://{address}"),
            Self::Tls(address) => write!(f, "https://{address}"),
            Self::Unix(path) => write!(f, "unix://{}", path.display()),
            Self::UnixTls(path) => write!(f, "unixs://{}", path.display()),
        }
    }
}

impl ListenAddress {
    /// Whether this is the plain form of `other`. Port 0 is another port each time.
    fn is_plain_of(&self, other: &Self) -> bool {
        matches!((self, other), (Self::Tcp(plain), Self::Tls(secure)) if plain == secure && plain.port() != 0)
    }

    /// Removes a Unix socket's file.
    pub(super) fn remove_file(&self) {
        if let Self::Unix(path) | Self::UnixTls(path) = self
            && let Err(error) = fs::remove_file(path)
        {
            tracing::debug!(%error, path = %path.display(), "the socket could not be removed");
        }
    }
}

/// A bound address.
#[derive(Debug)]
pub(super) struct Listener {
    socket: Bound,
    address: ListenAddress,
    security: Security,
}

#[derive(Debug)]
enum Bound {
    Tcp(StdTcpListener),
    Unix(StdUnixListener),
}

/// Whether clients of an address speak TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Security {
    Plain,
    Tls,
    /// Each client chooses.
    Either,
}

/// A connection on its way to its thread, with its slot among the limited number.
#[derive(Debug)]
pub(super) struct Accepted {
    pub(super) role: ListenerRole,
    pub(super) security: Security,
    pub(super) stream: AcceptedStream,
    pub(super) slot: ConnectionSlot,
}

/// The socket itself, in the form that can move between runtimes.
#[derive(Debug)]
pub(super) enum AcceptedStream {
    /// With its client's address.
    Tcp(std::net::TcpStream, SocketAddr),
    Unix(StdUnixStream),
}

impl Listener {
    /// Listens on all `addresses`. One that is named twice, or both with TLS and without, is bound
    /// once.
    pub(super) fn bind_all(addresses: &[ListenAddress]) -> Result<Vec<Self>, ServeError> {
        let mut listeners: Vec<Self> = Vec::new();
        for address in addresses {
            let is_bound = listeners.iter().any(|known| known.address == *address);
            if is_bound || addresses.iter().any(|other| address.is_plain_of(other)) {
                continue;
            }
            let security = match address {
                ListenAddress::Tcp(_) | ListenAddress::Unix(_) => Security::Plain,
                _ if addresses.iter().any(|other| other.is_plain_of(address)) => Security::Either,
                ListenAddress::Tls(_) | ListenAddress::UnixTls(_) => Security::Tls,
            };
            let refused = |source| ServeError::Listen { address: address.clone(), source };
            listeners.push(Self::bind(address, security).map_err(refused)?);
        }
        Ok(listeners)
    }

    fn bind(address: &ListenAddress, security: Security) -> IoResult<Self> {
        let (socket, address) = match address {
            ListenAddress::Tcp(address) => bind_tcp(*address, ListenAddress::Tcp)?,
            ListenAddress::Tls(address) => bind_tcp(*address, ListenAddress::Tls)?,
            ListenAddress::Unix(path) | ListenAddress::UnixTls(path) => {
                (bind_unix(path)?, address.clone())
            }
        };
        Ok(Self { socket, address, security })
    }

    /// The bound address, with the port that was picked.
    pub(super) fn address(&self) -> ListenAddress {
        self.address.clone()
    }

    /// Accepts connections for ever, as far as `slots` has room for them.
    async fn accept(
        self,
        role: ListenerRole,
        slots: Arc<ConnectionSlots>,
        workers: WorkerQueues,
    ) -> IoResult<()> {
        let Self { socket, security, .. } = self;
        let listener = match socket {
            Bound::Tcp(listener) => Accepting::Tcp(TcpListener::from_std(listener)?),
            Bound::Unix(listener) => Accepting::Unix(UnixListener::from_std(listener)?),
        };
        let mut failures = LogThrottle::default();
        let mut refusals = LogThrottle::default();
        loop {
            let stream = match listener.next().await {
                Ok(stream) => stream,
                Err(error) => {
                    if let Some(count) = failures.due_count(Instant::now()) {
                        tracing::warn!(%error, count, "connections could not be accepted");
                    }
                    tokio::time::sleep(NO_ROOM_PAUSE).await;
                    continue;
                }
            };
            let remote = match &stream {
                AcceptedStream::Tcp(_, remote) => Some(*remote),
                AcceptedStream::Unix(_) => None,
            };
            // A kubelet's probe shares its address with the clients on its host.
            let address = remote.filter(|_| role != ListenerRole::Metrics).map(|it| it.ip());
            let slot = slots.take(address).await;
            let remote = remote.map(tracing::field::display);
            if let Some(slot) = slot {
                tracing::debug!(remote, "a client connected");
                workers.give(Accepted { role, security, stream, slot }).await;
            } else if let Some(count) = refusals.due_count(Instant::now()) {
                tracing::warn!(
                    remote,
                    count,
                    "connections beyond --max-connections-per-address were closed"
                );
            }
        }
    }
}

/// Limits the log lines about an event that unauthenticated clients can cause at will.
#[derive(Debug, Default)]
pub(super) struct LogThrottle {
    untold: u64,
    told_at: Option<Instant>,
}

impl LogThrottle {
    /// Counts an event. Returns the count since the last line, if another line is due.
    pub(super) fn due_count(&mut self, now: Instant) -> Option<u64> {
        self.untold += 1;
        if self.told_at.is_some_and(|told| now < told + QUIET_FOR) {
            return None;
        }
        self.told_at = Some(now);
        Some(std::mem::take(&mut self.untold))
    }
}

/// Opens a listener on the current runtime, for a server of another protocol.
///
/// # Errors
/// The address cannot be bound.
pub fn tcp_listener(address: SocketAddr) -> IoResult<TcpListener> {
    let listener = listen_tcp(address)?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

fn bind_tcp(
    address: SocketAddr,
    kind: fn(SocketAddr) -> ListenAddress,
) -> IoResult<(Bound, ListenAddress)> {
    let listener = listen_tcp(address)?;
    listener.set_nonblocking(true)?;
    // A dual-stack socket would report `0.0.0.0` as `[::]`.
    let mut bound = address;
    bound.set_port(listener.local_addr()?.port());
    Ok((Bound::Tcp(listener), kind(bound)))
}

/// A stale socket file is replaced; one that is being served is not.
fn bind_unix(path: &Path) -> IoResult<Bound> {
    let left_behind = fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket())
        && StdUnixStream::connect(path).is_err();
    if left_behind {
        fs::remove_file(path)?;
    }
    let listener = StdUnixListener::bind(path)?;
    listener.set_nonblocking(true)?;
    Ok(Bound::Unix(listener))
}

/// A listener on this thread's runtime.
#[derive(Debug)]
enum Accepting {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl Accepting {
    async fn next(&self) -> IoResult<AcceptedStream> {
        match self {
            Self::Tcp(listener) => {
                let (stream, remote) = listener.accept().await?;
                stream.set_nodelay(true)?;
                let stream = stream.into_std()?;
                let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_AFTER);
                socket2::SockRef::from(&stream).set_tcp_keepalive(&keepalive)?;
                Ok(AcceptedStream::Tcp(stream, canonical_address(remote)))
            }
            Self::Unix(listener) => {
                Ok(AcceptedStream::Unix(listener.accept().await?.0.into_std()?))
            }
        }
    }
}

/// The queues of the serving threads, used round-robin.
#[derive(Clone, Debug)]
struct WorkerQueues {
    threads: Arc<[mpsc::Sender<Accepted>]>,
    next: Arc<std::sync::atomic::AtomicUsize>,
}

impl WorkerQueues {
    /// Gives a connection to the thread whose turn it is. A thread that has ended drops it.
    async fn give(&self, arrival: Accepted) {
        let turn = self.next.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        if let Some(thread) = self.threads.iter().cycle().nth(turn % self.threads.len().max(1)) {
            let _ = thread.send(arrival).await;
        }
    }
}

/// Accepts on all listeners until it is time to stop.
pub(super) async fn accept_all(
    listeners: Vec<(Listener, ListenerRole)>,
    threads: Vec<mpsc::Sender<Accepted>>,
    slots: Arc<ConnectionSlots>,
    mut stop: watch::Receiver<bool>,
) {
    let workers = WorkerQueues { threads: threads.into(), next: Arc::default() };
    let mut accepting = JoinSet::new();
    for (listener, role) in listeners {
        let slots = Arc::clone(&slots);
        let workers = workers.clone();
        accepting.spawn(async move {
            if let Err(error) = listener.accept(role, slots, workers).await {
                tracing::error!(%error, "a listener stopped accepting connections");
            }
        });
    }
    stopped(&mut stop).await;
    // Take the connections that the kernel has already accepted: closing the port would reset them.
    tokio::task::yield_now().await;
    accepting.shutdown().await;
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn failures_are_told_once_in_a_while_and_counted() {
        let mut failures = LogThrottle::default();
        let begin = Instant::now();
        let told = [0, 1, 9, 10, 11, 30]
            .map(|second| failures.due_count(begin + Duration::from_secs(second)));
        assert_eq!(told, [Some(1), None, None, Some(3), None, Some(2)]);
    }

    #[test]
    fn addresses_are_parsed_with_and_without_a_scheme() {
        let read = |text: &str| text.parse::<ListenAddress>();
        let local = ListenAddress::Tcp(SocketAddr::from(([127, 0, 0, 1], 2379)));
        assert_eq!(read("http://127.0.0.1:2379"), Ok(local.clone()));
        assert_eq!(read("127.0.0.1:2379"), Ok(local.clone()));
        assert_eq!(local.to_string(), "http://127.0.0.1:2379");
        assert_eq!(read("unix:///tmp/a.sock"), Ok(ListenAddress::Unix("/tmp/a.sock".into())));
        let secure = "https://127.0.0.1:1";
        assert_eq!(read(secure).unwrap().to_string(), secure);
        for bad in ["ftp://127.0.0.1:1", "unix://", "localhost", ""] {
            assert_eq!(read(bad), Err(ParseAddressError(bad.into())));
        }
    }

    #[tokio::test]
    async fn a_connection_waits_until_its_thread_has_room() {
        let (thread, mut arrivals) = mpsc::channel(2);
        let workers = WorkerQueues { threads: [thread].into(), next: Arc::default() };
        let slots = ConnectionSlots::new(&Arc::default());
        let give = async || {
            let stream = AcceptedStream::Unix(StdUnixStream::pair().unwrap().0);
            let slot = slots.take(None).await.unwrap();
            workers
                .give(Accepted {
                    role: ListenerRole::Clients,
                    security: Security::Plain,
                    stream,
                    slot,
                })
                .await;
        };
        give().await;
        give().await;
        let mut third = Box::pin(give());
        assert!(third.as_mut().now_or_never().is_none());
        arrivals.recv().await.unwrap();
        third.await;
        assert_eq!(arrivals.len(), 2);
    }
}
