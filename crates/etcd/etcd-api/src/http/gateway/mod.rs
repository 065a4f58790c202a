//! etcd's JSON gateway: `POST /v3/...`, and the same over websockets.
//!
//! It is a transcoder in front of [`call::serve`]: JSON becomes the body of a gRPC call, and the
//! call's answer becomes JSON. So permissions, limits and metrics are those of gRPC, and nothing
//! here knows any one method.
//!
//! The call is a fresh request with the token, the timeout and the leader requirement, and nothing
//! else of the original: the gateway never acts in the name of a certificate (CVE-2018-16886).
//!
//! Source: etcd `server/embed/serve.go`; grpc-gateway `runtime/handler.go`. See
//! `docs/decisions/0022-the-gateway-transcodes.md`.

mod answers;
mod requests;
mod routes;
mod websocket;

use std::{convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use http::{
    HeaderMap, HeaderValue, Request, Response, StatusCode, Uri, header::WWW_AUTHENTICATE,
    request::Parts,
};
use http_body_util::{BodyDataStream, StreamBody};
use hyper::body::Frame;
use quorate_etcd_common::methods::Method;
use quorate_etcd_proto::schema::{self, Rpc};
use quorate_rpc::{ReplyBody, RequestBody, grpc::deadline};
use tokio::time::Instant;
use tonic::{Code, Status};

pub(super) use self::routes::route_of;
use self::{
    answers::{Answers, error_json, error_line},
    requests::{Pieces, Requests},
};
use super::{JSON, answer};
use crate::{backend::ServerError, front::Front, grpc::call};

/// The headers that are passed on, and their names as metadata.
const METADATA: [(&str, &str); 7] = [
    ("authorization", "authorization"),
    ("grpc-metadata-authorization", "authorization"),
    ("grpc-metadata-token", "token"),
    ("grpc-metadata-hasleader", "hasleader"),
    ("grpc-metadata-quorate-successor", quorate_etcd_common::replacement::SUCCESSOR_METADATA),
    ("traceparent", "traceparent"),
    (deadline::TIMEOUT, deadline::TIMEOUT),
];

/// Answers a request for `route`.
pub(super) async fn serve(
    front: &Arc<Front>,
    route: &str,
    head: &Parts,
    body: RequestBody,
) -> Response<ReplyBody> {
    let Some(call) = JsonCall::find(route, &head.headers) else {
        return refusal(&Status::not_found("Not Found"));
    };
    if websocket::is_asked_for(&head.headers) {
        return websocket::accept(front, call, head);
    }
    if head.method != http::Method::POST {
        return refusal(&Status::unimplemented("Method Not Allowed"));
    }
    let broken = |error| Status::cancelled(format!("the client's stream failed: {error}"));
    let method = call.method.spec();
    match call.start(front, Box::pin(BodyDataStream::new(body).map_err(broken))).await {
        Ok(answers) => respond(answers, method.is_response_stream()).await,
        Err(status) => {
            // No call was made, so its token was not examined.
            front.report_refusal(method.log_name(), "", &status);
            refusal(&status)
        }
    }
}

/// A gRPC call that is made for a client of the gateway.
#[derive(Clone)]
struct JsonCall {
    method: Method,
    rpc: &'static Rpc,
    metadata: HeaderMap,
}

impl JsonCall {
    fn find(route: &str, headers: &HeaderMap) -> Option<Self> {
        let method = routes::method(route)?;
        let mut metadata = HeaderMap::new();
        for (header, name) in METADATA {
            if let Some(value) = headers.get(header) {
                metadata.append(name, value.clone());
            }
        }
        Some(Self { method, rpc: schema::rpc(method.path())?, metadata })
    }

    /// Unlike gRPC, etcd's gateway takes any number of digits, and 0 for no timeout.
    fn take_timeout(&mut self) -> Result<Option<Duration>, Status> {
        let value = self.metadata.remove(deadline::TIMEOUT);
        let Some(value) = value.filter(|value| !value.is_empty()) else { return Ok(None) };
        let text = value.as_bytes();
        let timeout = deadline::parse(text).ok_or_else(|| {
            Status::invalid_argument(format!("invalid grpc-timeout: {}", text.escape_ascii()))
        })?;
        Ok(Some(timeout).filter(|timeout| !timeout.is_zero()))
    }

    /// Reads the first request from `json` and makes the call.
    ///
    /// # Errors
    /// That request is malformed, too large or too slow. Errors of the call itself are among the
    /// answers.
    async fn start(mut self, front: &Arc<Front>, json: Pieces) -> Result<Answers, Status> {
        let timeout = self.take_timeout()?;
        let begun = Instant::now();
        let claimant = front.claimant_of(&self.metadata);
        let turn = front.admission.gateway_calls.acquire(claimant, 1);
        let place = turn.map_err(ServerError::from)?.await;
        let requests = Requests::new(front, claimant, self.rpc.request, json);
        let messages = if self.method.is_request_stream() {
            requests.all().await?
        } else {
            requests.single().await?
        };
        let mut request = Request::new(RequestBody::new(requests::CallBody(messages)));
        *request.uri_mut() = Uri::from_static(self.rpc.path);
        let left = timeout.map(|timeout| deadline::format(timeout.saturating_sub(begun.elapsed())));
        if let Some(left) = left.and_then(|left| left.try_into().ok()) {
            self.metadata.insert(deadline::TIMEOUT, left);
        }
        *request.headers_mut() = self.metadata;
        let response = call::serve(Arc::clone(front), request, None).await;
        Ok(Answers::new(
            self.rpc.response,
            self.method.is_response_stream(),
            response,
            place,
            front.connection.account.charge(0),
        ))
    }
}

/// The head waits for the first answer, which decides its status.
async fn respond(mut answers: Answers, is_stream: bool) -> Response<ReplyBody> {
    match answers.next().await {
        None => Response::new(ReplyBody::Empty),
        Some(Ok(whole)) if answers.has_ended() => answer(StatusCode::OK, JSON, whole),
        Some(Ok(first)) => {
            chunked(StatusCode::OK, stream::iter([first]).chain(answers.into_text()))
        }
        Some(Err(status)) if is_stream => {
            chunked(http_status(status.code()), stream::iter([error_line(&status)]))
        }
        Some(Err(status)) => refusal(&status),
    }
}

fn chunked(
    status: StatusCode,
    chunks: impl Stream<Item = String> + Send + 'static,
) -> Response<ReplyBody> {
    let frames = chunks.map(|chunk| Ok::<_, Infallible>(Frame::data(Bytes::from(chunk))));
    answer(status, JSON, "").map(|_| ReplyBody::Stream(Box::pin(StreamBody::new(frames))))
}

/// An error response in the gateway's format.
pub(super) fn refusal(status: &Status) -> Response<ReplyBody> {
    let mut response = answer(http_status(status.code()), JSON, error_json(status));
    if status.code() == Code::Unauthenticated
        && let Ok(text) = HeaderValue::try_from(status.message())
    {
        response.headers_mut().insert(WWW_AUTHENTICATE, text);
    }
    response
}

/// Source: `google/rpc/code.proto`.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::from_u16(499).unwrap_or(StatusCode::BAD_REQUEST),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
    }
}
