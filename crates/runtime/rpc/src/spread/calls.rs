//! Decides which unary calls a busy connection lends to another serving thread, and runs them
//! there.
//!
//! This begins step 1 of "One write" in `ARCHITECTURE.md`. One thread serves each connection, so a
//! client that sends everything over one connection could use only one core. While that thread is
//! busy, it *lends* calls to an idle one, the *helper*. The helper decodes the request, runs the
//! service's handler and encodes the response. The socket, TLS and HTTP/2 frames stay on the
//! connection's thread.
//!
//! Lending costs a wake-up in each direction, so it must carry enough work. A *turn* is one pass of
//! the connection over the requests that have arrived:
//!
//! - Small calls are lent in batches, and only if a turn has at least [`BATCH_CALLS_MIN`].
//! - After a large response the next calls are probably large too, and are lent one by one.
//!
//! The router asks [`CallBatch::has_helper`] for each call that may be lent, and runs it on the
//! connection's thread if there is none. Either way, a write continues in its service's handler.
//! See `docs/decisions/0082-a-busy-thread-lends-work.md`.

use std::{
    future::poll_fn,
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use tokio::{sync::oneshot, time::Instant};
use tonic::Status;

use super::{Helper, Lender};
use crate::{
    ClientConnection, Service, ServiceLimits,
    admission::{Charge, SMALL_BYTES},
    grpc::{self, Answer, CallRequest, CallScope},
    metrics::MethodMetrics,
};

/// Fewer calls in a turn are not worth a wake-up.
const BATCH_CALLS_MIN: usize = 4;
/// More calls in a turn go to several helpers.
const BATCH_CALLS_MAX: usize = 32;

/// A response of this size has taken longer to make than a wake-up does.
const LARGE_RESPONSE_BYTES: usize = 64 << 10;
/// The number of calls after such a response that are lent one by one.
const SINGLE_CALLS: usize = 16;

/// A prediction of whether a connection's next calls are heavy, as large lists are. A heavy call is
/// worth a thread of its own.
#[derive(Debug, Default)]
pub(crate) struct CallWeight {
    /// The number of further calls that are expected to be heavy.
    heavy_calls: usize,
}

impl CallWeight {
    /// Records that `bytes` of a single response have been sent.
    pub(crate) fn note_sent(&mut self, bytes: usize) {
        if bytes >= LARGE_RESPONSE_BYTES {
            self.heavy_calls = SINGLE_CALLS;
        }
    }

    /// Counts the `arrived` calls off, and returns whether they are expected to be heavy.
    fn take(&mut self, arrived: usize) -> bool {
        let is_heavy = self.heavy_calls > 0;
        self.heavy_calls = self.heavy_calls.saturating_sub(arrived);
        is_heavy
    }
}

/// A call's answer, with the charge that counts it toward the connection's memory until the
/// connection takes it.
type Answered = (Answer, Option<Charge>);

/// A call that has not begun, with all that another thread needs to run it.
pub(crate) struct LendableCall {
    pub(crate) service: Arc<dyn Service>,
    pub(crate) method: Arc<MethodMetrics>,
    pub(crate) limits: ServiceLimits,
    pub(crate) connection: Arc<ClientConnection>,
    pub(crate) request: CallRequest,
}

/// The connection's end of a call that it has lent. Dropping it cancels the call.
pub(crate) struct LentCall(oneshot::Receiver<Answered>);

/// The calls that a connection lends in one turn. Dropping it sends the last of them to their
/// helper.
pub(crate) struct CallBatch<'a> {
    /// The source of helpers; `None` if the turn's remaining calls stay on this thread.
    lender: Option<&'a Lender>,
    /// The thread that will get `calls`.
    helper: Option<Helper>,
    calls: Vec<(LendableCall, oneshot::Sender<Answered>)>,
    /// The most calls that a helper gets in this turn.
    calls_max: usize,
}

impl<'a> CallBatch<'a> {
    /// Begins a turn in which `arrived` requests have arrived.
    pub(crate) fn new(
        connection: &'a ClientConnection,
        arrived: usize,
        weight: &mut CallWeight,
    ) -> Self {
        let (least, most) = batch_sizes(arrived, weight);
        let lending = connection.lending.as_ref().filter(|_| arrived >= least);
        let lender = lending.map(|it| &*it.lender).filter(|it| most == 1 || it.lends_light_work());
        Self { lender, helper: None, calls: Vec::new(), calls_max: arrived.min(most) }
    }

    /// Whether a helper takes the next call, which may then be [lent](Self::lend).
    pub(crate) fn has_helper(&mut self) -> bool {
        if self.helper.is_none() {
            self.helper = self.lender.and_then(Lender::helper);
            // If no thread is free, do not search again for each call of this turn.
            self.lender = self.helper.and(self.lender);
        }
        self.helper.is_some()
    }

    /// Adds a call to the batch, and sends a full batch to its helper.
    /// [`has_helper`](Self::has_helper) must have returned `true` for this call.
    pub(crate) fn lend(&mut self, call: LendableCall) -> LentCall {
        debug_assert!(self.helper.is_some(), "a call that is lent without a helper may never run");
        let (sender, receiver) = oneshot::channel();
        self.calls.reserve_exact(self.calls_max.saturating_sub(self.calls.len()));
        self.calls.push((call, sender));
        if self.calls.len() >= self.calls_max {
            self.send_to_helper();
        }
        LentCall(receiver)
    }

