//! The proxy's HTTP pages: health and metrics, of the cluster and of the proxy itself.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use http::{HeaderValue, Method, Response, StatusCode, header::CONTENT_TYPE};
use quorate_calls::Namespace;
use quorate_etcd_common::pages::Page;
use quorate_etcd_proto::etcdserverpb::{
    WatchCreateRequest, WatchRequest, watch_request::RequestUnion,
};
use quorate_rpc::{
    Code, ReplyBody, Status,
    metrics::{Families, MetricsPage, TransportMetrics},
};
use serde_json::json;

use crate::{
    upstream::{RANGE, Upstream, check_probe, probe},
    watch::Watches,
};

/// The time for a health check.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);

const TEXT: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Answers a request for `path`.
pub(crate) async fn serve(
    method: &Method,
    path: &str,
    upstream: &dyn Upstream,
    watches: &Watches,
    transport: &TransportMetrics,
) -> Response<ReplyBody> {
    if method != Method::GET && method != Method::HEAD {
        return page(StatusCode::METHOD_NOT_ALLOWED, TEXT, "Method Not Allowed\n");
    }
    let route = Page::from_path(path).filter(|it| it.rules().namespace == Namespace::Passed);
    match route {
        Some(Page::Health | Page::ProxyHealth) => {
            let checked =
                tokio::time::timeout(HEALTH_TIMEOUT, check(upstream, route != Some(Page::Health)));
            let late = |_| Err(Status::deadline_exceeded("the cluster does not answer"));
            let (code, reason) = match checked.await.unwrap_or_else(late) {
                Ok(()) => (StatusCode::OK, String::new()),
                Err(status) => (StatusCode::SERVICE_UNAVAILABLE, status.message().to_owned()),
            };
            let body = json!({ "health": code.is_success().to_string(), "reason": reason });
            page(code, "application/json", body.to_string())
        }
        Some(Page::Metrics) => match upstream.metrics().await {
            Ok(text) => page(StatusCode::OK, TEXT, text),
            Err(status) => {
                let is_absent = status.code() == Code::Unimplemented;
                let code = if is_absent { StatusCode::NOT_FOUND } else { StatusCode::BAD_GATEWAY };
                page(code, TEXT, format!("{}\n", status.message()))
            }
        },
        Some(Page::ProxyMetrics) => {
            let mut metrics = MetricsPage::default();
            watches.write_metrics(&mut metrics);
            upstream.write_metrics(&mut metrics);
            transport.write(&mut metrics);
            transport.grpc.write(&mut metrics);
            page(StatusCode::OK, TEXT, metrics.into_text())
        }
        Some(_) | None => page(StatusCode::NOT_FOUND, TEXT, "404 page not found\n"),
    }
}

async fn check(upstream: &dyn Upstream, opens_watch: bool) -> Result<(), Status> {
    let (caller, request) = probe();
    check_probe(upstream.unary(RANGE, &caller, request).await)?;
    if opens_watch {
        let create = WatchCreateRequest { key: "a".into(), ..WatchCreateRequest::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut responses = upstream.watch(&caller, Box::pin(stream::iter([request])));
        responses.next().await.ok_or_else(|| Status::unavailable("a watch has ended"))??;
    }
    Ok(())
}

fn page(
    code: StatusCode,
    kind: &'static str,
    body: impl Into<bytes::Bytes>,
) -> Response<ReplyBody> {
    let mut response = Response::new(ReplyBody::Plain(body.into()));
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}
