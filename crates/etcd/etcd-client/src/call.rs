//! gRPC calls on encoded messages.

use std::{
    error::Error,
    future::poll_fn,
    iter,
    marker::PhantomData,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http::{HeaderValue, Request, Response, uri::PathAndQuery};
use prost::Message;
use quorate_dial::{BoxFuture, Encoded};
use tokio_stream::Stream;
use tonic::{
    ConnectError, Extensions, Status, Streaming, body::Body, client::Grpc, codegen::Service,
    metadata::MetadataMap, transport::Channel,
};

/// The limit of a response in gRPC's libraries, unless their caller sets another.
const RESPONSE_BYTES_DEFAULT: usize = 4 << 20;

/// Small first buffers, since a proxy has many calls and streams open.
const CODEC: Encoded = Encoded::with_buffer_bytes(512);

/// The encoded requests of a stream.
pub type Requests = Pin<Box<dyn Stream<Item = Bytes> + Send>>;

/// The wait for the head of a response.
pub type Exchange = BoxFuture<'static, Result<Response<Body>, Status>>;

/// Carries the HTTP request of one call. A caller wraps a connection to add its own rules.
pub trait Transport: Send + 'static {
    /// Sends the request. An error of the connection is the source of the returned status.
    fn exchange(&mut self, request: Request<Body>) -> Exchange;
}

impl Transport for Channel {
    fn exchange(&mut self, request: Request<Body>) -> Exchange {
        let mut channel = self.clone();
        Box::pin(async move {
            let broken = |error| Status::from_error(Box::new(error));
            poll_fn(|cx| channel.poll_ready(cx)).await.map_err(broken)?;
            channel.call(request).await.map_err(broken)
        })
    }
}

/// A transport as tonic's client takes it. It is always ready, so nobody asks.
struct Ready(Box<dyn Transport>);

impl Service<Request<Body>> for Ready {
    type Response = Response<Body>;
    type Error = Status;
    type Future = Exchange;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Exchange {
        self.0.exchange(request)
    }
}

/// A method, with the options of one call of it. The caller sets the timeout.
#[derive(Clone, Debug)]
pub struct Call {
    path: &'static str,
    /// The request's headers.
    pub metadata: MetadataMap,
    /// The size of each response.
    pub response_bytes_max: usize,
}

impl Call {
    /// A call of the method at `path`, which is `/package.Service/Method`.
    pub fn new(path: &'static str) -> Self {
        Self { path, metadata: MetadataMap::new(), response_bytes_max: RESPONSE_BYTES_DEFAULT }
    }

    /// Makes the call fail with "no leader" when its member loses the leader, so that the client
    /// can move to another member. This is etcd's `WithRequireLeader`.
    #[must_use]
    pub fn requiring_leader(mut self) -> Self {
        self.metadata.as_mut().insert("hasleader", HeaderValue::from_static("true"));
        self
    }

    /// Sends one request, and waits for its response and the call's status.
    pub fn unary(
        self,
        transport: Box<dyn Transport>,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Status>> {
        Box::pin(async move {
            let requests = Box::pin(tokio_stream::once(request));
            let (mut grpc, request, path) = self.prepare(transport, requests);
            Ok(grpc.client_streaming(request, path, CODEC).await?.into_inner())
        })
    }

    /// Begins a stream, and waits for the head of its response. etcd sends that only with its first
    /// message, so `requests` must not wait for this future.
    pub fn open(
        self,
        transport: Box<dyn Transport>,
        requests: Requests,
    ) -> BoxFuture<'static, Result<Streaming<Bytes>, Status>> {
        Box::pin(async move {
            let (mut grpc, request, path) = self.prepare(transport, requests);
            Ok(grpc.streaming(request, path, CODEC).await?.into_inner())
        })
    }

    fn prepare(
        self,
        transport: Box<dyn Transport>,
        requests: Requests,
    ) -> (Grpc<Ready>, tonic::Request<EncodedRequests>, PathAndQuery) {
        let grpc = Grpc::new(Ready(transport)).max_decoding_message_size(self.response_bytes_max);
        let requests = EncodedRequests(requests);
        let request = tonic::Request::from_parts(self.metadata, Extensions::new(), requests);
        (grpc, request, PathAndQuery::from_static(self.path))
    }
}

/// Hides the `dyn` of [`Requests`], for which the compiler cannot prove that a call is `Send`.
struct EncodedRequests(Requests);

impl Stream for EncodedRequests {
    type Item = Bytes;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        self.0.as_mut().poll_next(cx)
    }
}

/// Decodes a response.
pub fn decode<M: Message + Default>(response: Bytes) -> Result<M, Status> {
    M::decode(response).map_err(|error| Status::internal(error.to_string()))
}

/// The responses of a stream, as messages of the type `M`.
#[derive(Debug)]
pub struct Responses<M>(Streaming<Bytes>, PhantomData<fn() -> M>);

impl<M: Message + Default> Responses<M> {
    /// Decodes the responses of [`Call::open`].
    pub fn new(encoded: Streaming<Bytes>) -> Self {
        Self(encoded, PhantomData)
    }

    /// The next response, or `None` once the call has ended well. Dropping the future loses none.
    pub async fn message(&mut self) -> Result<Option<M>, Status> {
        self.0.message().await?.map(decode).transpose()
    }
}

/// How far a failed call has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// No connection could be made, for this reason. The call had no effect.
    Unsent(String),
    /// The connection broke, for this reason. The outcome is unknown.
    Broken(String),
    /// The status is the server's.
    Answered,
}

impl Delivery {
    /// A status from the server has no source; one that tonic made of a local error has. The
    /// reason is the innermost cause, which the libraries wrap in texts such as "transport error".
    pub fn of(status: &Status) -> Self {
        let causes = || iter::successors(status.source(), |&cause| cause.source());
        match causes().last().map(ToString::to_string) {
            None => Self::Answered,
            Some(cause) if causes().any(<dyn Error>::is::<ConnectError>) => Self::Unsent(cause),
            Some(cause) => Self::Broken(cause),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_dial::{Connector, Target};
    use tokio::{io::AsyncReadExt, net::TcpListener};

    use super::*;

    async fn delivery_to(endpoint: &str) -> Delivery {
        let target = Target::parse(endpoint, None).unwrap();
        let channel = Connector::new(&target).connect_lazy(&target.endpoint());
        let call = Call::new("/a.B/C").unary(Box::new(channel), Bytes::from_static(b"request"));
        Delivery::of(&call.await.unwrap_err())
    }

    #[tokio::test]
    async fn only_a_call_without_a_connection_counts_as_unsent() {
        assert!(matches!(delivery_to("unix:/no/such/socket").await, Delivery::Unsent(_)));

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move {
            let mut socket = listener.accept().await.unwrap().0;
            let mut seen = Vec::new();
            while !seen.ends_with(b"request") {
                seen.push(socket.read_u8().await.unwrap());
            }
        });
        assert!(matches!(delivery_to(&endpoint).await, Delivery::Broken(_)));
        assert_eq!(Delivery::of(&Status::unavailable("no leader")), Delivery::Answered);
    }
}
