//! A member's metrics, under the names that etcd's dashboards and alerts use.
//!
//! The server and the handlers feed [`Metrics`]. A scrape adds what the backend reports: the member's
//! status, the store's sizes and the watches. Other subsystems declare their own [`families!`] and
//! put them in [`Metrics::registry`]. A family of etcd exists here only if something feeds it, since
//! a false zero misleads more than a gap.
//!
//! The page is in Prometheus' text format. `OpenMetrics` drops `_total` from a counter's family
//! name, and etcd's test suite looks families up with it.
//!
//! `docs/book/metrics.md` lists all families, and those of etcd that are left out.
//!
//! Sources: etcd `server/etcdserver/metrics.go`, `server/storage/{wal,backend,mvcc}/metrics.go`,
//! `server/etcdserver/api/rafthttp/metrics.go`; Prometheus' exposition formats.

mod applied;
mod calls;
mod families;
mod findings;
pub(crate) mod process;
pub(crate) mod tenants;
pub(crate) mod tls;

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use quorate_etcd_common::methods::Method;
use quorate_rpc::metrics::{MethodMetrics, MetricsPage};
pub use quorate_rpc::{
    families,
    metrics::{Counter, Gauge, Histogram, Labelled, success},
};

pub use self::{
    families::Metrics,
    process::{process_anonymous_bytes, process_cpu_seconds, process_resident_bytes},
};
use crate::trace::TraceSettings;

/// The detail of a member's metrics, log and traces.
#[derive(Clone, Debug)]
pub struct Reporting {
    /// Calls are timed by their method (etcd: `--metrics=extensive`).
    pub is_extensive: bool,
    /// A unary call that takes longer is logged (etcd: `--warning-unary-request-duration`).
    pub slow_request: Duration,
    /// A batch of commands that takes longer to apply is logged and counted (etcd:
    /// `--warning-apply-duration`).
    pub slow_apply: Duration,
    /// etcd's feature gates and their effective values.
    pub features: Vec<Feature>,
    /// This member's signature suite; `None`: it signs nothing.
    pub evidence: Option<&'static str>,
    /// Which calls are traced, and where the spans go.
    pub traces: TraceSettings,
}

/// One of etcd's feature gates.
#[derive(Clone, Copy, Debug)]
pub struct Feature {
    /// As in `--feature-gates`.
    pub name: &'static str,
    /// `ALPHA` or `BETA`, in etcd.
    pub stage: &'static str,
    /// Whether the feature is in effect on this member.
    pub is_enabled: bool,
}

impl Default for Reporting {
    fn default() -> Self {
        Self {
            is_extensive: false,
            slow_request: Duration::from_millis(300),
            slow_apply: Duration::from_millis(100),
            features: Vec::new(),
            evidence: None,
            traces: TraceSettings::default(),
        }
    }
}

/// The metrics of the traffic with one peer.
#[derive(Debug)]
pub struct PeerMetrics {
    /// Bytes sent to this peer, over both lanes.
    pub sent_bytes: Counter,
    /// Bytes that compression saved in messages to it.
    pub saved_bytes: Counter,
    /// Bytes received from this peer, over both lanes.
    pub received_bytes: Counter,
    /// Messages to it that were dropped.
    pub sent_failures: Counter,
    /// Frames from it that could not be read.
    pub received_failures: Counter,
    /// Whether it is connected: 1 or 0.
    pub active: Gauge,
    /// The key exchange group of the last connection to it.
    pub key_exchange: Mutex<Option<&'static str>>,
    /// The algorithm of its certificate on that connection.
    pub certificate: Mutex<Option<&'static str>>,
    /// The suite that this member signs its statements to it with.
    pub evidence: Mutex<Option<&'static str>>,
    /// Seconds from a message to its answer.
    pub round_trip_seconds: Histogram,
    /// The latest round trip, in nanoseconds; 0 before the first.
    pub round_trip_ns: Gauge,
    /// The mean deviation of the round trips, in nanoseconds.
    pub jitter_ns: Gauge,
    /// The share of replies that are late enough to suggest packet loss, in ppm.
    pub late_ppm: Gauge,
    /// The failure detector's phi for the peer, in thousandths.
    pub phi_milli: Gauge,
}

impl Metrics {
    /// Writes the families that a process without a member has too: TLS, calls and resources.
    pub fn write_process(&self, page: &mut MetricsPage) {
        tls::write(page, self);
        self.registry.write(page);
        self.write_findings(page);
        self.transport.grpc.write(page);
        process::write(page);
    }

    /// How many gRPC calls, of any service or of the gateway, have ended in an error.
    pub fn calls_failed(&self) -> u64 {
        self.transport.grpc.failed()
    }

    /// The counts of one of etcd's methods.
    pub(crate) fn method(&self, method: Method) -> Option<&Arc<MethodMetrics>> {
        let methods = self.methods.get_or_init(|| self.transport.grpc.register(&Method::specs()));
        methods.get(method as usize)
    }

    /// Counts a client that reached a limit.
    pub(crate) fn hit(&self, limit: &str) {
        self.transport.limit_hits.feed([limit], Counter::increment);
    }

    /// The counters of `peer`, created by the first call.
    pub fn peer(&self, peer: u64) -> Arc<PeerMetrics> {
        Arc::clone(self.peers.lock().entry(peer).or_default())
    }

    /// Drops the metrics of former peers.
    pub fn keep_peers(&self, is_peer: impl Fn(u64) -> bool) {
        self.peers.lock().retain(|id, _| is_peer(*id));
    }

    /// The metrics of all peers, by id.
    pub fn peers(&self) -> Vec<(u64, Arc<PeerMetrics>)> {
        self.peers.lock().iter().map(|(id, peer)| (*id, Arc::clone(peer))).collect()
    }
}

impl Default for PeerMetrics {
    fn default() -> Self {
        Self {
            sent_bytes: Counter::default(),
            saved_bytes: Counter::default(),
            received_bytes: Counter::default(),
            sent_failures: Counter::default(),
            received_failures: Counter::default(),
            active: Gauge::default(),
            key_exchange: Mutex::default(),
            certificate: Mutex::default(),
            evidence: Mutex::default(),
            round_trip_seconds: Histogram::doubling(0.0001, 16),
            round_trip_ns: Gauge::default(),
            jitter_ns: Gauge::default(),
            late_ppm: Gauge::default(),
            phi_milli: Gauge::default(),
        }
    }
}

/// The beginning of a key, as the log lines about requests show it.
pub fn logged_key(key: &[u8]) -> String {
    quorate_rpc::activity::LoggedKey(key).to_string()
}
