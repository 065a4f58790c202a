//! The port at which etcd's members reach the standby.
//!
//! Some answers make etcd stop or raise an alarm: 403 to a message, 410 or a malformed version to a
//! stream, any hash at `/members/hashkv`. So an [`Answer`] is one of three statuses, without a
//! body or a header of etcd's, or an idle stream.
//!
//! Each member of etcd reads two streams from each peer, and dials again every 100 ms while it
//! lacks one. So the member that follows keeps them open, and the others are slow to refuse.
//!
//! etcd's leader keeps its log and a view of its database while it sends a snapshot. So a snapshot
//! goes straight into a file, and its connection is closed as soon as that falters.

use std::{
    convert::Infallible,
    fs::File,
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use futures_util::stream;
use http_body_util::{BodyExt, Empty, Limited, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode,
    body::{Body, Frame, Incoming},
    header::{CONNECTION, HeaderName, HeaderValue},
    http::request::Parts,
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use quorate_etcd_api::serve::is_from_page;
use quorate_etcd_learner::{Message, Release};
use quorate_tls::Tls;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    task::spawn_blocking,
    time::{sleep, timeout},
};
use tokio_rustls::TlsAcceptor;

use super::peer::{BodyReader, CLUSTER_ID, MESSAGE_BYTES_MAX};

/// The most open connections. Each member of etcd makes about ten.
const LEARNER_CONNECTIONS_MAX: usize = 128;
/// The longest wait for a handshake, a request, the next bytes of a snapshot, or their write.
const STALL_MAX: Duration = Duration::from_secs(5);
/// The time between heartbeats on a stream, and before a stream is refused. etcd waits 5 s.
const STREAM_PAUSE: Duration = Duration::from_millis(1500);
/// The header that names a member's release.
const VERSION: &str = "x-server-version";
/// etcd's `linkHeartbeatMessage` after its length, and `msgTypeLinkHeartbeat`.
const MESSAGE_HEARTBEAT: &[u8] = &[0, 0, 0, 0, 0, 0, 0, 2, 8, 8];
const APPEND_HEARTBEAT: &[u8] = &[0];

/// The receiver of etcd's messages.
pub(super) trait Inbox: std::fmt::Debug + Send + Sync {
    fn cluster_id(&self) -> u64;
    fn receive(&self, message: Message);
    /// The file for a snapshot; `None` while none is taken.
    fn snapshot_path(&self) -> Option<PathBuf>;
    /// Admits more bytes of a snapshot to the disk.
    fn check_room(&self, bytes: usize) -> Result<()>;
    /// Takes the end of a transfer. Returns whether it needs the file.
    fn receive_snapshot(&self, outcome: Result<Message>) -> bool;
}

/// The inbox, while this member follows.
pub(super) type SessionSlot = Mutex<Weak<dyn Inbox>>;

/// Every answer that etcd can get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Answer {
    Taken,
    NotFound,
    /// etcd tries the learner's next URL, which is another member of the standby.
    Unavailable,
    /// A stream of this heartbeat alone, from a peer of the caller's own release.
    Stream(Release, &'static [u8]),
}

#[derive(Debug)]
struct Routes {
    session: Arc<SessionSlot>,
    /// Held during a transfer.
    transfer: tokio::sync::Mutex<()>,
}

/// Serves `address` on the current runtime.
pub(super) fn open(
    address: &str,
    tls: Option<Arc<Tls>>,
    session: Arc<SessionSlot>,
) -> io::Result<()> {
    let named = |error: io::Error| io::Error::new(error.kind(), format!("bind {address}: {error}"));
    let listener = quorate_net::listen_tcp(address).map_err(named)?;
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    tokio::spawn(accept(listener, LEARNER_CONNECTIONS_MAX, tls, Routes::new(session)));
    Ok(())
}

async fn accept(
    listener: TcpListener,
    open_max: usize,
    tls: Option<Arc<Tls>>,
    routes: Arc<Routes>,
) {
    let slots = Arc::new(Semaphore::new(open_max));
    loop {
        let Ok((socket, _)) = listener.accept().await else {
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        // A connection that waited in the backlog could stall a snapshot, so it is closed.
        let Ok(slot) = Arc::clone(&slots).try_acquire_owned() else { continue };
        let tls = tls.clone();
        let routes = Arc::clone(&routes);
        tokio::spawn(async move {
            if let Err(error) = connection(socket, tls, routes).await {
                tracing::debug!(error = format!("{error:#}"), "a connection of etcd has ended");
            }
            drop(slot);
        });
    }
}

async fn connection(socket: TcpStream, tls: Option<Arc<Tls>>, routes: Arc<Routes>) -> Result<()> {
    socket.set_nodelay(true)?;
    let Some(tls) = tls else { return serve(socket, routes).await };
    let mut config = tls.server()?;
    Arc::make_mut(&mut config).alpn_protocols = vec![b"http/1.1".to_vec()];
    let stream = timeout(STALL_MAX, TlsAcceptor::from(config).accept(socket)).await??;
    tls.admit(stream.get_ref().1.peer_certificates(), None)?;
    serve(stream, routes).await
}

async fn serve(stream: impl AsyncRead + AsyncWrite + Unpin, routes: Arc<Routes>) -> Result<()> {
    let service = service_fn(|request: Request<Incoming>| async {
        Ok::<_, Infallible>(routes.answer(request).await.response(&routes))
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(STALL_MAX);
    Ok(builder.serve_connection(TokioIo::new(stream), service).await?)
}

impl Answer {
    fn response(self, routes: &Arc<Routes>) -> Response<UnsyncBoxBody<Bytes, Infallible>> {
        let mut response = Response::new(Empty::new().boxed_unsync());
        if let Self::Stream(release, heartbeat) = self {
            let version = HeaderValue::try_from(release.to_string()).ok();
            response.headers_mut().extend(version.map(|it| (HeaderName::from_static(VERSION), it)));
            let beats = stream::unfold(Arc::clone(routes), move |routes| async move {
                sleep(STREAM_PAUSE).await;
                let follows = routes.session.lock().strong_count() > 0;
                follows.then(|| (Ok(Frame::data(Bytes::from_static(heartbeat))), routes))
            });
            *response.body_mut() = StreamBody::new(beats).boxed_unsync();
        }
        *response.status_mut() = match self {
            Self::Stream(..) => StatusCode::OK,
            Self::Taken => StatusCode::NO_CONTENT,
            Self::NotFound => StatusCode::NOT_FOUND,
            Self::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        };
        if self == Self::Unavailable {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }
}

impl Routes {
    fn new(session: Arc<SessionSlot>) -> Arc<Self> {
        Arc::new(Self { session, transfer: tokio::sync::Mutex::default() })
    }

    async fn answer<B>(&self, request: Request<B>) -> Answer
    where
        B: Body<Data = Bytes, Error: std::error::Error + Send + Sync + 'static> + Unpin,
    {
        if is_from_page(request.headers()) {
            return Answer::NotFound;
        }
        let is_snapshot = match (request.method(), request.uri().path()) {
            (&Method::POST, "/raft") => false,
            (&Method::POST, "/raft/snapshot") => true,
            (&Method::GET, _) => return self.stream(request.into_parts().0).await,
            _ => return Answer::NotFound,
        };
        let session = self.session.lock().clone();
        let taken = match (is_ours(&session, request.headers()), is_snapshot) {
            (false, _) => None,
            (true, false) => message(request.into_body(), &session).await,
            (true, true) => self.snapshot(request.into_body(), &session).await,
        };
        taken.map_or(Answer::Unavailable, |()| Answer::Taken)
    }

    async fn stream(&self, request: Parts) -> Answer {
        let heartbeat = match request.uri.path().rsplit_once('/') {
            Some(("/raft/stream/message", _)) => MESSAGE_HEARTBEAT,
            Some(("/raft/stream/msgapp", _)) => APPEND_HEARTBEAT,
            _ => return Answer::NotFound,
        };
        let release = request.headers.get(VERSION).and_then(|it| Release::parse(it.to_str().ok()?));
        let session = self.session.lock().clone();
        if let Some(release) = release.filter(|_| is_ours(&session, &request.headers)) {
            return Answer::Stream(release, heartbeat);
        }
        sleep(STREAM_PAUSE).await;
        Answer::NotFound
    }

    async fn snapshot<B>(&self, body: B, session: &Weak<dyn Inbox>) -> Option<()>
    where
        B: Body<Data = Bytes, Error: std::error::Error + Send + Sync + 'static> + Unpin,
    {
        let _alone = self.transfer.try_lock().ok()?;
        let path = session.upgrade()?.snapshot_path()?;
        let mut partial = PartialFile(Some(path.clone()));
        let outcome = download(BodyReader::new(body, STALL_MAX), path, session).await;
        let is_whole = outcome.is_ok();
        if session.upgrade()?.receive_snapshot(outcome) {
            partial.0 = None;
        }
        is_whole.then_some(())
    }
}

/// Whether this member follows the caller's cluster.
fn is_ours(session: &Weak<dyn Inbox>, headers: &HeaderMap) -> bool {
    session.upgrade().is_some_and(|inbox| {
        let cluster_id = format!("{:x}", inbox.cluster_id());
        headers.get(CLUSTER_ID).is_some_and(|id| *id == cluster_id)
    })
}

/// Removes a file that is not needed, also when its request is cancelled.
struct PartialFile(Option<PathBuf>);

impl Drop for PartialFile {
    fn drop(&mut self) {
        // The next transfer and the next start try again.
        let _ = self.0.take().map(std::fs::remove_file);
    }
}

async fn message<B>(body: B, session: &Weak<dyn Inbox>) -> Option<()>
where
    B: Body<Data = Bytes, Error: std::error::Error + Send + Sync + 'static>,
{
    let body = timeout(STALL_MAX, Limited::new(body, MESSAGE_BYTES_MAX).collect()).await;
    let message = prost::Message::decode(&body.ok()?.ok()?.to_bytes()[..]).ok()?;
    session.upgrade()?.receive(message);
    Some(())
}

/// Reads a snapshot's message, and writes the database that follows it to `path`.
async fn download<B>(
    mut body: BodyReader<B>,
    path: PathBuf,
    session: &Weak<dyn Inbox>,
) -> Result<Message>
where
    B: Body<Data = Bytes, Error: std::error::Error + Send + Sync + 'static> + Unpin,
{
    let message = body.message().await?;
    let named = format!("write {}", path.display());
    let mut file = on_disk(move || create(&path)).await.context(named.clone())?;
    while let Some(chunk) = body.chunk().await? {
        session.upgrade().context("this member no longer follows")?.check_room(chunk.len())?;
        let write = move || file.write_all(&chunk).map(|()| file);
        file = on_disk(write).await.context(named.clone())?;
    }
    Ok(message)
}

/// A new file, since an abandoned load may still read the old one.
fn create(path: &Path) -> io::Result<File> {
    let _ = std::fs::remove_file(path);
    File::options().write(true).create_new(true).mode(0o600).open(path)
}

async fn on_disk(work: impl FnOnce() -> io::Result<File> + Send + 'static) -> Result<File> {
    let done = timeout(STALL_MAX, spawn_blocking(work)).await;
    Ok(done.map_err(|_| anyhow!("the disk took more than {STALL_MAX:?}"))???)
}

#[cfg(test)]
mod tests;
