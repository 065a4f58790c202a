//! The fields of OTLP's trace messages that are sent or read here.
//!
//! Source: opentelemetry-proto 1.x, `trace/v1/trace.proto` and
//! `collector/trace/v1/trace_service.proto`.

use std::{
    collections::BTreeMap,
    time::{SystemTime, UNIX_EPOCH},
};

use prost::Message;
use quorate_etcd_api::trace::{EndedSpan, SpanOutcome};
use quorate_host::nanoseconds;
use tonic::Code;

use crate::version::VERSION;

pub(super) const EXPORT_PATH: &str = "/opentelemetry.proto.collector.trace.v1.TraceService/Export";

const KIND_INTERNAL: i32 = 1;
const KIND_SERVER: i32 = 2;
const STATUS_ERROR: i32 = 2;

/// The codes that indicate a server error, by OpenTelemetry's conventions for gRPC.
const SERVER_FAILURES: [Code; 6] = [
    Code::Unknown,
    Code::DeadlineExceeded,
    Code::Unimplemented,
    Code::Internal,
    Code::Unavailable,
    Code::DataLoss,
];

#[derive(Message)]
pub(super) struct ExportRequest {
    #[prost(message, repeated, tag = "1")]
    resource_spans: Vec<ResourceSpans>,
}

impl ExportRequest {
    pub(super) fn new(resource: Resource, spans: &[EndedSpan]) -> Self {
        let scope = Scope { name: "quorate".into() };
        let scope_spans = vec![ScopeSpans { scope, spans: spans.iter().map(Span::new).collect() }];
        Self { resource_spans: vec![ResourceSpans { resource, scope_spans }] }
    }
}

#[derive(Message)]
pub(super) struct ExportResponse {
    #[prost(message, optional, tag = "1")]
    partial_success: Option<PartialSuccess>,
}

impl ExportResponse {
    pub(super) fn rejected(&self) -> u64 {
        self.partial_success.as_ref().map_or(0, |partial| partial.rejected_spans)
    }
}

#[derive(Message)]
struct PartialSuccess {
    #[prost(uint64, tag = "1")]
    rejected_spans: u64,
}

#[derive(Message)]
struct ResourceSpans {
    #[prost(message, required, tag = "1")]
    resource: Resource,
    #[prost(message, repeated, tag = "2")]
    scope_spans: Vec<ScopeSpans>,
}

#[derive(Clone, Message)]
pub(super) struct Resource {
    #[prost(message, repeated, tag = "1")]
    attributes: Vec<KeyValue>,
}

impl Resource {
    pub(super) fn new(service: &str, instance: &str, more: &BTreeMap<String, String>) -> Self {
        let mut attributes = vec![
            KeyValue::text("service.name", service),
            KeyValue::text("service.instance.id", instance),
            KeyValue::text("service.version", VERSION),
        ];
        attributes.extend(more.iter().map(|(key, value)| KeyValue::text(key, value)));
        Self { attributes }
    }
}

#[derive(Message)]
struct ScopeSpans {
    #[prost(message, required, tag = "1")]
    scope: Scope,
    #[prost(message, repeated, tag = "2")]
    spans: Vec<Span>,
}

#[derive(Message)]
struct Scope {
    #[prost(string, tag = "1")]
    name: String,
}

#[derive(Message)]
struct Span {
    #[prost(bytes, tag = "1")]
    trace_id: Vec<u8>,
    #[prost(bytes, tag = "2")]
    id: Vec<u8>,
    #[prost(bytes, optional, tag = "4")]
    parent_id: Option<Vec<u8>>,
    #[prost(string, tag = "5")]
    name: String,
    #[prost(int32, tag = "6")]
    kind: i32,
    #[prost(fixed64, tag = "7")]
    start_time_unix_nano: u64,
    #[prost(fixed64, tag = "8")]
    end_time_unix_nano: u64,
    #[prost(message, repeated, tag = "9")]
    attributes: Vec<KeyValue>,
    #[prost(message, optional, tag = "15")]
    status: Option<Status>,
}

impl Span {
    fn new(span: &EndedSpan) -> Self {
        let unix = |at: SystemTime| nanoseconds(at.duration_since(UNIX_EPOCH).unwrap_or_default());
        let (kind, attributes, error) = match span.outcome {
            SpanOutcome::Step => (KIND_INTERNAL, Vec::new(), None),
            SpanOutcome::Unfinished => (KIND_INTERNAL, Vec::new(), Some("unfinished")),
            SpanOutcome::Call(code) => {
                let error = SERVER_FAILURES.contains(&code).then(|| code.description());
                (KIND_SERVER, call_attributes(span.name, code), error)
            }
        };
        Self {
            trace_id: span.trace_id.to_be_bytes().into(),
            id: span.id.to_be_bytes().into(),
            parent_id: span.parent_id.map(|id| id.to_be_bytes().into()),
            name: span.name.into(),
            kind,
            start_time_unix_nano: unix(span.time.start),
            end_time_unix_nano: unix(span.time.end),
            attributes,
            status: error.map(|message| Status { message: message.into(), code: STATUS_ERROR }),
        }
    }
}

fn call_attributes(name: &str, code: Code) -> Vec<KeyValue> {
    let (service, method) = name.split_once('/').unwrap_or_default();
    let code = AnyValue { text: None, number: Some(code as i64) };
    vec![
        KeyValue::text("rpc.system", "grpc"),
        KeyValue::text("rpc.service", service),
        KeyValue::text("rpc.method", method),
        KeyValue { key: "rpc.grpc.status_code".into(), value: code },
    ]
}

#[derive(Message)]
struct Status {
    #[prost(string, tag = "2")]
    message: String,
    #[prost(int32, tag = "3")]
    code: i32,
}

#[derive(Clone, Message)]
struct KeyValue {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(message, required, tag = "2")]
    value: AnyValue,
}

impl KeyValue {
    fn text(key: &str, text: &str) -> Self {
        Self { key: key.into(), value: AnyValue { text: Some(text.into()), number: None } }
    }
}

/// One of the two is set.
#[derive(Clone, Message)]
struct AnyValue {
    #[prost(string, optional, tag = "1")]
    text: Option<String>,
    #[prost(int64, optional, tag = "3")]
    number: Option<i64>,
}
