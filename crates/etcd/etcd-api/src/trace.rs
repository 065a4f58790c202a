//! etcd's settings for traces. Sampling and spans are in [`quorate_rpc::trace`].

pub use quorate_rpc::trace::{EndedSpan, SAMPLING_RATE_MAX, SpanOutcome, SpanParent, Tracer};

/// etcd's `--distributed-tracing-*` flags.
#[derive(Clone, Debug)]
pub struct TraceSettings {
    /// Whether anything is traced.
    pub is_enabled: bool,
    /// The collector, as `host:port`.
    pub address: String,
    /// OpenTelemetry's `service.name`.
    pub service_name: String,
    /// OpenTelemetry's `service.instance.id`; empty: the member's name.
    pub instance_id: String,
    /// Calls without a `traceparent` that are traced, per million.
    pub sampling_rate: u32,
}

impl Default for TraceSettings {
    fn default() -> Self {
        Self {
            is_enabled: false,
            address: "localhost:4317".into(),
            service_name: "etcd".into(),
            instance_id: String::new(),
            sampling_rate: 0,
        }
    }
}
