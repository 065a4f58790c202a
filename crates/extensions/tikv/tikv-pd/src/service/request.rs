//! The parts of an HTTP request, and its failures.

use std::{fmt, pin::pin, str::FromStr, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::{Either, select};
use http::{StatusCode, request::Parts};
use http_body_util::{BodyExt, Limited};
use quorate_rpc::{Code, RequestBody, Status};
use serde::de::DeserializeOwned;

use super::json as shapes;
use crate::{PdError, agent::Core};

/// The size of a request's body.
const PD_BODY_BYTES_MAX: usize = 1 << 20;
/// The timeout for receiving a request's body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// An extension of an HTTP request: its client's permission, which is checked again when the body
/// of a change has arrived. The check gets that body, for the audit log.
#[derive(Clone)]
pub struct PdAccessCheck(pub Arc<BodyCheck>);

type BodyCheck = dyn Fn(&[u8]) -> Result<(), Status> + Send + Sync;

impl fmt::Debug for PdAccessCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PdAccessCheck")
    }
}

/// A status other than 200, with its reason.
pub(crate) struct Failure(pub(super) StatusCode, pub(super) String);

impl From<PdError> for Failure {
    fn from(error: PdError) -> Self {
        let status = match error {
            PdError::Invalid(_) => StatusCode::BAD_REQUEST,
            PdError::Unavailable(_) | PdError::Stopped => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self(status, error.to_string())
    }
}

pub(super) fn bad_request(why: String) -> Failure {
    Failure(StatusCode::BAD_REQUEST, why)
}

pub(super) fn not_found(why: String) -> Failure {
    Failure(StatusCode::NOT_FOUND, why)
}

/// The query's names and values, still escaped.
pub(super) fn pairs(head: &Parts) -> impl Iterator<Item = (&str, &str)> {
    let pairs = head.uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
    pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")))
}

pub(super) fn parameters<'a>(head: &'a Parts, name: &str) -> Vec<&'a str> {
    pairs(head).filter(|pair| pair.0 == name).map(|pair| pair.1).collect()
}

pub(super) fn parameter<'a>(head: &'a Parts, name: &str) -> Option<&'a str> {
    parameters(head, name).pop()
}

/// The values of a parameter that has only these `choices`.
pub(super) fn chosen<'a>(
    head: &'a Parts,
    name: &str,
    choices: &[&str],
) -> Result<Vec<&'a str>, Failure> {
    let values = parameters(head, name);
    match values.iter().find(|value| !choices.contains(value)) {
        Some(other) => Err(bad_request(format!("{name} is one of {choices:?}, not {other:?}"))),
        None => Ok(values),
    }
}

pub(super) fn number_parameter<T: FromStr>(head: &Parts, name: &str) -> Result<Option<T>, Failure> {
    parameter(head, name).filter(|text| !text.is_empty()).map(parse).transpose()
}

pub(super) fn parse<T: FromStr>(text: &str) -> Result<T, Failure> {
    text.parse().map_err(|_| bad_request(format!("{text:?} is not a number, or is out of range")))
}

pub(super) fn key(head: &Parts, text: &str) -> Result<Bytes, Failure> {
    match parameter(head, "format") {
        Some("hex") => Ok(shapes::from_hex(text)?),
        None | Some("raw") => Ok(shapes::from_escaped(text)?),
        Some(other) => Err(bad_request(format!("the format is hex or raw, not {other:?}"))),
    }
}

pub(super) async fn read_body(
    core: &Core,
    head: &Parts,
    body: RequestBody,
) -> Result<Bytes, Failure> {
    let whole = pin!(Limited::new(body, PD_BODY_BYTES_MAX).collect());
    let bytes = match select(whole, pin!(core.wait_for(BODY_TIMEOUT, || None::<()>))).await {
        Either::Left((Ok(body), _)) => body.to_bytes(),
        Either::Left((Err(error), _)) => {
            let why = format!("a body of up to {PD_BODY_BYTES_MAX} bytes can't be read: {error}");
            return Err(bad_request(why));
        }
        Either::Right(_) => {
            return Err(Failure(StatusCode::REQUEST_TIMEOUT, "the body has not arrived".into()));
        }
    };
    if let Some(Err(refusal)) = head.extensions.get::<PdAccessCheck>().map(|check| check.0(&bytes))
    {
        let is_denied = refusal.code() == Code::PermissionDenied;
        let status =
            if is_denied { StatusCode::FORBIDDEN } else { StatusCode::SERVICE_UNAVAILABLE };
        return Err(Failure(status, refusal.message().into()));
    }
    Ok(bytes)
}

pub(super) fn from_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(body).map_err(|error| bad_request(format!("bad JSON body: {error}")))
}
