//! The HTTP endpoints beside gRPC on the client port: health, probes, version, metrics, the JSON
//! gateway, the console.
//!
//! They answer on HTTP/1.1 and HTTP/2 alike, with exactly etcd's bodies: load balancers, kubelets
//! and scripts match them.
//!
//! Left out: Go's part of `/debug/vars`, and compressed pages of metrics.
//!
//! Source: etcd `server/etcdserver/api/etcdhttp/`.

mod console;
mod gateway;
mod health;
mod metrics_page;
mod path;
mod probe;
mod query;

use std::sync::Arc;

use bytes::Bytes;
use http::{
    HeaderValue, Method, Request, Response, StatusCode,
    header::{ALLOW, CONTENT_LENGTH, CONTENT_TYPE, LOCATION},
    request::Parts,
};
use quorate_etcd_common::pages::Page;
use quorate_rpc::{ListenerRole, ReplyBody, RequestBody};

use self::query::Query;
use crate::{console::ConsolePages, front::Front};

/// The content type of plain text.
const TEXT: &str = "text/plain; charset=utf-8";
/// The content type of a page.
const HTML: &str = "text/html; charset=utf-8";
/// The header that disables content type sniffing.
const NOSNIFF: &str = "x-content-type-options";
/// The content type of JSON.
const JSON: &str = "application/json";
/// The content type of Prometheus' plain format.
const METRICS: &str = "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";

/// etcd's answer to a client of the gateway who may think that its certificate makes it a user
/// (CVE-2018-16886).
const COMMON_NAME_IGNORED: &str = "CommonName of client sending a request against gateway will be ignored and not used as expected\n";

/// Answers a request that is not gRPC.
pub(crate) async fn serve(front: Arc<Front>, request: Request<RequestBody>) -> Response<ReplyBody> {
    let (request, body) = request.into_parts();
    let access = &front.settings.http;
    let path = request.uri.path();
    let has_gateway = access.has_gateway && front.connection.info.role != ListenerRole::Metrics;
    let call = gateway::route_of(path).filter(|_| has_gateway && path::cleaned(path).is_none());
    let is_console = has_gateway && console::owns(&request);
    let console = if is_console { front.settings.layer::<dyn ConsolePages>() } else { None };
    let is_for_gateway = call.is_some() || console.is_some();
    let mut response = if let Some(refusal) = refusal(&front, &request, is_for_gateway) {
        refusal
    } else if let Some(console) = console {
        Box::pin(console::serve(&front, console, &request, body)).await
    } else if request.method == Method::OPTIONS {
        Response::new(ReplyBody::Empty)
    } else if let Some(call) = call {
        gateway::serve(&front, call, &request, body).await
    } else {
        route(&front, &request).await
    };
    if console.is_none() {
        access.web.add_cors_headers(&request, response.headers_mut());
    }
    if request.method == Method::HEAD
        && let ReplyBody::Plain(bytes) = response.body()
    {
        let len = HeaderValue::from(bytes.len());
        response.headers_mut().insert(CONTENT_LENGTH, len);
        *response.body_mut() = ReplyBody::Empty;
    }
    response
}

/// The refusal of a request that is not allowed on this listener, or with this certificate.
fn refusal(front: &Front, request: &Parts, is_for_gateway: bool) -> Option<Response<ReplyBody>> {
    if front.connection.info.role == ListenerRole::Grpc {
        let text = "this address serves gRPC only; HTTP is at --listen-client-http-urls\n";
        return Some(answer(StatusCode::UNSUPPORTED_MEDIA_TYPE, TEXT, text));
    }
    if !is_for_gateway {
        return None;
    }
    let names_user =
        front.connection.info.common_name.is_some() && front.settings.auth.client_cert_auth;
    // The console knows that only its token counts. The refusal stays for the pages in `--cors`,
    // to which a browser would lend its certificate.
    let is_console = || {
        front.settings.layer::<dyn ConsolePages>().is_some()
            && (console::is_file(request) || console::is_own_page(request))
    };
    if names_user && front.backend.reader().auth().is_enabled() && !is_console() {
        return Some(answer(StatusCode::BAD_REQUEST, TEXT, COMMON_NAME_IGNORED));
    }
    None
}

