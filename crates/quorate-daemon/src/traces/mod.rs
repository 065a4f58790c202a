//! Sends spans to a collector by OTLP over gRPC, from a thread of its own. No call ever waits for it.

mod otlp;

use std::{
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::Duration,
};

use anyhow::Context;
use quorate_etcd::{
    metrics::Metrics,
    trace::{EndedSpan, Tracer},
};
use quorate_server::ServerConfig;
use tonic::{
    Request,
    client::Grpc,
    codegen::http::uri::PathAndQuery,
    transport::{Channel, Endpoint},
};
use tonic_prost::ProstCodec;

/// The pause once the queue is empty, or an export has failed.
const EXPORT_INTERVAL: Duration = Duration::from_millis(200);
/// The most spans in one export.
const EXPORT_SPANS_MAX: usize = 2048;
/// How long one export may take, with its connection.
const EXPORT_TIME_MAX: Duration = Duration::from_secs(5);
/// How long a server that stops waits for its last spans to leave.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(1);

/// The thread that exports.
pub(crate) struct Traces {
    pub(crate) tracer: Arc<Tracer>,
    /// Closed to end the thread.
    running: mpsc::Sender<()>,
    /// Closed by the thread's end.
    ended: mpsc::Receiver<()>,
}

impl Traces {
    /// Starts it, if tracing is on. The collector need not be there.
    pub(crate) fn begin(
        config: &ServerConfig,
        metrics: &Arc<Metrics>,
    ) -> anyhow::Result<Option<Self>> {
        let settings = &config.reporting.traces;
        if !settings.is_enabled {
            return Ok(None);
        }
        let dropped = Arc::clone(&metrics.spans_dropped);
        let tracer = Arc::new(Tracer::new(settings.sampling_rate, dropped));
        let instance =
            if settings.instance_id.is_empty() { &config.name } else { &settings.instance_id };
        let mut exporter = Exporter {
            tracer: Arc::clone(&tracer),
            metrics: Arc::clone(metrics),
            resource: otlp::Resource::new(&settings.service_name, instance),
            collector: Endpoint::from_shared(format!("http://{}", settings.address))?,
            connection: None,
            is_failing: false,
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let ((running, stop), (alive, ended)) = (mpsc::channel(), mpsc::channel());
        let work = move || {
            while stop.recv_timeout(EXPORT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                runtime.block_on(exporter.drain());
            }
            runtime.block_on(exporter.drain());
            drop(alive);
        };
        thread::Builder::new().name("traces".into()).spawn(work).context("start a thread")?;
        Ok(Some(Self { tracer, running, ended }))
    }

    /// Sends what still waits, if the collector takes it soon.
    pub(crate) fn flush(self) {
        drop(self.running);
        if self.ended.recv_timeout(FLUSH_TIME_MAX) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!("the last spans were not exported");
        }
    }
}

struct Exporter {
    tracer: Arc<Tracer>,
    metrics: Arc<Metrics>,
    resource: otlp::Resource,
    collector: Endpoint,
    connection: Option<Grpc<Channel>>,
    is_failing: bool,
}

impl Exporter {
    /// Exports until no full batch waits. Spans of an export that fails are dropped.
    async fn drain(&mut self) {
        // The connection's task runs only in here: it answers pings, and notices that the collector has closed.
        tokio::task::yield_now().await;
        loop {
            let spans = self.tracer.take(EXPORT_SPANS_MAX);
            if spans.is_empty() {
                return;
            }
            let export = tokio::time::timeout(EXPORT_TIME_MAX, self.export(&spans)).await;
            self.report(spans.len() as u64, export.context("no answer").flatten());
            if self.is_failing || spans.len() < EXPORT_SPANS_MAX {
                return;
            }
        }
    }

    /// How many of the spans the collector rejected. A connection is kept only after a success.
    async fn export(&mut self, spans: &[EndedSpan]) -> anyhow::Result<u64> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => Grpc::new(self.collector.connect().await?),
        };
        connection.ready().await?;
        let request = Request::new(otlp::ExportRequest::new(self.resource.clone(), spans));
        let codec = ProstCodec::<_, otlp::ExportResponse>::default();
        let path = PathAndQuery::from_static(otlp::EXPORT_PATH);
        let response = connection.unary(request, path, codec).await?;
        self.connection = Some(connection);
        Ok(response.get_ref().rejected())
    }

    /// Counts every export, and logs when they begin and cease to fail.
    fn report(&mut self, spans: u64, rejected: anyhow::Result<u64>) {
        let dropped = rejected.as_ref().map_or(spans, |rejected| spans.min(*rejected));
        self.metrics.spans_exported.add(spans - dropped);
        self.metrics.spans_dropped.add(dropped);
        let collector = self.collector.uri();
        match (std::mem::replace(&mut self.is_failing, rejected.is_err()), rejected) {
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

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use quorate_etcd::trace::SpanOutcome;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_silent_collector_costs_one_export_of_spans() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let metrics = Arc::<Metrics>::default();
        let mut exporter = Exporter {
            tracer: Arc::new(Tracer::new(0, Arc::clone(&metrics.spans_dropped))),
            metrics,
            resource: otlp::Resource::new("etcd", "n1"),
            collector: format!("http://{}", silent.local_addr().unwrap()).parse().unwrap(),
            connection: None,
            is_failing: false,
        };
        let span = EndedSpan {
            trace_id: 1,
            id: 1,
            parent_id: None,
            name: "step",
            time: UNIX_EPOCH..UNIX_EPOCH,
            outcome: SpanOutcome::Step,
        };
        (0..=EXPORT_SPANS_MAX).for_each(|_| exporter.tracer.keep(span.clone()));
        let begun = tokio::time::Instant::now();
        exporter.drain().await;
        assert_eq!(begun.elapsed().as_secs(), EXPORT_TIME_MAX.as_secs());
        assert_eq!(exporter.metrics.spans_dropped.get(), EXPORT_SPANS_MAX as u64);
        assert_eq!(exporter.tracer.take(usize::MAX).len(), 1);
    }
}
