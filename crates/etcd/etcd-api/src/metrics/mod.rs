//! What a member counts, under the names that etcd's dashboards and alerts ask for.
//!
//! The server feeds a [`Metrics`]; the front door feeds its own part and adds, when it is asked, what it can see by
//! itself: the state of the member, the store's sizes, the watches. A metric stands here only if something feeds it: a
//! dashboard with a gap says more than one with a zero that is not true.
//!
//! The text is Prometheus' plain format, not `OpenMetrics`: there a counter's family loses its `_total`, and etcd's own
//! suite looks families up by the name with it.
//!
//! `docs/book/metrics.md` lists all families, and those of etcd that are left out.
//!
//! Sources: etcd `server/etcdserver/metrics.go`, `server/storage/{wal,backend,mvcc}/metrics.go`,
//! `server/etcdserver/api/rafthttp/metrics.go`; Prometheus' exposition formats.

mod applied;
mod calls;
mod families;
mod process;
mod report;
mod sections;
mod tls;

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
pub use quorate_rpc::metrics::{Counter, Gauge, Histogram, Labelled, success};
use quorate_rpc::metrics::{MethodMetrics, MetricsPage, TransportMetrics};

pub(crate) use self::report::render;
pub use self::{
    families::Metrics,
    process::{process_cpu_seconds, process_resident_bytes},
};
use crate::{grpc::method::Method, trace::TraceSettings};

/// How much a member tells of itself, in metrics and in its log.
#[derive(Clone, Debug)]
pub struct Reporting {
    /// Calls are timed by their method (etcd: `--metrics=extensive`).
    pub is_extensive: bool,
    /// A unary call that takes longer is logged (etcd: `--warning-unary-request-duration`).
    pub slow_request: Duration,
    /// A batch of commands that takes longer to apply is logged and counted (etcd: `--warning-apply-duration`).
    pub slow_apply: Duration,
    /// etcd's feature gates, as they are in force.
    pub features: Vec<Feature>,
    /// What this member signs with; `None`: it signs nothing.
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
    /// Whether this member does what it stands for.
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

/// What is counted of the traffic with one peer.
#[derive(Debug)]
pub struct PeerMetrics {
    /// Bytes sent to this peer, over both lanes.
    pub sent_bytes: Counter,
    /// Bytes that compression has saved on the way to it.
    pub saved_bytes: Counter,
    /// Bytes received from this peer, over both lanes.
    pub received_bytes: Counter,
    /// Messages to it that were dropped.
    pub sent_failures: Counter,
    /// Frames from it that could not be read.
    pub received_failures: Counter,
    /// Whether a connection to it stands: 1 or 0.
    pub active: Gauge,
    /// The group that the keys of the last connection to it were exchanged with.
    pub key_exchange: Mutex<Option<&'static str>>,
    /// The algorithm of its certificate on that connection.
    pub certificate: Mutex<Option<&'static str>>,
    /// The suite that this member signs its statements to it with.
    pub evidence: Mutex<Option<&'static str>>,
    /// Seconds from a message to its answer.
    pub round_trip_seconds: Histogram,
    /// The latest of them, in nanoseconds; 0 before the first.
    pub round_trip_ns: Gauge,
    /// By how much they differ from their mean, on average, in nanoseconds.
    pub jitter_ns: Gauge,
    /// How many of a million answers come as late as if something had been lost.
    pub late_ppm: Gauge,
    /// How suspicious the peer's silence is, in thousandths of phi.
    pub phi_milli: Gauge,
}

impl Metrics {
    /// The parts that `quorate-rpc` feeds.
    pub fn transport(&self) -> TransportMetrics {
        TransportMetrics {
            received_bytes: Arc::clone(&self.client_received_bytes),
            sent_bytes: Arc::clone(&self.client_sent_bytes),
            connections: Arc::clone(&self.connections),
            connections_refused: Arc::clone(&self.connections_refused),
            limit_hits: Arc::clone(&self.limit_hits),
            handshakes: Arc::clone(&self.handshakes),
            certificates: Arc::clone(&self.client_certificates),
            grpc: Arc::clone(&self.grpc),
            sampler: Arc::clone(&self.sampler),
        }
    }

    /// Writes the families that a process without a member has too: TLS, calls and resources.
    pub fn write_process(&self, page: &mut MetricsPage) {
        tls::write(page, self);
        self.sections.write(page);
        self.write_findings(page);
        self.grpc.write(page);
        process::write(page);
    }

    /// How many gRPC calls, of any service or of the gateway, have ended in an error.
    pub fn calls_failed(&self) -> u64 {
        self.grpc.failed()
    }

    /// The counts of one of etcd's methods.
    pub(crate) fn method(&self, method: Method) -> Option<&Arc<MethodMetrics>> {
        self.methods.get(method as usize)
    }

    /// Counts that a client has met a limit.
    pub(crate) fn hit(&self, limit: &str) {
        self.limit_hits.feed([limit], Counter::increment);
    }

    /// The counters of `peer`, made at the first call.
    pub fn peer(&self, peer: u64) -> Arc<PeerMetrics> {
        Arc::clone(self.peers.lock().entry(peer).or_default())
    }

    /// Forgets whoever is no peer any more.
    pub fn keep_peers(&self, is_peer: impl Fn(u64) -> bool) {
        self.peers.lock().retain(|id, _| is_peer(*id));
    }

    /// All of them.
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
