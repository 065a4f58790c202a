//! The bodies of all requests and responses.

use std::{
    convert::Infallible,
    fmt::{self, Display},
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, SizeHint};
use tonic::Status;

use crate::{grpc::Segments, server::Http2Body};

/// The error that ended a request's body.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct RequestBodyError(String);

/// The body of a request. The default is empty.
#[derive(Default)]
pub struct RequestBody(Source);

#[derive(Default)]
enum Source {
    #[default]
    Empty,
    Http2(Http2Body),
    Boxed(Pin<Box<dyn Body<Data = Bytes, Error = RequestBodyError> + Send>>),
}

impl RequestBody {
    /// Wraps any other body.
    pub fn new(body: impl Body<Data = Bytes, Error: Display> + Send + 'static) -> Self {
        Self(Source::Boxed(Box::pin(body.map_err(|error| RequestBodyError(error.to_string())))))
    }

    pub(crate) fn http2(body: Http2Body) -> Self {
        Self(Source::Http2(body))
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = RequestBodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, RequestBodyError>>> {
        match &mut self.0 {
            Source::Empty => Poll::Ready(None),
            Source::Http2(body) => {
                Pin::new(body).poll_frame(cx).map_err(|error| RequestBodyError(error.to_string()))
            }
            Source::Boxed(body) => body.as_mut().poll_frame(cx),
        }
    }
}

impl fmt::Debug for RequestBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RequestBody").finish_non_exhaustive()
    }
}

/// A body made by a stream of messages.
pub type StreamBody = Pin<Box<dyn Body<Data = Bytes, Error = Infallible> + Send>>;

/// The unsent part of a response.
pub enum ReplyBody {
    /// No body: the response is only headers.
    Empty,
    /// One gRPC message, then the trailers of success.
    Message(Segments),
    /// The trailers of success.
    Success,
    /// Messages, then trailers.
    Stream(StreamBody),
    /// Plain bytes: an HTTP endpoint's.
    Plain(Bytes),
}

impl ReplyBody {
    /// The unsent bytes of a fully buffered body. A stream accounts for itself.
    pub fn made_bytes(&self) -> usize {
        match self {
            Self::Message(message) => message.len(),
            Self::Plain(bytes) => bytes.len(),
            Self::Empty | Self::Success | Self::Stream(_) => 0,
        }
    }
}

impl fmt::Debug for ReplyBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplyBody").field("made_bytes", &self.made_bytes()).finish_non_exhaustive()
    }
}

impl Body for ReplyBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let Self::Stream(body) = &mut *self {
            return body.as_mut().poll_frame(cx);
        }
        let (next, frame) = match std::mem::replace(&mut *self, Self::Empty) {
            Self::Message(mut message) => match message.pop() {
                Some(piece) if message.is_empty() => (Self::Success, Some(Frame::data(piece))),
                Some(piece) => (Self::Message(message), Some(Frame::data(piece))),
                None => (Self::Empty, Some(Frame::trailers(success()))),
            },
            Self::Success => (Self::Empty, Some(Frame::trailers(success()))),
            Self::Plain(bytes) => (Self::Empty, Some(Frame::data(bytes))),
            Self::Empty | Self::Stream(_) => (Self::Empty, None),
        };
        *self = next;
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Empty => true,
            Self::Plain(bytes) => bytes.is_empty(),
            Self::Message(_) | Self::Success => false,
            Self::Stream(body) => body.is_end_stream(),
        }
    }

    /// Exact only for plain bytes: gRPC responses carry no content length.
    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Empty => SizeHint::with_exact(0),
            Self::Plain(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Message(_) | Self::Success | Self::Stream(_) => SizeHint::default(),
        }
    }
}

/// The trailers of a successful call.
pub(crate) fn success() -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
    trailers
}
