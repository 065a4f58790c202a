//! Sends spans to a collector by OTLP over gRPC, from a thread of its own. No call waits for it.
//!
//! `environment` reads the `OTEL_*` variables, and `otlp` defines the messages. A batch whose
//! export fails for a transient reason is sent again after a growing pause; meanwhile new spans
//! wait in the tracer's bounded queue.

mod environment;
mod metrics;
mod otlp;
#[cfg(test)]
mod tests;

use std::{
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::Duration,
};

use anyhow::Context;
use parking_lot::Mutex;
use prost::Message;
use quorate_dial::{Connector, Target};
use quorate_duties::{BackgroundTask, Severity, codes::process::TRACES_DROPPED};
use quorate_etcd_api::{
    metrics::Metrics,
    trace::{EndedSpan, Tracer},
};
use quorate_etcd_client::{Call, decode};
use quorate_etcd_server::ServerConfig;
use tonic::{Code, Status, metadata::MetadataMap, transport::Channel};

pub(crate) use environment::{ExportOptions, OtelVariables};
pub(crate) use metrics::TraceMetrics;

/// The pause once the queue is empty, and before the first retry. It doubles with each retry.
const EXPORT_INTERVAL: Duration = Duration::from_millis(200);
/// The most spans in one export.
const EXPORT_SPANS_MAX: usize = 2048;
/// The attempts per batch. The pauses between six attempts add up to 6.2 s.
const EXPORT_ATTEMPTS_MAX: u32 = 6;
/// The time that a stopping server waits for its last spans to be exported.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(1);

/// The statuses after which OTLP lets a client send the same request again.
const RETRYABLE: [Code; 6] = [
    Code::Cancelled,
    Code::DeadlineExceeded,
    Code::Aborted,
    Code::OutOfRange,
    Code::Unavailable,
    Code::DataLoss,
];

/// The exporter thread.
#[derive(Debug)]
pub struct Traces {
    /// The receiver of the spans that it exports.
    pub tracer: Arc<Tracer>,
    /// Closed to end the thread.
    running: mpsc::Sender<()>,
    /// Closed when the thread ends.
    ended: mpsc::Receiver<()>,
}

impl Traces {
    /// Starts the exporter if tracing is on. The collector need not be reachable.
    pub(crate) fn begin(
        config: &ServerConfig,
        options: &ExportOptions,
        metrics: &Arc<Metrics>,
    ) -> anyhow::Result<Option<Self>> {
        let settings = &config.reporting.traces;
        if !settings.is_enabled {
            return Ok(None);
        }
        let spans = metrics.registry.group::<TraceMetrics>();
        let dropped = Arc::clone(&spans.spans_dropped);
        let tracer = Arc::new(Tracer::new(settings.sampling_rate, dropped));
        let instance =
            if settings.instance_id.is_empty() { &config.name } else { &settings.instance_id };
        let mut exporter = Exporter {
            tracer: Arc::clone(&tracer),
            metrics: spans,
            resource: otlp::Resource::new(&settings.service_name, instance, &options.attributes),
            options: options.clone(),
            collector: Target::plain(format!("http://{}", settings.address).parse()?),
            connection: None,
            retry: None,
            failure: Arc::default(),
        };
        let failure = Arc::clone(&exporter.failure);
        metrics.subsystems.register(BackgroundTask::new("traces", move |report| {
            let what = failure.lock().as_ref().map(|why| format!("Spans are dropped: {why}."));
            let finding = |what| TRACES_DROPPED.finding(Severity::Warning, what);
            report.check("the export of traces", what.map(finding));
        }));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (running, stop) = mpsc::channel();
        let (alive, ended) = mpsc::channel();
        let work = move || {
            let mut pause = EXPORT_INTERVAL;
            while stop.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                pause = runtime.block_on(exporter.drain(EXPORT_ATTEMPTS_MAX));
            }
            runtime.block_on(exporter.drain(1));
            drop(alive);
        };
        thread::Builder::new().name("traces".into()).spawn(work).context("start a thread")?;
        Ok(Some(Self { tracer, running, ended }))
    }

    /// Exports the remaining spans, waiting only briefly for the collector.
    pub(crate) fn flush(self) {
        drop(self.running);
        if self.ended.recv_timeout(FLUSH_TIME_MAX) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!("the last spans were not exported");
        }
    }
}

