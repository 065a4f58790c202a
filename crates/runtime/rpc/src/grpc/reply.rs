//! From a handler's reply to the bytes of a response.

use std::{
    convert::Infallible,
    fmt,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, header::CONTENT_TYPE};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame};
use prost::Message;
use tokio_stream::Stream;
use tonic::{Code, Status};

use super::{GrpcCall, Segments};
use crate::{
    ClientConnection, ReplyBody, StreamBody, admission::Charge, body::success,
    metrics::MethodMetrics, spread,
};

/// Messages that are ready are put into one frame until it has this size.
const FRAME_BYTES: usize = 32 * 1024;

/// The successful result of a handler.
pub struct CallReply {
    content: Content,
    /// The charge for the request, while a stream keeps it.
    charge: Option<Charge>,
    pub(super) metadata: Option<Box<HeaderMap>>,
}

enum Content {
    Message(Segments),
    Pieces(StreamBody),
    Stream(Box<dyn ReplySource>),
}

impl CallReply {
    /// One message.
    pub fn message(message: &impl Message) -> Self {
        let mut framed = Segments::default();
        framed.push_message(message);
        Self::framed(framed)
    }

    /// One message that is already encoded, with its prefix.
    pub fn framed(message: Segments) -> Self {
        Self { content: Content::Message(message), charge: None, metadata: None }
    }

    /// One message, with its prefix, whose pieces are produced as the client reads them.
    pub fn pieces<S, E>(pieces: S) -> Self
    where
        S: Stream<Item = Result<Bytes, E>> + Send + Unpin + 'static,
        E: Into<Status>,
    {
        Self {
            content: Content::Pieces(Box::pin(PiecesBody(Some(pieces)))),
            charge: None,
            metadata: None,
        }
    }

    /// A stream of messages, polled only while the client's window has room for more. An error ends
    /// it.
    pub fn stream<S, M>(messages: S) -> Self
    where
        S: Stream<Item = Result<M, Status>> + Send + 'static,
        M: Message,
    {
        Self::source(PlainSource(Box::pin(messages)))
    }

    /// A stream that encodes its own messages, or needs the hooks of [`ReplySource`].
    pub fn source(source: impl ReplySource) -> Self {
        Self { content: Content::Stream(Box::new(source)), charge: None, metadata: None }
    }

    /// Keeps the request of `call` charged to its connection until a streamed reply has ended.
    #[must_use]
    pub fn keeping_request(self, call: &mut GrpcCall) -> Self {
        Self { charge: call.charge.take(), ..self }
    }

    /// The same with these headers in its response.
    #[must_use]
    pub fn with_metadata(mut self, metadata: HeaderMap) -> Self {
        self.metadata.get_or_insert_default().extend(metadata);
        self
    }

    /// The size of its one message, if that is encoded already; otherwise 0.
    pub fn message_bytes(&self) -> usize {
        if let Content::Message(message) = &self.content { message.len() } else { 0 }
    }

    pub(super) fn is_stream(&self) -> bool {
        matches!(self.content, Content::Stream(_))
    }

    pub(super) fn into_body(
        self,
        method: &Arc<MethodMetrics>,
        connection: &Arc<ClientConnection>,
    ) -> ReplyBody {
        let body = match self.content {
            Content::Message(message) => {
                method.count_sent_bytes(message.len(), 1);
                return ReplyBody::Message(message);
            }
            Content::Pieces(body) => {
                let method = Arc::clone(method);
                let mut prefixes = 1;
                Box::pin(body.map_frame(move |frame| {
                    let bytes = frame.data_ref().map_or(0, Bytes::len);
                    method.count_sent_bytes(bytes, std::mem::take(&mut prefixes));
                    frame
                }))
            }
            Content::Stream(source) if source.is_movable() => {
                spread::movable(Box::pin(Streamed::new(source, method, connection)), connection)
            }
            Content::Stream(source) => Box::pin(Streamed::new(source, method, connection)),
        };
        let Some(charge) = self.charge else { return ReplyBody::Stream(body) };
        ReplyBody::Stream(Box::pin(body.map_frame(move |frame| {
            let _kept = &charge;
            frame
        })))
    }
}

impl fmt::Debug for CallReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallReply").field("is_stream", &self.is_stream()).finish_non_exhaustive()
    }
}

/// The messages of a streamed reply.
pub trait ReplySource: Send + 'static {
    /// Appends the next message, with its prefix, to `out`. `None` or an error ends the stream.
    fn poll_message(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Segments,
    ) -> Poll<Option<Result<(), Status>>>;

    /// Polled before each frame. Ends the stream after the messages that are already encoded.
    fn poll_abort(&mut self, _cx: &mut Context<'_>) -> Poll<Status> {
        Poll::Pending
    }

    /// A frame is being sent. The source is not polled until the client has read it, so it must
    /// release whatever other clients wait for.
    fn sending(&mut self) {}

    /// Whether another thread may poll it while the connection's is busy. It must then wake the
    /// waker of its last poll, and is polled a little ahead of the client's window.
    fn is_movable(&self) -> bool {
        false
    }

    /// The stream has ended, or its client has left (`Cancelled`). Called once.
    fn ended(&mut self, _code: Code, _took: Duration) {}
}

struct PlainSource<S>(Pin<Box<S>>);

impl<S, M> ReplySource for PlainSource<S>
where
    S: Stream<Item = Result<M, Status>> + Send + 'static,
    M: Message,
{
    fn poll_message(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Segments,
    ) -> Poll<Option<Result<(), Status>>> {
        self.0.as_mut().poll_next(cx).map_ok(|message| out.push_message(&message))
    }
}

