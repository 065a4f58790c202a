//! HTTP/2, directly on the `h2` library: connections, and the calls on them.
//!
//! hyper's wrapper around the same library hides the settings that legitimate clients need, so it
//! serves HTTP/1.1 only. See `docs/decisions/0012-http2-without-a-wrapper.md`.
//!
//! A connection is driven by one task and each call by another, on the same thread. The connection
//! reads a bounded amount, then the calls have their turn: what they do not read is bounded by the
//! windows, and charged to the connection's account.

mod body;
mod coalesce;
mod frames;
mod header_block;
mod keepalive;
mod response;
mod rewriter;

use std::{
    io::ErrorKind,
    sync::Arc,
    task::{Context, Poll},
};

use h2::{
    Error as H2Error, RecvStream,
    server::{Builder, Connection as H2Connection, SendResponse},
};
use http::{Request, request::Parts};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::watch,
};

pub(crate) use self::body::Http2Body;
use self::{
    coalesce::{Coalesced, Coalescing},
    frames::{Frames, ReadQuota},
    keepalive::KeepAlive,
    response::{OpenCall, Piece},
};
use super::{router::Dispatcher, stopped};
use crate::{
    ClientConnection, RequestBody, TransportLimits,
    admission::{Charge, yield_to_io},
};

/// The flow-control window of one call.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The flow-control window of a connection.
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// The send buffer of one call.
const SEND_BUFFER_BYTES: usize = 256 * 1024;
/// The number of calls that a client may reset before they are accepted: more than fit into one
/// turn.
const RESET_PENDING_MAX: usize = 8192;
/// The charge for an open call, on top of its headers: its task, its state in `h2`, a small request
/// and a small response.
const CALL_BYTES: usize = 8 << 10;
/// The overhead of a header, on top of its name and value.
const HEADER_BYTES: usize = 128;
/// The limit on the charges of calls that begin while the socket is not writable; beyond it the
/// client is not read until it reads. Headers-only responses need no window, and would pile up in
/// `h2`. Each byte written deducts one, since a busy socket may never drain completely.
const BACKLOG_BYTES_MAX: usize = 32 << 20;
/// Each unread frame of less than 256 bytes on a connection takes its shortfall from this budget,
/// which allows about 32,000 of them. One turn reads a fifth of that, and calls leave nothing
/// unread.
const SMALL_FRAMES_BUDGET_BYTES: usize = 8 << 20;
/// The maximum size of a call's headers.
const HEADER_LIST_BYTES: u32 = 64 * 1024;

/// The settings of connections within `limits`.
pub(super) fn settings(limits: &TransportLimits) -> Builder {
    let mut settings = Builder::new();
    settings
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(limits.concurrent_streams_max)
        .max_send_buffer_size(SEND_BUFFER_BYTES)
        .max_header_list_size(HEADER_LIST_BYTES)
        .max_pending_accept_reset_streams(RESET_PENDING_MAX)
        .max_local_error_reset_streams(Some(limits.resets_max))
        .data_frame_budget(SMALL_FRAMES_BUDGET_BYTES);
    settings
}

/// The name of the limit at which a connection was closed, if it was.
pub(super) fn limit_of(error: &H2Error) -> Option<&'static str> {
    let kind = error.get_io().map(std::io::Error::kind);
    let is_flood = kind == Some(ErrorKind::QuotaExceeded)
        || (error.is_library() && error.reason() == Some(h2::Reason::ENHANCE_YOUR_CALM));
    if is_flood {
        Some("frames")
    } else {
        (kind == Some(ErrorKind::TimedOut)).then_some("header_timeout")
    }
}

/// Serves a connection until the client leaves or `stop`; then open calls are finished first.
///
/// # Errors
/// A protocol error from `h2`, or an error of the socket.
pub(super) async fn serve<T>(
    stream: T,
    settings: &Builder,
    dispatcher: &Dispatcher<'_>,
    mut stop: watch::Receiver<bool>,
) -> Result<(), H2Error>
where
    T: AsyncRead + AsyncWrite + Unpin,
{
    let ClientConnection { transport, account, .. } = &**dispatcher.connection;
    let limits = &transport.limits;
    let frames = Frames::new(stream, HEADER_LIST_BYTES as usize, limits.header_wait)
        .resetting(limits.pending_resets_max, transport.metrics.clone());
    let turn = frames.turn();
    turn.begin();
    let (frames, coalescing) = Coalesced::new(frames, account.charge(0));
    let mut connection = settings.handshake(frames).await?;
    let pings = KeepAlive::new(connection.ping_pong(), Arc::clone(&turn));
    let mut driver =
        Driver { connection, turn, coalescing, pings, dispatcher, backlog: account.charge(0) };
    let ended = tokio::select! {
        ended = std::future::poll_fn(|cx| driver.poll(cx)) => Some(ended),
        () = stopped(&mut stop) => None,
    };
    if let Some(ended) = ended {
        return ended;
    }
    driver.connection.graceful_shutdown();
    std::future::poll_fn(|cx| driver.poll(cx)).await
}

/// A connection after its preface.
struct Driver<'a, T> {
    connection: H2Connection<Coalesced<Frames<T>>, Piece>,
    /// See [`BACKLOG_BYTES_MAX`].
    backlog: Charge,
    turn: Arc<ReadQuota>,
    coalescing: Arc<Coalescing>,
    pings: KeepAlive,
    dispatcher: &'a Dispatcher<'a>,
}

impl<T> Driver<'_, T>
where
    T: AsyncRead + AsyncWrite + Unpin,
{
    /// Reads and writes until there is nothing to do; starts a task for each call.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), H2Error>> {
        if self.may_read() {
            self.turn.begin();
        }
        if self.pings.poll_lost(cx).is_ready() {
            self.connection.abrupt_shutdown(h2::Reason::NO_ERROR);
        }
        self.coalescing.hold();
        loop {
            match self.connection.poll_accept(cx) {
                Poll::Ready(Some(accepted)) => {
                    let (request, reply) = accepted?;
                    self.begin(request, reply);
                }
                Poll::Ready(None) => return Poll::Ready(Ok(())),
                Poll::Pending if self.coalescing.release() => {}
                Poll::Pending => break,
            }
        }
        let left = self.backlog.bytes().saturating_sub(self.turn.take_written_bytes());
        self.backlog.set(if self.turn.is_write_blocked() { left } else { 0 });
        if self.turn.is_used_up() && self.may_read() {
            yield_to_io(cx);
        }
        Poll::Pending
    }

    fn may_read(&self) -> bool {
        self.backlog.bytes() < BACKLOG_BYTES_MAX
    }

    fn begin(&mut self, request: Request<RecvStream>, reply: SendResponse<Piece>) {
        let (head, stream) = request.into_parts();
        let mut charge = self.backlog.account().charge(CALL_BYTES + head_bytes(&head));
        if self.turn.is_write_blocked() {
            self.backlog.add(charge.bytes());
        }
        let body = Http2Body::new(stream, &mut charge);
        let call = OpenCall { charge, inbox: body.inbox() };
        let request = self.dispatcher.dispatch(Request::from_parts(head, RequestBody::http2(body)));
        tokio::spawn(call.carry(request, reply));
    }
}

fn head_bytes(head: &Parts) -> usize {
    let headers =
        head.headers.iter().map(|(name, value)| HEADER_BYTES + name.as_str().len() + value.len());
    headers.sum::<usize>() + head.uri.path_and_query().map_or(0, |path| path.as_str().len())
}
