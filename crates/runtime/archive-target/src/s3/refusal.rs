//! A server's error responses, as advice for the operator.
//!
//! Only the error's code is quoted, because the rest may repeat the signed request.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http::{Response, StatusCode, header::DATE};

/// A clock that differs by more is named as the likely cause of a refusal.
const SKEW_NAMED: Duration = Duration::from_mins(4);
const CODE_BYTES_MAX: usize = 64;

/// The text of the first XML element of this name.
pub(super) fn element<'b>(body: &'b [u8], name: &str) -> Option<&'b str> {
    let (_, rest) = str::from_utf8(body).ok()?.split_once(&format!("<{name}>"))?;
    Some(rest.split_once('<')?.0.trim())
}

/// S3's code of an error.
pub(super) fn code(response: &Response<Bytes>) -> Option<&str> {
    let is_plain = |code: &&str| code.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'.');
    element(response.body(), "Code").filter(is_plain).filter(|code| code.len() <= CODE_BYTES_MAX)
}

/// Whether the same request may succeed soon.
pub(super) fn is_transient(response: &Response<Bytes>) -> bool {
    matches!(response.status().as_u16(), 408 | 429 | 500 | 502..=504)
        || matches!(code(response), Some("RequestTimeout" | "BadDigest" | "OperationAborted"))
}

pub(super) fn explain(response: &Response<Bytes>) -> String {
    let (status, code) = (response.status(), code(response));
    let answer =
        format!("the server answers {} {}", status.as_u16(), code.unwrap_or("without a code"));
    if let Some(skew) = skew(response).filter(|_| matches!(status.as_u16(), 400 | 403)) {
        let seconds = skew.as_secs();
        return format!(
            "{answer}: its clock and this machine's differ by {seconds} s; set the clock"
        );
    }
    let advice = match code {
        Some("NoSuchBucket") => "create the bucket, or correct its name",
        Some("InvalidAccessKeyId") => "it does not know the access key id; check the credentials",
        Some("SignatureDoesNotMatch") => "the secret key is wrong; check the credentials",
        Some("ExpiredToken" | "InvalidToken") => "renew the session token",
        Some("RequestTimeTooSkewed") => "set this machine's clock",
        Some("AuthorizationQueryParametersError") => "check the target's region",
        _ if status.is_redirection() => {
            "redirects are not followed; give the bucket's own endpoint"
        }
        _ if status == StatusCode::FORBIDDEN => {
            "the credentials must be allowed to list the bucket, and to get, put and delete objects"
        }
        None if status.is_client_error() => "check that the endpoint serves S3",
        _ => return answer,
    };
    format!("{answer}: {advice}")
}

/// The distance to the server's clock, if it is large.
fn skew(response: &Response<Bytes>) -> Option<Duration> {
    let theirs = httpdate::parse_http_date(response.headers().get(DATE)?.to_str().ok()?).ok()?;
    let skew = SystemTime::now().duration_since(theirs).unwrap_or_else(|ahead| ahead.duration());
    (skew > SKEW_NAMED).then_some(skew)
}
