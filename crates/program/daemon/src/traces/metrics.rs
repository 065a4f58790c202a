//! The metrics of the export of traces.

use std::sync::Arc;

use quorate_etcd_api::metrics::{Counter, families};

families! {
    /// The families stay at zero while tracing is off.
    pub(crate) struct TraceMetrics {
        /// Spans that the collector accepted.
        "quorate_trace_spans_exported_total" spans_exported: Counter;
        /// Spans dropped because the queue was full or the collector did not accept them.
        "quorate_trace_spans_dropped_total" spans_dropped: Arc<Counter>;
    }
}
