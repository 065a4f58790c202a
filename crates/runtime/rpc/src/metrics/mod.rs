//! Counters, gauges and histograms, Prometheus' text format, and the server's own metrics.

mod grpc;
mod labelled;
mod text;
mod value;

use std::sync::Arc;

pub use self::{
    grpc::{GrpcMetrics, MethodMetrics},
    labelled::{Labelled, success},
    text::{Metric, MetricsPage},
    value::{Counter, Gauge, Histogram},
};
use crate::sampling::RequestSampler;

/// The server's own metrics. The owner of `/metrics` keeps a clone of each part and names it.
#[derive(Clone, Debug)]
pub struct TransportMetrics {
    /// Bytes received from clients.
    pub received_bytes: Arc<Counter>,
    /// Bytes sent to clients.
    pub sent_bytes: Arc<Counter>,
    /// Open connections.
    pub connections: Arc<Gauge>,
    /// Connections that were closed because their address had too many.
    pub connections_refused: Arc<Counter>,
    /// Connections that were closed or slowed down, by the name of the limit.
    pub limit_hits: Arc<Labelled<Counter, 1>>,
    /// TLS handshakes, by the group of their key exchange.
    pub handshakes: Arc<Labelled<Counter, 1>>,
    /// TLS handshakes, by the algorithm of the client's certificate.
    pub certificates: Arc<Labelled<Counter, 1>>,
    /// Calls of all services.
    pub grpc: Arc<GrpcMetrics>,
    /// Samples of the requests that services time.
    pub sampler: Arc<RequestSampler>,
}

impl TransportMetrics {
    /// Counts that a client has reached a limit.
    pub(crate) fn hit(&self, limit: &str) {
        self.limit_hits.feed([limit], Counter::increment);
    }
}

impl Default for TransportMetrics {
    fn default() -> Self {
        Self {
            received_bytes: Arc::default(),
            sent_bytes: Arc::default(),
            connections: Arc::default(),
            connections_refused: Arc::default(),
            limit_hits: Arc::new(Labelled::new(["limit"], Counter::default)),
            certificates: Arc::new(Labelled::new(["algorithm"], Counter::default)),
            handshakes: Arc::new(Labelled::new(["group"], Counter::default)),
            grpc: Arc::default(),
            sampler: Arc::default(),
        }
    }
}