    fn send_to_helper(&mut self) {
        if let Some((lender, helper)) = self.lender.zip(self.helper.take()) {
            let calls = mem::take(&mut self.calls).into_iter();
            let lent_at = Instant::now();
            lender.lend(helper, calls.map(move |(call, sender)| run(call, lent_at, sender)));
        }
    }
}

/// The smallest and the largest number of calls that are lent together. A burst of more than
/// [`SINGLE_CALLS`] is batched even after a large response, since it is probably one of small
/// calls.
fn batch_sizes(arrived: usize, weight: &mut CallWeight) -> (usize, usize) {
    let is_heavy = weight.take(arrived) && arrived <= SINGLE_CALLS;
    if is_heavy { (1, 1) } else { (BATCH_CALLS_MIN, BATCH_CALLS_MAX) }
}

impl Drop for CallBatch<'_> {
    fn drop(&mut self) {
        self.send_to_helper();
    }
}

impl LentCall {
    /// Polls for the helper's answer. A call whose handler has panicked gets an error, so that its
    /// client does not wait for ever.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Answer> {
        Pin::new(&mut self.0).poll(cx).map(|answered| match answered {
            Ok((answer, _charge)) => answer,
            Err(_) => grpc::refusal(&Status::internal("the call's handler panicked")).into(),
        })
    }
}

/// Runs a call on the helper, until it has its answer or the connection cancels it.
async fn run(call: LendableCall, lent_at: Instant, mut sender: oneshot::Sender<Answered>) {
    let LendableCall { service, method, limits, connection, mut request } = call;
    // The wait for the helper counts toward the deadline. Otherwise a write could begin after its
    // client has given up.
    request.timeout = request.timeout.map(|timeout| timeout.saturating_sub(lent_at.elapsed()));
    let answer = match CallScope::begin(&method, limits, &connection, request) {
        Ok((scope, call)) => {
            let mut call = scope.start(service.call(call));
            let answer = poll_fn(|cx| match sender.poll_closed(cx) {
                // The connection has dropped its `LentCall`.
                Poll::Ready(()) => Poll::Ready(None),
                // The connection is about to be closed to free memory, so its calls must not build
                // more responses.
                Poll::Pending if connection.account.is_evicted() => Poll::Pending,
                Poll::Pending => call.poll(cx).map(Some),
            });
            let Some(answer) = answer.await else { return };
            answer
        }
        Err(status) => grpc::refusal(&status).into(),
    };
    let bytes = answer.made_bytes();
    let charge = (bytes > SMALL_BYTES).then(|| connection.account.charge(bytes));
    yield_to_ready_tasks().await;
    // The client may have canceled the call meanwhile.
    drop(sender.send((answer, charge)));
}

/// Lets the thread's other ready calls finish, so that their answers reach the connection together
/// and leave in one write.
async fn yield_to_ready_tasks() {
    let mut has_yielded = false;
    poll_fn(|cx| {
        if mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http_body_util::Empty;
    use tonic::Code;

    use super::*;
    use crate::{
        CallFuture, ClientInfo, ClientTransport, RequestBody, ServiceSpec,
        grpc::{GrpcCall, MethodSpec},
    };

    /// Its status shows that its handler has run.
    #[derive(Debug)]
    struct Aborting;

    impl Service for Aborting {
        fn spec(&self) -> ServiceSpec {
            let rules =
                quorate_calls::rules!(Anybody Never Believes NotProxied Serves Local Exempt);
            ServiceSpec {
                methods: vec![MethodSpec::unary("/t.T/Abort", rules)],
                ..ServiceSpec::default()
            }
        }

        fn call(self: Arc<Self>, _: GrpcCall) -> CallFuture {
            Box::pin(async { Err(Status::aborted("it ran")) })
        }
    }

    #[test]
    fn only_a_few_calls_after_a_large_response_are_lent_singly() {
        let mut weight = CallWeight::default();
        let mut singles = |sent_bytes, arrived| {
            weight.note_sent(sent_bytes);
            (0..100).filter(|_| batch_sizes(arrived, &mut weight) == (1, 1)).count() * arrived
        };
        assert_eq!(singles(LARGE_RESPONSE_BYTES - 1, 1), 0);
        assert_eq!(singles(LARGE_RESPONSE_BYTES, 1), SINGLE_CALLS);
        assert_eq!(singles(LARGE_RESPONSE_BYTES, 8), SINGLE_CALLS);
        assert_eq!(singles(LARGE_RESPONSE_BYTES, SINGLE_CALLS + 1), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn wait_for_a_helper_counts_towards_the_deadline() {
        let transport = Arc::new(ClientTransport::default());
        let spec = Aborting.spec();
        let method = transport.metrics.grpc.register(&spec.methods).into_iter().next().unwrap();
        for (waited_seconds, code) in [(1, Code::Aborted), (2, Code::DeadlineExceeded)] {
            let timeout = Some(Duration::from_secs(2));
            let body = RequestBody::new(Empty::new());
            let call = LendableCall {
                service: Arc::new(Aborting),
                method: Arc::clone(&method),
                limits: spec.limits,
                connection: transport.connect(ClientInfo::default()),
                request: CallRequest { metadata: Arc::default(), timeout, body },
            };
            let lent_at = Instant::now();
            let (sender, answered) = oneshot::channel();
            tokio::time::advance(Duration::from_secs(waited_seconds)).await;
            run(call, lent_at, sender).await;
            let response = answered.await.unwrap().0.into_response();
            assert_eq!(Status::from_header_map(response.headers()).unwrap().code(), code);
        }
    }
}
