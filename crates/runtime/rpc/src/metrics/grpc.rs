//! Counts of gRPC calls by method and outcome: `grpc_server_*`.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use parking_lot::Mutex;
use tonic::Code;

use super::{Counter, Histogram, text::MetricsPage};
use crate::grpc::{MethodSpec, PREFIX_BYTES};

/// gRPC's codes, by number, as the Go metrics name them.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// The codes that etcd's alert on failed calls reads. Their series exist at 0, since Prometheus'
/// `rate` does not see the step from an absent series to its first value.
const ALERTED_CODES: [&str; 8] = [
    "OK",
    "Unknown",
    "DeadlineExceeded",
    "ResourceExhausted",
    "FailedPrecondition",
    "Internal",
    "Unavailable",
    "DataLoss",
];

/// Prometheus' default buckets, in seconds.
const HANDLING_BOUNDS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// The counts of all methods of all services.
#[derive(Debug, Default)]
pub struct GrpcMetrics(Mutex<Vec<MethodMetrics>>);

/// A handle to one method's counts. Each serving thread registers its own, so that a call clones no
/// `Arc` that other threads clone too.
#[derive(Clone, Debug)]
pub struct MethodMetrics {
    pub(crate) spec: MethodSpec,
    /// Its position among the methods of its service.
    pub(crate) index: usize,
    pub(crate) counts: Arc<MethodCounts>,
}

/// A unary call updates two counters, started and handled; its messages are derived from them.
#[derive(Debug, Default)]
pub(crate) struct MethodCounts {
    pub(crate) started: Counter,
    /// Calls ended, by code.
    handled: [Counter; CODES.len()],
    /// Unary calls whose message could not be read.
    pub(crate) unread: Counter,
    /// Messages received on a stream.
    pub(crate) received: Counter,
    /// Messages sent on a stream.
    pub(crate) sent: Counter,
    /// Bytes of the messages that were received, without their prefixes.
    pub(crate) received_bytes: Counter,
    /// The same of those that were sent.
    pub(crate) sent_bytes: Counter,
    /// Durations of calls, from the first one that is timed.
    handling: OnceLock<Histogram>,
}

impl MethodMetrics {
    /// The number of calls that have begun.
    pub fn started(&self) -> u64 {
        self.counts.started.get()
    }

    pub(crate) fn count_handled(&self, code: Code) {
        let code = usize::try_from(code as i32).unwrap_or_default();
        if let Some(count) = self.counts.handled.get(code) {
            count.increment();
        }
    }

    /// Counts `bytes` of responses, which include the prefixes of this many messages.
    pub(crate) fn count_sent_bytes(&self, bytes: usize, messages: u64) {
        self.counts.sent_bytes.add((bytes as u64).saturating_sub(messages * PREFIX_BYTES as u64));
    }

    pub(crate) fn observe(&self, took: Duration) {
        self.counts.handling.get_or_init(|| Histogram::with_bounds(HANDLING_BOUNDS)).observe(took);
    }

    fn received(&self) -> u64 {
        if self.spec.is_request_stream() {
            self.counts.received.get()
        } else {
            self.counts.started.get().saturating_sub(self.counts.unread.get())
        }
    }

    fn sent(&self) -> u64 {
        if self.spec.is_response_stream() {
            self.counts.sent.get()
        } else {
            self.counts.handled.first().map_or(0, Counter::get)
        }
    }
}

/// Picks one of a method's counts.
type Read = fn(&MethodMetrics) -> u64;

impl GrpcMetrics {
    /// New handles for a service's methods, in their order. Handles of one path share their counts.
    pub fn register(&self, methods: &[MethodSpec]) -> Vec<Arc<MethodMetrics>> {
        let mut all = self.0.lock();
        let find_or_add = |(index, spec): (usize, &MethodSpec)| {
            let known = all.iter().find(|it| it.spec.path == spec.path);
            let is_new = known.is_none();
            let counts = known.map(|it| Arc::clone(&it.counts));
            let method = MethodMetrics { spec: *spec, index, counts: counts.unwrap_or_default() };
            if is_new {
                all.push(method.clone());
            }
            Arc::new(method)
        };
        methods.iter().enumerate().map(find_or_add).collect()
    }

    /// The number of calls that have ended in an error, other than by their client's cancellation.
    pub fn failed(&self) -> u64 {
        let methods = self.0.lock();
        methods.iter().flat_map(|it| it.counts.handled.iter().skip(2)).map(Counter::get).sum()
    }

    /// Writes the durations of calls.
    pub fn write_times(&self, page: &mut MetricsPage) {
        let name = "grpc_server_handling_seconds";
        page.family(
            name,
            "Time from a call to its end; only with --metrics=extensive.",
            "histogram",
        );
        for method in self.0.lock().iter() {
            if let Some(handling) = method.counts.handling.get() {
                page.histogram(name, &method.spec.labels(), handling);
            }
        }
    }

    /// Writes all counts. Methods that were never called have zeros; a code that no alert
    /// reads appears once it occurred.
    pub fn write(&self, page: &mut MetricsPage) {
        let methods = self.0.lock().clone();
        page.counter(
            "etcd_network_client_grpc_received_bytes_total",
            "Bytes of the gRPC messages that were received from clients.",
            methods.iter().map(|it| it.counts.received_bytes.get()).sum::<u64>(),
        );
        page.counter(
            "etcd_network_client_grpc_sent_bytes_total",
            "Bytes of the gRPC messages that were sent to clients.",
            methods.iter().map(|it| it.counts.sent_bytes.get()).sum::<u64>(),
        );
        let plain: [(&str, &str, Read); 3] = [
            ("started", "RPCs started on the server.", MethodMetrics::started),
            (
                "msg_received",
                "RPC stream messages received on the server.",
                MethodMetrics::received,
            ),
            ("msg_sent", "gRPC stream messages sent by the server.", MethodMetrics::sent),
        ];
        for (what, help, read) in plain {
            let name = format!("grpc_server_{what}_total");
            page.family(&name, &format!("Total number of {help}"), "counter");
            for method in &methods {
                page.sample(&name, &method.spec.labels(), read(method));
            }
        }
        let name = "grpc_server_handled_total";
        let help =
            "Total number of RPCs completed on the server, regardless of success or failure.";
        page.family(name, help, "counter");
        for method in &methods {
            let labels = method.spec.labels();
            for (count, code) in method.counts.handled.iter().map(Counter::get).zip(CODES) {
                if count > 0 || ALERTED_CODES.contains(&code) {
                    page.sample(name, &format!("grpc_code=\"{code}\",{labels}"), count);
                }
            }
        }
    }
}
