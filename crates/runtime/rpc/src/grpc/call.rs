//! One gRPC call: its handler's input, and the server's bookkeeping around the handler.

use std::{
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use http::{HeaderMap, Request, Response};
use prost::Message;
use tonic::{Code, Status};

use super::{
    Answer, CallReply, MethodSpec, RequestStream,
    deadline::{Deadline, Timer},
    deframe::{MessageCheck, MessageReader},
    encoding::Encoding,
    refusal,
};
use crate::{
    CallFuture, ClientConnection, ReplyBody, RequestBody, ServiceLimits,
    activity::RequestFacts,
    admission::{Charge, Principal},
    metrics::MethodMetrics,
    trace::{OpenSpan, SpanParent},
};

/// A call whose headers have arrived. Keep it until the reply is made: it holds the charge for its
/// request's memory.
#[derive(Debug)]
pub struct GrpcCall {
    /// The request's headers, which calls with the same ones share. `grpc-timeout` may be missing.
    pub metadata: Arc<HeaderMap>,
    /// The parent for spans of the call's steps, if the call is sampled.
    pub trace: Option<Arc<SpanParent>>,
    /// When its headers were read.
    pub begun: Instant,
    deadline: Deadline,
    reader: MessageReader,
    pub(super) charge: Option<Charge>,
}

impl GrpcCall {
    /// The method that is called.
    pub fn method(&self) -> &MethodSpec {
        &self.reader.method.spec
    }

    /// Its position in [`ServiceSpec::methods`](crate::ServiceSpec::methods).
    pub fn method_index(&self) -> usize {
        self.reader.method.index
    }

    /// The connection on which the call came.
    pub fn connection(&self) -> &Arc<ClientConnection> {
        &self.reader.connection
    }

    /// Charges the messages that arrive in parts to `principal`, and not to that of the connection,
    /// which may carry the calls of several users.
    pub fn charge_to(&mut self, principal: Principal) {
        self.reader.principal = Some(principal);
    }

    /// Runs `check` whenever a message of this call is complete. Its error replaces that message,
    /// so revoking a permission also ends the streams that were opened with it.
    pub fn check_each_message(
        &mut self,
        check: impl Fn() -> Result<(), Status> + Send + Sync + 'static,
    ) {
        self.reader.check = Some(MessageCheck(Box::new(check)));
    }

    /// Reads the call's only message. Whatever follows it is discarded.
    ///
    /// # Errors
    /// The message is missing, too large or malformed.
    pub fn message<M: Message + Default>(&mut self) -> impl Future<Output = Result<M, Status>> {
        self.checked_message(|_| Ok(0))
    }

    /// The same for a message that can grow a lot when it is decoded. `check` gets the encoded
    /// message, and refuses it or returns the additional bytes to charge.
    ///
    /// # Errors
    /// Those of [`message`](Self::message) and of `check`.
    pub async fn checked_message<M: Message + Default>(
        &mut self,
        check: impl FnOnce(&[u8]) -> Result<usize, Status>,
    ) -> Result<M, Status> {
        let (message, charge) = self.reader.single(check, super::deframe::decode).await?;
        self.charge = charge;
        Ok(message)
    }

    /// As [`message`](Self::message), for a service that decodes the message itself.
    pub async fn message_bytes(&mut self) -> Result<bytes::Bytes, Status> {
        let (message, charge) = self.reader.single(|_| Ok(0), Ok).await?;
        self.charge = charge;
        Ok(message)
    }

    /// The call's only message, which is left to be read.
    ///
    /// # Errors
    /// The message is missing or too large.
    pub async fn peek_message(&mut self) -> Result<bytes::Bytes, Status> {
        self.reader.peek().await
    }

    /// Whether the call with this `message` has come back after a refusal, while the service
    /// [redirects](crate::Service::redirects). If not, it counts as refused from now on. If its
    /// client `retries` a failure, the further attempts on this connection have come back too.
    pub fn has_come_back(&self, message: &[u8], retries: bool) -> bool {
        let connection = self.connection();
        let call = (connection.info.remote.map(|it| it.ip()), self.method().path, message);
        let mut refused = connection.transport.refused_calls.lock();
        let retries_on = retries.then_some(connection.id);
        refused.take_or_insert(call, self.deadline.0, retries_on, tokio::time::Instant::now())
    }

    /// The time until its deadline, if it has one.
    pub fn time_left(&self) -> Option<Duration> {
        self.deadline.0.map(|deadline| deadline.duration_since(tokio::time::Instant::now()))
    }

    /// Takes the messages of a client that streams. A handler that queues them charges them itself.
    pub fn messages<M>(&mut self) -> RequestStream<M> {
        RequestStream::new(self.reader.take())
    }
}

/// The parts of a request from which a call is made.
#[derive(Debug)]
pub struct CallRequest {
    pub(crate) metadata: Arc<HeaderMap>,
    /// Its `grpc-timeout`, if that was taken out of the metadata.
    pub(crate) timeout: Option<Duration>,
    pub(crate) body: RequestBody,
}

impl From<Request<RequestBody>> for CallRequest {
    fn from(request: Request<RequestBody>) -> Self {
        let (head, body) = request.into_parts();
        Self { metadata: Arc::new(head.headers), timeout: None, body }
    }
}

/// A call with its handler.
pub(crate) struct RunningCall {
    /// `None` once it has replied. It is dropped before the scope, and so are the spans of its
    /// steps before that of the call.
    handler: Option<CallFuture>,
    timer: Timer,
    scope: CallScope,
}

impl RunningCall {
    /// Polls the handler until it replies or the deadline passes.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Answer> {
        let Some(handler) = &mut self.handler else { return Poll::Pending };
        let reply = match self.scope.unsupported.take() {
            Some(status) => Err(status),
            None => ready!(self.timer.poll(cx, |cx| handler.as_mut().poll(cx))).flatten(),
        };
        self.handler = None;
        Poll::Ready(self.scope.finish(reply))
    }
}

