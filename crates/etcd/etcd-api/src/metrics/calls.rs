//! Metrics of whole calls and requests.

use std::time::{Duration, Instant};

use http::HeaderMap;
use quorate_rpc::grpc::metadata_value;
use tonic::Code;

use super::{Counter, Metrics, success};
use quorate_etcd_common::methods::Method;

/// The longest version of a client that becomes a label, in bytes.
const VERSION_BYTES_MAX: usize = 16;

impl Metrics {
    /// Counts a call by the version that its client names.
    pub(crate) fn count_client_request(&self, method: Method, metadata: &HeaderMap) {
        let kind = if method.is_response_stream() { "stream" } else { "unary" };
        let version = metadata_value(metadata, "client-api-version");
        let version = version.filter(|it| it.len() <= VERSION_BYTES_MAX);
        let version = version.and_then(|it| it.to_str().ok()).unwrap_or("unknown");
        self.client_requests.feed([kind, version], Counter::increment);
    }

    /// Counts the end of a response stream.
    pub(crate) fn count_stream(&self, method: Method, code: Code, took: Duration) {
        let failed = |api| self.stream_failures.feed(["send", api], Counter::increment);
        match (method, code) {
            (Method::Snapshot, Code::Ok) => self.client_snapshot_seconds.observe(took),
            (_, Code::Ok | Code::Cancelled) => {}
            (Method::Watch, _) => failed("watch"),
            (Method::LeaseKeepAlive, _) => failed("lease-keepalive"),
            _ => {}
        }
    }

    /// Begins to time a read or a proposal.
    pub(crate) fn time_request(&self, kind: &'static str) -> RequestTimer<'_> {
        RequestTimer { metrics: self, kind, success: "false", begun: Instant::now(), ended: None }
    }
}

/// The timer of a request. A request that is dropped without an outcome counts as failed.
#[derive(Debug)]
pub(crate) struct RequestTimer<'a> {
    metrics: &'a Metrics,
    kind: &'static str,
    success: &'static str,
    begun: Instant,
    ended: Option<Instant>,
}

impl RequestTimer<'_> {
    /// Records the request's outcome.
    pub(crate) fn end<T, E>(mut self, outcome: Result<T, E>) -> Result<T, E> {
        self.success = success(&outcome);
        outcome
    }

    /// The same, for a caller that has just read the clock.
    pub(crate) fn end_at<T, E>(mut self, now: Instant, outcome: Result<T, E>) -> Result<T, E> {
        self.ended = Some(now);
        self.end(outcome)
    }
}

impl Drop for RequestTimer<'_> {
    fn drop(&mut self) {
        let took = self.ended.unwrap_or_else(Instant::now).duration_since(self.begun);
        self.metrics.request_seconds.feed([self.kind, self.success], |it| it.observe(took));
    }
}
