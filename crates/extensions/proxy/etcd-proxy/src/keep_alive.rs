//! A client's stream of lease renewals, which outlives the member that serves it.

use std::{collections::VecDeque, sync::Arc};

use futures_util::{StreamExt, stream};
use quorate_etcd_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::upstream::{Caller, Requests, Responses, Upstream, is_resumable, pause};

/// The renewals of one stream that await their response. Further ones are not read.
const UNANSWERED_MAX: usize = 256;
/// The upstream streams that may fail in a row before the client's does: about 30 s.
const FAILURES_MAX: u32 = 35;

type ClientRequests = Requests<Result<LeaseKeepAliveRequest, Status>>;

struct Session {
    upstream: Arc<dyn Upstream>,
    caller: Caller,
    /// `None` after the client's last request.
    requests: Option<ClientRequests>,
    /// Sent again after a failure, which is safe for a renewal.
    unanswered: VecDeque<LeaseKeepAliveRequest>,
    /// Opened by the first request after the start or a failure.
    open: Option<(mpsc::Sender<LeaseKeepAliveRequest>, Responses<LeaseKeepAliveResponse>)>,
}

/// The responses to a client's `requests`.
pub(crate) fn forward(
    upstream: Arc<dyn Upstream>,
    caller: Caller,
    requests: ClientRequests,
) -> Responses<LeaseKeepAliveResponse> {
    let requests = Some(requests);
    let unanswered = VecDeque::new();
    let session = Session { upstream, caller, requests, unanswered, open: None };
    Box::pin(stream::try_unfold(session, |mut session| async {
        Ok(session.next().await?.map(|response| (response, session)))
    }))
}

impl Session {
    async fn next(&mut self) -> Result<Option<LeaseKeepAliveResponse>, Status> {
        let mut failures = 0;
        while self.requests.is_some() || !self.unanswered.is_empty() {
            if self.open.is_none() && !self.unanswered.is_empty() {
                let (sender, receiver) = mpsc::channel(UNANSWERED_MAX);
                let requests = stream::iter(self.unanswered.clone());
                let requests = Box::pin(requests.chain(ReceiverStream::new(receiver)));
                self.open = Some((sender, self.upstream.keep_alive(&self.caller, requests)));
            }
            let reads = self.requests.is_some() && self.unanswered.len() < UNANSWERED_MAX;
            let is_open = self.open.is_some();
            tokio::select! {
                biased;
                response = async { self.open.as_mut()?.1.next().await }, if is_open => {
                    let ended = || Err(Status::unavailable("the member ended the stream"));
                    match response.unwrap_or_else(ended) {
                        Ok(response) => {
                            self.unanswered.pop_front();
                            return Ok(Some(response));
                        }
                        Err(status) if is_resumable(&status) && failures < FAILURES_MAX => {
                            self.open = None;
                            tokio::time::sleep(pause(failures)).await;
                            failures += 1;
                        }
                        Err(status) => return Err(status),
                    }
                }
                request = async { self.requests.as_mut()?.next().await }, if reads => {
                    self.take(request.transpose()?);
                }
            }
        }
        Ok(None)
    }

    fn take(&mut self, request: Option<LeaseKeepAliveRequest>) {
        let Some(request) = request else {
            self.requests = None;
            return;
        };
        self.unanswered.push_back(request);
        if let Some((sender, _)) = &self.open {
            // The channel has room for all. If it is closed, the responses end too.
            let _ = sender.try_send(request);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use bytes::Bytes;
    use futures_util::{FutureExt, TryStreamExt};
    use quorate_etcd_proto::etcdserverpb::{WatchRequest, WatchResponse};

    use super::*;
    use crate::upstream::Reply;

    /// Each stream fails after this many responses; `None`: it never answers.
    #[derive(Debug)]
    struct Flaky(Option<usize>);

    impl Upstream for Flaky {
        fn unary(&self, path: &'static str, _: &Caller, _: Bytes) -> Reply {
            panic!("a call of {path}")
        }

        fn watch(&self, _: &Caller, _: Requests<WatchRequest>) -> Responses<WatchResponse> {
            panic!("a watch")
        }

        fn keep_alive(
            &self,
            _: &Caller,
            requests: Requests<LeaseKeepAliveRequest>,
        ) -> Responses<LeaseKeepAliveResponse> {
            let Some(count) = self.0 else { return Box::pin(stream::pending()) };
            let responses = requests.take(count);
            let responses =
                responses.map(|it| Ok(LeaseKeepAliveResponse { id: it.id, ..Default::default() }));
            Box::pin(responses.chain(stream::iter([Err(Status::unavailable("gone"))])))
        }
    }

    async fn renewed(upstream: Flaky) -> Result<Vec<i64>, Status> {
        let requests = Box::pin(stream::iter((1..=5).map(|id| Ok(LeaseKeepAliveRequest { id }))));
        let responses = forward(Arc::new(upstream), Caller::default(), requests);
        responses.map_ok(|response| response.id).try_collect().await
    }

    #[tokio::test(start_paused = true)]
    async fn each_renewal_is_answered_once_across_failures() {
        assert_eq!(renewed(Flaky(Some(2))).await.unwrap(), [1, 2, 3, 4, 5]);
    }

    #[tokio::test(start_paused = true)]
    async fn renewals_fail_when_no_member_answers() {
        let began = tokio::time::Instant::now();
        assert_eq!(renewed(Flaky(Some(0))).await.unwrap_err().message(), "gone");
        assert_eq!(began.elapsed().as_secs(), 30);
    }

    #[tokio::test]
    async fn unanswered_renewals_are_bounded() {
        static READ: AtomicUsize = AtomicUsize::new(0);
        let requests = stream::repeat_with(|| {
            READ.fetch_add(1, SeqCst);
            Ok(LeaseKeepAliveRequest { id: 1 })
        });
        let mut responses = forward(Arc::new(Flaky(None)), Caller::default(), Box::pin(requests));
        assert!(tokio::task::unconstrained(responses.next()).now_or_never().is_none());
        assert_eq!(READ.load(SeqCst), UNANSWERED_MAX);
    }
}
