//! The gateway over a websocket, for clients that can't write a request while they read its
//! response.
//!
//! One socket is one call. Each message of the client holds requests; each answer is one text
//! message. A browser, which can set no header, names its token as subprotocols: `Bearer, TOKEN`.
//!
//! Source: RFC 6455; `tmc/grpc-websocket-proxy`, which etcd uses.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures_sink::Sink;
use futures_util::StreamExt;
use http::{
    HeaderMap, HeaderValue, Method, Response, StatusCode,
    header::{
        AUTHORIZATION, CONNECTION, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL,
        SEC_WEBSOCKET_VERSION, UPGRADE,
    },
    request::Parts,
};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use quorate_rpc::{ReplyBody, UpgradeTask, admission::Charge};
use sha1::{Digest, Sha1};
use tokio::{
    io::{AsyncRead, Join, ReadBuf, ReadHalf, WriteHalf, join, split},
    sync::mpsc,
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_websockets::{Error as SocketError, Limits, Message, ServerBuilder, WebSocketStream};
use tonic::Status;

use super::{
    JsonCall,
    answers::error_line,
    refusal,
    requests::{Pieces, document_bytes_max},
};
use crate::front::Front;

/// The suffix that is hashed with a client's key. Source: RFC 6455, 1.3.
const KEY_SUFFIX: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";

/// The header size of a client's ping or pong. Source: RFC 6455, 5.2.
const CONTROL_HEAD_BYTES: usize = 6;

type Socket = WebSocketStream<Join<Charged, WriteHalf<TokioIo<Upgraded>>>>;

/// A reader that charges the bytes read: the library buffers them until their message is complete.
struct Charged {
    reader: ReadHalf<TokioIo<Upgraded>>,
    charge: Charge,
}

impl AsyncRead for Charged {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.reader).poll_read(cx, buf);
        self.charge.add(buf.filled().len() - before);
        read
    }
}

impl Charged {
    /// Accounts for a complete message. One with requests stays charged until the next, since the
    /// call may not consume it.
    fn received(&mut self, message: &Message) {
        let bytes = message.as_payload().len();
        let others = self.charge.bytes().saturating_sub(CONTROL_HEAD_BYTES + bytes);
        self.charge.set(if message.is_text() || message.is_binary() { bytes } else { others });
    }
}

