//! Calls with the limits and the timeout of a session's flags.
//!
//! A request is encoded first and all methods share one path on bytes, so only encoding and
//! decoding are generic.

use std::{
    fmt,
    marker::PhantomData,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use prost::Message;
use quorate_etcd_client::{Responses, Streamed, Unary, decode};
use tokio_stream::{Stream, StreamExt};
use tonic::{
    Status,
    metadata::{MetadataMap, MetadataValue},
};

use super::{
    channel::Channel,
    session::{CallError, Pending, Session, within},
};

/// The timeout of a call that may take arbitrarily long.
pub const NO_TIMEOUT: Duration = Duration::MAX;

/// An encoded request and its options.
#[derive(Clone, Debug)]
pub struct Call {
    path: &'static str,
    message: Bytes,
    /// The request's headers.
    pub metadata: MetadataMap,
    /// `None`: `--command-timeout`.
    timeout: Option<Duration>,
    /// A limit for the response below that of `--max-recv-bytes`.
    pub(crate) answer_bytes_max: Option<usize>,
    /// Whether the response may exceed tonic's limit of 4 MiB.
    is_bulk: bool,
}

impl Call {
    /// A call of the method that takes `request`.
    pub fn of<R: Unary>(request: &R) -> Self {
        Self::new(R::PATH, request)
    }

    /// The same call, which overrides the member's safety check if `is_forced`.
    #[must_use]
    pub fn forced(mut self, is_forced: bool) -> Self {
        if is_forced {
            self.metadata.insert("quorate-force", MetadataValue::from_static("true"));
        }
        self
    }

    /// A call of the method at `path`.
    pub fn new(path: &'static str, request: &impl Message) -> Self {
        let message = request.encode_to_vec().into();
        let is_bulk = path.starts_with("/etcdserverpb.");
        Self {
            path,
            message,
            metadata: MetadataMap::new(),
            timeout: None,
            answer_bytes_max: None,
            is_bulk,
        }
    }

    /// Allows a response of up to `--max-recv-bytes`, as etcd's own methods have.
    #[must_use]
    pub fn bulk(self) -> Self {
        Self { is_bulk: true, ..self }
    }

    fn on(self, channel: Channel) -> Pending<'static, Result<Bytes, CallError>> {
        let timeout = self.timeout.unwrap_or(channel.session.global.command_timeout);
        Box::pin(within(timeout, self.send(channel)))
    }

    fn on_new_channel(self, session: Session) -> Pending<'static, Result<Bytes, CallError>> {
        Box::pin(async move { self.on(session.connect().await?).await })
    }

    async fn send(self, channel: Channel) -> Result<Bytes, Status> {
        let limit = channel.answer_bytes_max().min(self.answer_bytes_max.unwrap_or(usize::MAX));
        let mut call = quorate_etcd_client::Call::new(self.path);
        call.metadata = self.metadata;
        if self.is_bulk {
            call.response_bytes_max = limit;
        }
        call.unary(Box::new(channel), self.message).await
    }
}

impl Channel {
    /// Makes a call within `--command-timeout`.
    pub fn unary<R: Unary>(&self, request: &R) -> Reply<R::Response> {
        self.start(Call::of(request))
    }

    /// Makes a call within `timeout`.
    pub fn unary_within<R: Unary>(&self, timeout: Duration, request: &R) -> Reply<R::Response> {
        self.start(Call { timeout: Some(timeout), ..Call::of(request) })
    }

    /// Makes a prepared call, whose method responds with a `T`.
    pub fn start<T>(&self, call: Call) -> Reply<T> {
        Reply(call.on(self.clone()), PhantomData)
    }

    /// Begins a call with one request and many responses.
    pub(crate) async fn request<R: Streamed>(
        self,
        request: &R,
    ) -> Result<Responses<R::Response>, Status> {
        let mut call = quorate_etcd_client::Call::new(R::PATH);
        call.response_bytes_max = self.answer_bytes_max();
        let request = tokio_stream::once(request.encode_to_vec().into());
        call.open(Box::new(self), Box::pin(request)).await.map(Responses::new)
    }

    /// Begins a stream that ends when its member has no leader, as etcdctl's watches and renewals
    /// do, so that the caller can move to another member.
    pub(crate) async fn stream<R: Streamed>(
        self,
        requests: impl Stream<Item = R> + Send + 'static,
    ) -> Result<Responses<R::Response>, Status> {
        let mut call = quorate_etcd_client::Call::new(R::PATH).requiring_leader();
        call.response_bytes_max = self.answer_bytes_max();
        let requests = requests.map(|request| request.encode_to_vec().into());
        call.open(Box::new(self), Box::pin(requests)).await.map(Responses::new)
    }
}

impl Session {
    /// Connects, and makes one call within `--command-timeout`.
    pub fn unary<R: Unary>(&self, request: &R) -> Reply<R::Response> {
        self.start(Call::of(request))
    }

    /// Connects, and makes a prepared call, whose method responds with a `T`.
    pub fn start<T>(&self, call: Call) -> Reply<T> {
        Reply(call.on_new_channel(self.clone()), PhantomData)
    }
}

/// The future of a call, which decodes the response as a `T`.
#[must_use = "nothing is sent until it is awaited"]
pub struct Reply<T>(Pending<'static, Result<Bytes, CallError>>, PhantomData<fn() -> T>);

impl<T> fmt::Debug for Reply<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reply").finish_non_exhaustive()
    }
}

impl<T: Message + Default> Future for Reply<T> {
    type Output = Result<T, CallError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let bytes = ready!(self.0.as_mut().poll(cx))?;
        Poll::Ready(Ok(decode(bytes)?))
    }
}