/// The deadline, span and counts of a call. The server makes one for each call from a socket; a
/// gateway or a simulator makes its own.
#[derive(Debug)]
pub struct CallScope {
    method: Arc<MethodMetrics>,
    connection: Arc<ClientConnection>,
    deadline: Deadline,
    begun: Instant,
    span: Option<Box<OpenSpan>>,
    /// Set if the call's compression is not supported: its handler is not polled.
    unsupported: Option<Status>,
}

impl CallScope {
    /// Counts a call as started.
    ///
    /// # Errors
    /// Its `grpc-timeout` is malformed.
    pub fn begin(
        method: &Arc<MethodMetrics>,
        limits: ServiceLimits,
        connection: &Arc<ClientConnection>,
        request: CallRequest,
    ) -> Result<(Self, GrpcCall), Status> {
        let CallRequest { metadata, timeout, body } = request;
        let deadline = Deadline::of(&metadata, timeout)?;
        method.counts.started.increment();
        let begun = Instant::now();
        let tracer = connection.transport.reporting.tracer.as_ref();
        let tracer = tracer.filter(|_| !method.spec.is_response_stream());
        let (span, trace) =
            tracer.and_then(|it| it.begin_call(method.spec.path, &metadata)).unzip();
        let (encoding, unsupported) = match Encoding::of(&metadata) {
            Ok(encoding) => (encoding, None),
            Err(status) => (Encoding::Identity, Some(status)),
        };
        let method = Arc::clone(method);
        let connection = Arc::clone(connection);
        let reader = MessageReader::new(
            body,
            Arc::clone(&method),
            Arc::clone(&connection),
            limits,
            encoding,
        );
        let scope = Self { method, connection, deadline, begun, span, unsupported };
        Ok((scope, GrpcCall { metadata, trace, begun, deadline, reader, charge: None }))
    }

    /// Polls `handler` until it replies or the deadline passes, and makes the response.
    pub async fn run(self, handler: CallFuture) -> Response<ReplyBody> {
        let mut call = self.start(handler);
        poll_fn(|cx| call.poll(cx)).await.into_response()
    }

    pub(crate) fn start(self, handler: CallFuture) -> RunningCall {
        RunningCall { handler: Some(handler), timer: self.deadline.timer(), scope: self }
    }

    fn finish(&mut self, reply: Result<CallReply, Status>) -> Answer {
        self.time(reply.as_ref().err());
        if let Some(span) = self.span.take() {
            span.end_call(reply.as_ref().err());
        }
        match reply {
            Ok(mut reply) => {
                if !reply.is_stream() {
                    self.method.count_handled(Code::Ok);
                }
                let metadata = reply.metadata.take();
                let body = reply.into_body(&self.method, &self.connection);
                if metadata.is_none()
                    && let ReplyBody::Message(message) = body
                {
                    return Answer::Message(message);
                }
                let mut response = self.deadline.response(body);
                if let Some(metadata) = metadata {
                    response.headers_mut().extend(*metadata);
                }
                response.into()
            }
            Err(status) => {
                self.method.count_handled(status.code());
                refusal(&status).into()
            }
        }
    }

    /// A streamed response is timed when it ends.
    fn time(&self, error: Option<&Status>) {
        let method = &self.method.spec;
        if self.connection.transport.reporting.times_calls && !method.is_response_stream() {
            self.method.observe(self.begun.elapsed());
        }
        if !method.is_timed_by_service {
            let request = RequestFacts { method: method.log_name(), ..RequestFacts::default() };
            let took = self.begun.elapsed();
            let error = error.map(Status::message);
            let may_wait = method.is_blocking || method.is_response_stream();
            self.connection.report_end(request, took, error, may_wait);
        }
    }
}