async fn route(front: &Front, request: &Parts) -> Response<ReplyBody> {
    let path = request.uri.path();
    if path == "*" {
        return answer(StatusCode::BAD_REQUEST, TEXT, "");
    }
    if request.method != Method::CONNECT
        && let Some(clean) = path::cleaned(path)
    {
        return redirect(&clean, request.uri.query());
    }
    let not_found = || answer(StatusCode::NOT_FOUND, TEXT, "404 page not found\n");
    let probe = probe::find(path);
    let is_served = |page: &Page| match page {
        Page::Metrics | Page::Health => true,
        Page::Live | Page::Ready | Page::Check => probe.is_some(),
        Page::Version | Page::Variables => front.connection.info.role != ListenerRole::Metrics,
        Page::ConsoleCall
        | Page::ConsoleFindings
        | Page::ConsoleFile
        | Page::ProxyHealth
        | Page::ProxyMetrics => false,
    };
    let Some(page) = Page::from_path(path).filter(is_served) else { return not_found() };
    if let Err(error) = Box::pin(front.enter_page(page, &request.headers)).await {
        return gateway::refusal(&error.into());
    }
    // Prometheus' handler answers whatever the method.
    if page != Page::Metrics && request.method != Method::GET {
        let mut refusal = answer(StatusCode::METHOD_NOT_ALLOWED, TEXT, "Method Not Allowed\n");
        refusal.headers_mut().insert(ALLOW, HeaderValue::from_static("GET"));
        return refusal;
    }
    let query = Query::parse(request.uri.query().unwrap_or_default());
    match (page, probe) {
        (_, Some(probe)) => probe::run(front, path, probe, &query).await,
        (Page::Metrics, _) => {
            answer(StatusCode::OK, METRICS, metrics_page::render(front, &request.headers).await)
        }
        (Page::Health, _) => health::health(front, &query).await,
        (Page::Variables, _) => answer(StatusCode::OK, JSON, variables(front)),
        (Page::Version, _) => answer(StatusCode::OK, JSON, version(front)),
        _ => not_found(),
    }
}

/// Redirects a client to the cleaned path.
fn redirect(path: &str, query: Option<&str>) -> Response<ReplyBody> {
    let place = query.map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"));
    let shown = place.replace('&', "&amp;").replace('"', "&#34;").replace('<', "&lt;");
    let body = format!("<a href=\"{shown}\">Temporary Redirect</a>.\n\n");
    let mut response = answer(StatusCode::TEMPORARY_REDIRECT, HTML, body);
    if let Ok(place) = HeaderValue::try_from(place) {
        response.headers_mut().insert(LOCATION, place);
    }
    response
}

/// The versions, digits and dots only: clients parse them.
fn version(front: &Front) -> String {
    let minor = front.settings.minor_version();
    let server = &front.settings.version;
    format!(r#"{{"etcdserver":"{server}","etcdcluster":"{minor}","storage":"{minor}"}}"#)
}

/// The Raft status, under etcd's names.
fn variables(front: &Front) -> String {
    let status = front.backend.status();
    let raft = serde_json::json!({
        "id": format!("{:x}", front.backend.identity().member_id),
        "lead": format!("{:x}", status.leader.unwrap_or_default()),
        "term": status.raft_term,
        "commit": status.commit_index,
        "applied": status.applied_index,
    });
    format!("{{\"raft.status\":{raft}}}\n")
}

/// A complete response.
fn answer(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<Bytes>,
) -> Response<ReplyBody> {
    let mut response = Response::new(ReplyBody::Plain(body.into()));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    if content_type == TEXT {
        headers.insert(NOSNIFF, HeaderValue::from_static("nosniff"));
    }
    response
}