/// The pieces of one message, then its trailers.
struct PiecesBody<S>(Option<S>);

impl<S: Stream<Item = Result<Bytes, E>> + Unpin, E: Into<Status>> Body for PiecesBody<S> {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let Some(pieces) = &mut self.0 else { return Poll::Ready(None) };
        let trailers = match ready!(Pin::new(pieces).poll_next(cx)) {
            Some(Ok(piece)) => return Poll::Ready(Some(Ok(Frame::data(piece)))),
            Some(Err(error)) => failure(&error.into()),
            None => success(),
        };
        self.0 = None;
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }
}

/// A response, in a form that spares the usual one its header map.
pub(crate) enum Answer {
    /// The message of a successful unary call without metadata.
    Message(Segments),
    Response(Box<Response<ReplyBody>>),
}

impl Answer {
    /// See [`ReplyBody::made_bytes`].
    pub(crate) fn made_bytes(&self) -> usize {
        match self {
            Self::Message(message) => message.len(),
            Self::Response(response) => response.body().made_bytes(),
        }
    }

    pub(crate) fn into_response(self) -> Response<ReplyBody> {
        match self {
            Self::Message(message) => response(ReplyBody::Message(message)),
            Self::Response(response) => *response,
        }
    }
}

impl From<Response<ReplyBody>> for Answer {
    fn from(response: Response<ReplyBody>) -> Self {
        Self::Response(Box::new(response))
    }
}

/// A successful response's head around `body`.
pub(super) fn response(body: ReplyBody) -> Response<ReplyBody> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// A response that is nothing but a status.
pub fn refusal(status: &Status) -> Response<ReplyBody> {
    let mut response = response(ReplyBody::Empty);
    write_status(status, response.headers_mut());
    response
}

/// The trailers of a call that failed.
pub(crate) fn failure(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(2);
    write_status(status, &mut trailers);
    trailers
}

/// A status that cannot be encoded loses its text, not its code.
fn write_status(status: &Status, headers: &mut HeaderMap) {
    if status.add_header(headers).is_err() {
        headers.insert(Status::GRPC_STATUS, HeaderValue::from(status.code() as i32));
    }
}

/// The body of a streamed response: its messages, then the trailers with the status.
struct Streamed {
    source: Box<dyn ReplySource>,
    method: Arc<MethodMetrics>,
    connection: Arc<ClientConnection>,
    /// Encoded, and not yet sent.
    unsent: Segments,
    /// The charges for the rest of `unsent` after its first piece.
    charges: Vec<Charge>,
    /// The result for the trailers, once the source has ended.
    ended: Option<Result<(), Status>>,
    /// The trailers are sent.
    finished: bool,
    begun: Instant,
}

impl Streamed {
    fn new(
        source: Box<dyn ReplySource>,
        method: &Arc<MethodMetrics>,
        connection: &Arc<ClientConnection>,
    ) -> Self {
        Self {
            source,
            method: Arc::clone(method),
            connection: Arc::clone(connection),
            unsent: Segments::default(),
            charges: Vec::new(),
            ended: None,
            finished: false,
            begun: Instant::now(),
        }
    }

    /// Counts the end of the call, once.
    fn finish(&mut self, code: Code) {
        if std::mem::replace(&mut self.finished, true) {
            return;
        }
        let took = self.begun.elapsed();
        tracing::debug!(
            method = self.method.spec.log_name(),
            user = &*self.connection.activity.read(|record| record.user.clone()),
            remote = self.connection.info.remote.map(tracing::field::display),
            ?code,
            ?took,
            "a stream ended"
        );
        self.method.count_handled(code);
        if self.connection.transport.reporting.times_calls {
            self.method.observe(took);
        }
        self.source.ended(code, took);
    }

    /// Encodes the messages that are ready, up to a frame's worth. Nothing is unsent before.
    fn gather(&mut self, cx: &mut Context<'_>) {
        let mut count = 0;
        while self.unsent.len() < FRAME_BYTES && self.ended.is_none() {
            match self.source.poll_message(cx, &mut self.unsent) {
                Poll::Pending => break,
                Poll::Ready(None) => self.ended = Some(Ok(())),
                Poll::Ready(Some(Err(status))) => self.ended = Some(Err(status)),
                Poll::Ready(Some(Ok(()))) => count += 1,
            }
        }
        self.method.counts.sent.add(count);
        self.method.count_sent_bytes(self.unsent.len(), count);
    }
}

impl Body for Streamed {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let this = &mut *self;
        if this.finished {
            return Poll::Ready(None);
        }
        if let Poll::Ready(status) = this.source.poll_abort(cx) {
            this.ended = Some(Err(status));
        }
        if this.unsent.is_empty() {
            this.gather(cx);
        }
        if let Some(piece) = this.unsent.pop() {
            if this.unsent.is_empty() {
                // An idle stream keeps no buffer.
                (this.unsent, this.charges) = Default::default();
            } else if this.charges.is_empty() {
                this.charges = this.unsent.charge(&this.connection.account);
            }
            // Coalescing may have ended with one poll too many.
            this.source.sending();
            return Poll::Ready(Some(Ok(Frame::data(piece))));
        }
        let Some(end) = this.ended.take() else { return Poll::Pending };
        this.finish(end.as_ref().err().map_or(Code::Ok, Status::code));
        let trailers = end.as_ref().err().map_or_else(success, failure);
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }
}

/// A client that left canceled its call.
impl Drop for Streamed {
    fn drop(&mut self) {
        self.finish(Code::Cancelled);
    }
}