struct Exporter {
    tracer: Arc<Tracer>,
    metrics: Arc<TraceMetrics>,
    resource: otlp::Resource,
    collector: Target,
    options: ExportOptions,
    connection: Option<Channel>,
    /// A batch to retry, and its number of failures.
    retry: Option<(Vec<EndedSpan>, u32)>,
    /// The reason if the last batch was dropped.
    failure: Arc<Mutex<Option<String>>>,
}

impl Exporter {
    /// Exports until no full batch waits or an export fails, and returns the pause before the next
    /// call. A batch is dropped when it is refused for good, or has failed `attempts_max` times.
    async fn drain(&mut self, attempts_max: u32) -> Duration {
        // The connection's task runs only in here: it answers pings, and notices that the collector
        // has closed.
        tokio::task::yield_now().await;
        loop {
            let fresh = || (self.tracer.take(EXPORT_SPANS_MAX), 0);
            let (spans, failures) = self.retry.take().unwrap_or_else(fresh);
            if spans.is_empty() {
                return EXPORT_INTERVAL;
            }
            let export = tokio::time::timeout(self.options.timeout, self.export(&spans)).await;
            let rejected = export.context("no answer").flatten();
            if rejected.as_ref().is_err_and(is_transient) && failures + 1 < attempts_max {
                self.retry = Some((spans, failures + 1));
                return EXPORT_INTERVAL * (1 << failures);
            }
            self.report(spans.len() as u64, rejected);
            // Spans have queued up behind a batch that was retried.
            if self.failure.lock().is_some() || (spans.len() < EXPORT_SPANS_MAX && failures == 0) {
                return EXPORT_INTERVAL;
            }
        }
    }

    /// Returns the number of rejected spans. The connection is kept only after a success.
    async fn export(&mut self, spans: &[EndedSpan]) -> anyhow::Result<u64> {
        let connection = if let Some(connection) = self.connection.take() {
            connection
        } else {
            let connector = Connector::new(&self.collector);
            connector.connect(&self.collector.endpoint()).await?
        };
        let request = otlp::ExportRequest::new(self.resource.clone(), spans).encode_to_vec();
        let mut call = Call::new(otlp::EXPORT_PATH);
        call.metadata = MetadataMap::from_headers(self.options.headers.clone());
        let response = call.unary(Box::new(connection.clone()), request.into()).await?;
        let response: otlp::ExportResponse = decode(response)?;
        self.connection = Some(connection);
        Ok(response.rejected())
    }

    /// Counts a batch that is delivered or given up, and logs when drops begin and end.
    fn report(&self, spans: u64, rejected: anyhow::Result<u64>) {
        let dropped = rejected.as_ref().map_or(spans, |rejected| spans.min(*rejected));
        self.metrics.spans_exported.add(spans - dropped);
        self.metrics.spans_dropped.add(dropped);
        let collector = self.collector.origin();
        let failure = rejected.as_ref().err().map(|error| error.root_cause().to_string());
        let was_failing = std::mem::replace(&mut *self.failure.lock(), failure).is_some();
        match (was_failing, rejected) {
            (false, Err(error)) => tracing::warn!(
                %collector,
                error = %error.root_cause(),
                "spans are dropped: is an OTLP/gRPC collector at --distributed-tracing-address?"
            ),
            (true, Ok(_)) => tracing::info!(%collector, "spans are exported again"),
            _ => {}
        }
    }
}

/// Whether the same export may succeed later. A status with a cause comes from the connection, not
/// from the collector.
fn is_transient(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Status>().is_none_or(|status| {
        RETRYABLE.contains(&status.code()) || std::error::Error::source(status).is_some()
    })
}