/// Whether a request asks for a websocket.
pub(super) fn is_asked_for(headers: &HeaderMap) -> bool {
    headers.get(UPGRADE).is_some_and(|name| name.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

/// Answers the opening handshake. If it is good, the response has an [`UpgradeTask`] among its
/// extensions.
pub(super) fn accept(front: &Arc<Front>, mut call: JsonCall, head: &Parts) -> Response<ReplyBody> {
    if !call.method.is_response_stream() {
        return refusal(&Status::invalid_argument("websockets are for streams; use POST"));
    }
    let (Some(proof), Some(upgrade)) = (proof(head), head.extensions.get::<OnUpgrade>()) else {
        let text =
            "a websocket needs GET over HTTP/1.1, Sec-WebSocket-Key and Sec-WebSocket-Version 13";
        return refusal(&Status::invalid_argument(text));
    };
    let mut response = Response::new(ReplyBody::Empty);
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(SEC_WEBSOCKET_ACCEPT, proof);
    if let Some(protocols) = head.headers.get(SEC_WEBSOCKET_PROTOCOL) {
        let bearer = protocols.as_bytes().strip_prefix(b"Bearer,");
        if bearer.is_some() {
            headers.insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("Bearer"));
        }
        let token = bearer.and_then(|token| HeaderValue::from_bytes(token.trim_ascii()).ok());
        call.metadata.append(AUTHORIZATION, token.unwrap_or_else(|| protocols.clone()));
    }
    let front = Arc::clone(front);
    let socket = WebSocket { upgrade: upgrade.clone(), call };
    response.extensions_mut().insert(UpgradeTask::new(async move {
        if let Err(error) = socket.serve(&front).await {
            tracing::debug!(%error, "a connection ended with an error");
        }
    }));
    response
}

/// The `Sec-WebSocket-Accept` value for a client's handshake.
fn proof(head: &Parts) -> Option<HeaderValue> {
    if head.method != Method::GET || head.headers.get(SEC_WEBSOCKET_VERSION)? != "13" {
        return None;
    }
    let hash = Sha1::new_with_prefix(head.headers.get(SEC_WEBSOCKET_KEY)?).chain_update(KEY_SUFFIX);
    STANDARD.encode(hash.finalize()).try_into().ok()
}

/// An accepted websocket. Its connection's task serves it, so that it still counts as a connection.
struct WebSocket {
    upgrade: OnUpgrade,
    call: JsonCall,
}

impl WebSocket {
    /// Serves the call until it ends or the client leaves.
    async fn serve(self, front: &Arc<Front>) -> Result<(), SocketError> {
        let upgraded = self.upgrade.await.map_err(io::Error::other)?;
        let limits = Limits::default().max_payload_len(Some(document_bytes_max(&front.settings)));
        let (reader, writer) = split(TokioIo::new(upgraded));
        let reader = Charged { reader, charge: front.connection.account.charge(0) };
        let mut socket = ServerBuilder::new().limits(limits).serve(join(reader, writer));
        let (requests, received) = mpsc::channel(1);
        let (lines, answers) = mpsc::channel(1);
        let count = if self.call.method.is_request_stream() { usize::MAX } else { 1 };
        let json = Box::pin(ReceiverStream::new(received).take(count).map(Ok));
        tokio::select! {
            carried = carry(&mut socket, requests, answers) => carried?,
            () = run(self.call, front, json, lines) => {}
        }
        let close = poll_fn(|cx| Pin::new(&mut socket).poll_close(cx));
        timeout(front.settings.limits.stall_max, close).await.map_err(io::Error::from)?
    }
}

/// Makes the call and sends its answers to `lines`. Never returns: the receiver knows when they are
/// all sent.
async fn run(call: JsonCall, front: &Arc<Front>, json: Pieces, lines: mpsc::Sender<String>) {
    let mut answers = match call.start(front, json).await {
        Ok(answers) => Box::pin(answers.into_text()).left_stream(),
        Err(status) => tokio_stream::once(error_line(&status)).right_stream(),
    };
    while let Ok(room) = lines.reserve().await
        && let Some(line) = answers.next().await
    {
        room.send(line);
    }
    drop((lines, answers));
    std::future::pending::<()>().await;
}

/// Carries messages both ways, until the client or the answers end.
async fn carry(
    socket: &mut Socket,
    requests: mpsc::Sender<Bytes>,
    mut answers: mpsc::Receiver<String>,
) -> Result<(), SocketError> {
    let mut unsent = socket.get_ref().reader().charge.account().charge(0);
    loop {
        // A call that takes no more requests has closed the channel; the socket is still read, for
        // pings and the close.
        let receive = async { (requests.reserve().await, socket.next().await) };
        tokio::select! {
            (room, message) = receive => {
                let Some(message) = message.transpose()? else { return Ok(()) };
                socket.get_mut().reader_mut().received(&message);
                if let Ok(room) = room && (message.is_text() || message.is_binary()) {
                    room.send(message.into_payload().into());
                }
            }
            line = answers.recv() => {
                let Some(mut line) = line else { return Ok(()) };
                // The call is charged for a line only until it is taken from `answers`.
                unsent.set(line.len());
                line.truncate(line.trim_end().len());
                poll_fn(|cx| Pin::new(&mut *socket).poll_ready(cx)).await?;
                Pin::new(&mut *socket).start_send(Message::text(line))?;
            }
        }
        // Pongs too: they must not pile up for a client that reads nothing.
        poll_fn(|cx| Pin::new(&mut *socket).poll_flush(cx)).await?;
        unsent.set(0);
    }
}
