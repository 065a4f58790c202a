//! Counters, gauges and histograms, Prometheus' text format, and the server's own metrics.

mod grpc;
mod labelled;
mod registry;
mod text;
mod value;

use std::sync::Arc;

pub use self::{
    grpc::{GrpcMetrics, MethodMetrics},
    labelled::{Labelled, escape_label, success},
    registry::{Families, Registry},
    text::{Metric, MetricsPage},
    value::{Counter, Gauge, Histogram},
};
use crate::{activity::ClientList, families, sampling::RequestSampler};

families! {
    /// The server's own metrics. Clones share the counters.
    #[derive(Clone)]
    pub struct TransportMetrics {
        /// Bytes received on the client and metrics ports, with all framing except that of TLS.
        "quorate_client_received_bytes_total" received_bytes: Arc<Counter>;
        /// Bytes sent on the client and metrics ports, with all framing except that of TLS.
        "quorate_client_sent_bytes_total" sent_bytes: Arc<Counter>;
        /// Open connections of clients.
        "quorate_client_connections" connections: Arc<Gauge>;
        /// Connections that were closed because their address had too many.
        "quorate_client_connections_refused_total" connections_refused: Arc<Counter>;
        /// Connections that were closed or throttled, and calls that were refused, at a limit without a wait queue.
        "quorate_limit_hits_total" limit_hits: Arc<Labelled<Counter, 1>> =
            Arc::new(Labelled::new(["limit"], Counter::default));
        /// TLS handshakes of clients, by the group of their key exchange.
        "quorate_client_tls_handshakes_total" handshakes: Arc<Labelled<Counter, 1>> =
            Arc::new(Labelled::new(["group"], Counter::default));
        /// TLS handshakes of clients, by the algorithm of their certificate.
        "quorate_client_tls_certificates_total" certificates: Arc<Labelled<Counter, 1>> =
            Arc::new(Labelled::new(["algorithm"], Counter::default));
        ..
        /// Calls of all services.
        pub grpc: Arc<GrpcMetrics>;
        /// Samples of the requests that services time.
        pub sampler: Arc<RequestSampler>;
        /// The connections, with their activity.
        pub clients: Arc<ClientList>;
    }
}

impl TransportMetrics {
    /// Counts that a client has reached a limit.
    pub(crate) fn hit(&self, limit: &str) {
        self.limit_hits.feed([limit], Counter::increment);
    }
}
