//! `/ui`: the console's endpoint. This module authorizes callers, as for gRPC; a [`ConsolePages`] provides
//! the files and calls.
//!
//! No other web page can make a call: it needs a header that a browser sends across origins only
//! after a preflight, and no answer under `/ui` has CORS headers. Only a token identifies a user,
//! never a cookie or a certificate: an HTTP proxy would lend its own to all its clients.

use std::{fmt::Display, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{
    HeaderValue, Response, StatusCode,
    header::{CACHE_CONTROL, HOST, ORIGIN},
    request::Parts,
};
use http_body_util::BodyExt;
use hyper::body::Body;
use quorate_etcd_common::pages::Page;
use quorate_etcd_kv::auth::AuthError;
use quorate_rpc::{ReplyBody, admission::Charge};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::{JSON, NOSNIFF, answer, gateway, redirect};
use crate::{
    backend::ServerError,
    console::{ConsolePages, ConsoleVisitor},
    front::{Front, gate::Credentials},
    handle::advice::own_health,
};

/// The header that every call has.
const CALL_HEADER: &str = "x-quorate-console";
/// The timeout for the body of a call to arrive.
const CALL_BODY_WAIT_MAX: Duration = Duration::from_secs(30);

/// Whether a request is the console's. Reading `/` leads to it.
pub(super) fn owns(request: &Parts) -> bool {
    let path = request.uri.path();
    let is_read = request.method == http::Method::GET || request.method == http::Method::HEAD;
    path == "/ui" || path.starts_with("/ui/") || (path == "/" && is_read)
}

/// Whether a request is for something that is the same for every caller.
pub(super) fn is_file(request: &Parts) -> bool {
    owns(request) && Page::from_path(request.uri.path()) != Some(Page::ConsoleCall)
}

/// Whether a request under TLS comes from the console's own page, or from a program that says so.
/// A browser names the page's origin in every POST and websocket, and lets no other page set the
/// header.
pub(super) fn is_own_page(request: &Parts) -> bool {
    let Some(origin) = request.headers.get(ORIGIN) else {
        return request.headers.contains_key(CALL_HEADER);
    };
    let host = request.uri.authority().map(|it| it.as_str().as_bytes());
    let host = host.or_else(|| request.headers.get(HOST).map(HeaderValue::as_bytes));
    let page = origin.as_bytes().strip_prefix(b"https://");
    page.zip(host).is_some_and(|(page, host)| page.eq_ignore_ascii_case(host))
}

pub(super) async fn serve(
    front: &Front,
    site: &Arc<dyn ConsolePages>,
    head: &Parts,
    body: impl Body<Data = Bytes, Error: Display>,
) -> Response<ReplyBody> {
    let response = respond(front, site, head, body).await;
    let mut response = response.unwrap_or_else(|status| gateway::refusal(&status));
    let headers = response.headers_mut();
    headers.insert(NOSNIFF, HeaderValue::from_static("nosniff"));
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

async fn respond(
    front: &Front,
    site: &Arc<dyn ConsolePages>,
    head: &Parts,
    body: impl Body<Data = Bytes, Error: Display>,
) -> Result<Response<ReplyBody>, Status> {
    let path = head.uri.path();
    let page = Page::from_path(path).ok_or_else(|| Status::not_found("no such page"))?;
    if page == Page::ConsoleCall {
        return Ok(answer(StatusCode::OK, JSON, call(front, site, head, body).await?));
    }
    front.enter_page(page, &head.headers).await?;
    Ok(match path.strip_prefix("/ui/") {
        _ if page == Page::ConsoleFindings => answer(StatusCode::OK, JSON, findings(front).await?),
        Some(name) => site.file(name, head).map(ReplyBody::Plain),
        None => redirect("ui/", None),
    })
}

/// The codes and severities of this member's findings, which `/metrics` tells anybody. The page
/// shows them while the member cannot check users, as without a quorum.
async fn findings(front: &Front) -> Result<String, ServerError> {
    let findings = own_health(front).await?.codes_only(&front.metrics.subsystems).health.findings;
    Ok(serde_json::json!(findings).to_string())
}

async fn call(
    front: &Front,
    site: &Arc<dyn ConsolePages>,
    head: &Parts,
    body: impl Body<Data = Bytes, Error: Display>,
) -> Result<Bytes, Status> {
    if head.method != http::Method::POST || !head.headers.contains_key(CALL_HEADER) {
        return Err(Status::permission_denied(format!(
            "a call is a POST with the header {CALL_HEADER}"
        )));
    }
    let turn = front.admission.gateway_calls.acquire(front.claimant_of(&head.headers), 1);
    let _place = turn.map_err(ServerError::from)?.await;
    // Check before the body, so that an unauthorized body is not read; and again after it and after
    // the answer, since both may take long.
    admit(front, head).await?;
    let mut charge = front.connection.account.charge(0);
    let body = read(body, front.settings.message_bytes_max(), &mut charge).await?;
    let visitor = admit(front, head).await?;
    let was_root = visitor.is_root;
    let user = visitor.user.clone().unwrap_or_default();
    let answer = Arc::clone(site).call(visitor, body).await;
    let answer = answer.inspect_err(|status| front.report_refusal("Console", &user, status))?;
    if !admit(front, head).await?.is_root && was_root {
        return Err(ServerError::from(AuthError::PermissionDenied).into());
    }
    Ok(answer)
}

async fn admit(front: &Front, head: &Parts) -> Result<ConsoleVisitor, ServerError> {
    // The page asks every second, and shows the reason.
    if let Some(reason) = front.backend.catching_up() {
        return Err(ServerError::CatchingUp(reason));
    }
    front.for_credentials(Credentials::of(&head.headers, None), false).await.visitor().await
}

async fn read(
    body: impl Body<Data = Bytes, Error: Display>,
    bytes_max: usize,
    charge: &mut Charge,
) -> Result<Vec<u8>, Status> {
    let mut body = pin!(body);
    let mut whole = Vec::new();
    let deadline = Instant::now() + CALL_BODY_WAIT_MAX;
    let late = |_| Status::deadline_exceeded("the body of the call did not arrive in time");
    while let Some(frame) = timeout_at(deadline, body.frame()).await.map_err(late)? {
        let frame = frame.map_err(|error| Status::cancelled(error.to_string()))?;
        let Ok(piece) = frame.into_data() else { continue };
        if whole.len() + piece.len() > bytes_max {
            return Err(ServerError::RequestTooLarge.into());
        }
        charge.add(piece.len());
        whole.extend_from_slice(&piece);
    }
    Ok(whole)
}

#[cfg(test)]
mod tests {
    use http_body_util::{Full, StreamBody};
    use hyper::body::Frame;
    use quorate_rpc::admission::MemoryBudget;
    use tonic::Code;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_body_for_the_console_is_neither_large_nor_late() {
        let charge = &mut MemoryBudget::new(1 << 20).open(1).charge(0);
        assert_eq!(read(Full::from("abc"), 3, charge).await.unwrap(), b"abc");
        assert_eq!(
            read(Full::from("abcd"), 3, charge).await.unwrap_err().code(),
            Code::InvalidArgument
        );
        let silent = StreamBody::new(tokio_stream::pending::<Result<Frame<Bytes>, Status>>());
        assert_eq!(read(silent, 3, charge).await.unwrap_err().code(), Code::DeadlineExceeded);
    }
}
