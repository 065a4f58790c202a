//! The exporter against a scripted collector, and the settings that `OTEL_*` variables give.

use std::{convert::Infallible, net::SocketAddr, time::UNIX_EPOCH};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{HeaderMap, Response, body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use quorate_etcd_api::trace::{SpanOutcome, TraceSettings};
use tokio::net::TcpListener;
use tonic::body::Body;

use super::{
    environment::{EXPORT_TIME_DEFAULT, EXPORT_TIME_MAX},
    *,
};
use crate::flags::{self, Action, Settings};

/// The headers and body of each request that a collector has received.
type Received = Arc<Mutex<Vec<(HeaderMap, Bytes)>>>;

/// Starts a collector that refuses its first requests with `refusals`, and accepts all others.
async fn collector(refusals: &'static [Code]) -> (SocketAddr, Received) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let received = Received::default();
    let log = Arc::clone(&received);
    let service = service_fn(move |request| answer(request, refusals, Arc::clone(&log)));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let server = http2::Builder::new(TokioExecutor::new());
            tokio::spawn(server.serve_connection(TokioIo::new(stream), service.clone()));
        }
    });
    (address, received)
}

async fn answer(
    request: hyper::Request<Incoming>,
    refusals: &[Code],
    received: Received,
) -> Result<Response<Body>, Infallible> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    let mut received = received.lock();
    received.push((head.headers, body));
    if let Some(code) = refusals.get(received.len() - 1) {
        return Ok(Status::new(*code, "scripted").into_http());
    }
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", 0.into());
    let empty_message = Full::new(Bytes::from_static(&[0; 5]));
    Ok(Response::new(Body::new(empty_message.with_trailers(async { Some(Ok(trailers)) }))))
}

fn exporter(collector: SocketAddr, options: ExportOptions) -> Exporter {
    let metrics = Arc::<TraceMetrics>::default();
    Exporter {
        tracer: Arc::new(Tracer::new(0, Arc::clone(&metrics.spans_dropped))),
        metrics,
        resource: otlp::Resource::new("etcd", "n1", &options.attributes),
        collector: Target::plain(format!("http://{collector}").parse().unwrap()),
        options,
        connection: None,
        retry: None,
        failure: Arc::default(),
    }
}

/// Options with a timeout that a loaded machine does not reach.
fn long_timeout() -> ExportOptions {
    ExportOptions { timeout: EXPORT_TIME_MAX, ..ExportOptions::default() }
}

fn queue(exporter: &Exporter, count: usize) {
    let span = EndedSpan {
        trace_id: 1,
        id: 1,
        parent_id: None,
        name: "step",
        time: UNIX_EPOCH..UNIX_EPOCH,
        outcome: SpanOutcome::Step,
    };
    (0..count).for_each(|_| exporter.tracer.keep(span.clone()));
}

/// Spans exported, and spans dropped.
fn counts(exporter: &Exporter) -> (u64, u64) {
    (exporter.metrics.spans_exported.get(), exporter.metrics.spans_dropped.get())
}

fn settings(line: &str, variables: &[(&str, &str)]) -> Settings {
    let arguments = line.split_whitespace().map(Into::into).collect();
    let variables = variables.iter().map(|(name, value)| (name.into(), value.into())).collect();
    match flags::read("etcd", arguments, variables) {
        Ok(Action::Serve(settings)) => *settings,
        other => panic!("{line}: {other:?}"),
    }
}

fn flag_values(settings: &Settings) -> [&str; 3] {
    let TraceSettings { address, service_name, instance_id, .. } =
        &settings.server.reporting.traces;
    [address, service_name, instance_id]
}

const ENABLED: &str = "--enable-distributed-tracing";

#[tokio::test(start_paused = true)]
async fn a_silent_collector_costs_one_export_of_spans() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut exporter = exporter(silent.local_addr().unwrap(), ExportOptions::default());
    queue(&exporter, EXPORT_SPANS_MAX + 1);
    let begun = tokio::time::Instant::now();
    for _ in 0..2 {
        assert_eq!(counts(&exporter), (0, 0));
        exporter.drain(2).await;
    }
    assert_eq!(begun.elapsed().as_secs(), 2 * EXPORT_TIME_DEFAULT.as_secs());
    assert_eq!(counts(&exporter), (0, EXPORT_SPANS_MAX as u64));
    assert_eq!(exporter.tracer.take(usize::MAX).len(), 1);
}

