//! One call on one connection. Messages stay bytes here, so that the code exists once.

use std::{future::poll_fn, time::Duration};

use bytes::{Buf, BufMut, Bytes};
use http::{header::CONTENT_TYPE, uri::PathAndQuery};
use http_body_util::{BodyExt, Full, Limited};
use prost::Message;
use tonic::{
    Code, Request, Status,
    body::Body,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
    codegen::Service,
    transport::Channel,
};

use crate::{Error, error::Result};

/// After this long a call counts as lost.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The largest answer. A scan that exceeds it is repeated for one key.
const SCAN_ANSWER_BYTES_MAX: usize = 32 << 20;

/// A call with one request and one answer, which may be those of a stream.
pub(super) async fn call(channel: Channel, path: &str, request: Bytes) -> Result<Bytes> {
    let route = PathAndQuery::try_from(path).map_err(|error| Error::Refused(error.to_string()))?;
    let mut grpc = Grpc::new(channel).max_decoding_message_size(SCAN_ANSWER_BYTES_MAX);
    let call = async {
        grpc.ready().await.map_err(|error| broken(path, &error))?;
        let answer = grpc.unary(Request::new(request), route, Opaque).await;
        answer.map(tonic::Response::into_inner).map_err(|status| failure(path, &status))
    };
    let answer = tokio::time::timeout(CALL_TIMEOUT, Box::pin(call)).await;
    answer.map_err(|late| broken(path, &late))?
}

/// Sends JSON to an HTTP route of Quorate, which takes those on the same connection.
pub(super) async fn post(mut channel: Channel, path: &str, json: String) -> Result<()> {
    let request = http::Request::post(path).header(CONTENT_TYPE, "application/json");
    let request = request.body(Body::new(Full::new(Bytes::from(json))));
    let request = request.map_err(|error| Error::Refused(error.to_string()))?;
    let exchange = async {
        poll_fn(|cx| channel.poll_ready(cx)).await.map_err(|error| broken(path, &error))?;
        let response = channel.call(request).await.map_err(|error| broken(path, &error))?;
        let status = response.status();
        let body = Limited::new(response.into_body(), SCAN_ANSWER_BYTES_MAX).collect().await;
        let body = body.map_err(|error| broken(path, &*error))?.to_bytes();
        let why = format!("{path}: {}", String::from_utf8_lossy(&body).trim());
        match status.as_u16() {
            200 => Ok(()),
            500.. => Err(Error::Unavailable(why)),
            _ => Err(Error::Refused(why)),
        }
    };
    let answer = tokio::time::timeout(CALL_TIMEOUT, Box::pin(exchange)).await;
    answer.map_err(|late| broken(path, &late))?
}

pub(super) fn decode<A: Message + Default>(answer: Bytes) -> Result<A> {
    A::decode(answer).map_err(|error| Error::Refused(format!("an answer is unreadable: {error}")))
}

/// Whether the server does not have the method.
pub(super) fn is_unimplemented(error: &Error) -> bool {
    matches!(error, Error::Refused(why) if why.contains(UNIMPLEMENTED))
}

const UNIMPLEMENTED: &str = " is not served: ";

fn failure(path: &str, status: &Status) -> Error {
    if let Some(cause) = std::error::Error::source(status) {
        return broken(path, cause);
    }
    let is_lasting = [
        Code::InvalidArgument,
        Code::FailedPrecondition,
        Code::OutOfRange,
        Code::PermissionDenied,
        Code::Unauthenticated,
    ];
    match (status.code(), status.message()) {
        (Code::Unimplemented, why) => Error::Refused(format!("{path}{UNIMPLEMENTED}{why}")),
        (code, why) if is_lasting.contains(&code) => Error::Refused(format!("{path}: {why}")),
        (_, why) => Error::Unavailable(format!("{path}: {why}")),
    }
}

fn broken(path: &str, error: &dyn std::error::Error) -> Error {
    Error::Unavailable(format!("{path}: {}", with_causes(error)))
}

pub(super) fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}

/// Passes messages through as they are.
struct Opaque;

impl Codec for Opaque {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Opaque {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put(message);
        Ok(())
    }
}

impl Decoder for Opaque {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, input: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(input.copy_to_bytes(input.remaining())))
    }
}