#[tokio::test]
async fn a_batch_survives_a_transient_failure() {
    let (address, received) = collector(&[Code::Unavailable]).await;
    let mut exporter = exporter(address, long_timeout());
    queue(&exporter, 3);
    exporter.drain(EXPORT_ATTEMPTS_MAX).await;
    assert_eq!(counts(&exporter), (0, 0));
    queue(&exporter, 1);
    exporter.drain(EXPORT_ATTEMPTS_MAX).await;
    assert_eq!(counts(&exporter), (4, 0));
    let received = received.lock();
    assert_eq!((received.len(), &received[0].1), (3, &received[1].1));
}

#[tokio::test]
async fn retries_back_off_and_end() {
    let (address, _) = collector(&[Code::Unavailable; EXPORT_ATTEMPTS_MAX as usize]).await;
    let mut exporter = exporter(address, long_timeout());
    queue(&exporter, 3);
    for pause_ms in [200, 400, 800, 1600, 3200, 200] {
        assert_eq!(counts(&exporter), (0, 0));
        assert_eq!(exporter.drain(EXPORT_ATTEMPTS_MAX).await.as_millis(), pause_ms);
    }
    assert_eq!(counts(&exporter), (0, 3));
}

#[tokio::test]
async fn a_permanent_refusal_is_not_retried() {
    let (address, received) = collector(&[Code::InvalidArgument]).await;
    let mut exporter = exporter(address, long_timeout());
    queue(&exporter, 3);
    for _ in 0..2 {
        exporter.drain(EXPORT_ATTEMPTS_MAX).await;
    }
    assert_eq!((counts(&exporter), received.lock().len()), ((0, 3), 1));
}

#[tokio::test]
async fn headers_and_attributes_reach_the_collector() {
    let variables = [
        ("OTEL_EXPORTER_OTLP_HEADERS", "Authorization=Bearer%20hunter2, tenant = a"),
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "60000"),
        ("OTEL_RESOURCE_ATTRIBUTES", "zone=north%2Cwest"),
    ];
    let options = settings(ENABLED, &variables).traces;
    assert_eq!(options.timeout, EXPORT_TIME_MAX);
    assert!(!format!("{options:?}").contains("hunter2"));
    let (address, received) = collector(&[]).await;
    let mut exporter = exporter(address, options);
    queue(&exporter, 1);
    exporter.drain(1).await;
    let (headers, body) = received.lock().remove(0);
    assert_eq!(headers["authorization"], "Bearer hunter2");
    assert_eq!(headers["tenant"], "a");
    assert!(String::from_utf8_lossy(&body).contains("north,west"));
}

#[test]
fn flags_override_variables() {
    let variables = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://general:1"),
        ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://traces:2/"),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
        ("OTEL_SERVICE_NAME", "store"),
        ("OTEL_RESOURCE_ATTRIBUTES", "service.name=other,service.instance.id=pod-0"),
    ];
    let from_variables = settings(ENABLED, &variables);
    assert_eq!(flag_values(&from_variables), ["traces:2", "store", "pod-0"]);
    assert!(from_variables.warnings.is_empty() && from_variables.traces.attributes.is_empty());
    let line = format!(
        "{ENABLED} --experimental-distributed-tracing-address=localhost:4317 \
         --distributed-tracing-service-name=etcd --distributed-tracing-instance-id=n1"
    );
    assert_eq!(flag_values(&settings(&line, &variables)), ["localhost:4317", "etcd", "n1"]);
}

#[test]
fn headers_for_an_unsupported_collector_are_not_sent() {
    for (name, value) in [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", "https://a:4317"),
        ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://ann:hunter2@a:4317"),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf"),
    ] {
        let read = settings(ENABLED, &[(name, value), ("OTEL_EXPORTER_OTLP_HEADERS", "k=hunter2")]);
        assert_eq!((flag_values(&read)[0], read.traces.headers.len()), ("localhost:4317", 0));
        let warnings = read.warnings.join("\n");
        assert!(warnings.contains(name) && warnings.contains("_HEADERS: not used"), "{warnings}");
        assert!(!warnings.contains("hunter2"), "{warnings}");
    }
}

#[test]
fn bad_variables_warn_only_while_tracing_is_on() {
    for variable @ (name, _) in [
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "0"),
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "60001"),
        ("OTEL_EXPORTER_OTLP_HEADERS", "k=a%0Ab"),
        ("OTEL_RESOURCE_ATTRIBUTES", "zone"),
        ("OTEL_TRACES_SAMPLER", "always_on"),
    ] {
        let read = settings(ENABLED, &[variable]);
        assert!(matches!(&read.warnings[..], [one] if one.starts_with(name)), "{read:?}");
        assert_eq!(read.traces.timeout, EXPORT_TIME_DEFAULT);
        assert!(settings("", &[variable]).warnings.is_empty());
    }
}
