//! A server's answers, and its refusals as advice for the operator.
//!
//! Only an error's code is quoted, because the rest may repeat the signed request.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use http::{
    HeaderMap, StatusCode,
    header::{DATE, RETRY_AFTER},
};

use super::location::Service;

/// A clock that differs by more is named as the likely cause of a refusal.
const SKEW_NAMED: Duration = Duration::from_mins(4);
const CODE_BYTES_MAX: usize = 64;
/// The longest pause that a server can ask for, so that several attempts fit into a call.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(10);

/// A whole response.
pub(super) struct Answer {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
}

impl Answer {
    pub(super) fn text(&self) -> &str {
        str::from_utf8(&self.body).unwrap_or_default()
    }

    /// The text of the first XML element of this name.
    pub(super) fn element(&self, name: &str) -> Option<&str> {
        let (_, rest) = self.text().split_once(&format!("<{name}>"))?;
        Some(rest.split_once('<')?.0.trim())
    }

    /// Azure deletes in batches. Their status is 202, and the deletion's own is in the body.
    pub(super) fn unbatched(self) -> Self {
        let inner = || self.text().split_once("HTTP/1.1 ")?.1.get(..3)?.parse::<StatusCode>().ok();
        let status = (self.status == StatusCode::ACCEPTED).then(inner).flatten();
        Self { status: status.unwrap_or(self.status), ..self }
    }

    fn code(&self) -> Option<&str> {
        let is_plain =
            |code: &&str| code.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'.');
        self.element("Code").filter(is_plain).filter(|code| code.len() <= CODE_BYTES_MAX)
    }

    /// Any other 404 is about the bucket, or comes from another kind of server.
    pub(super) fn is_absent(&self) -> bool {
        self.status == StatusCode::NOT_FOUND
            && matches!(self.code(), Some("NoSuchKey" | "BlobNotFound"))
    }

    /// Whether the same request may succeed soon.
    pub(super) fn is_transient(&self) -> bool {
        matches!(self.status.as_u16(), 408 | 429 | 500 | 502..)
            || matches!(self.code(), Some("RequestTimeout" | "BadDigest" | "OperationAborted"))
    }

    /// Whether the server knows the caller, and a policy forbids the request.
    pub(super) fn is_denial(&self) -> bool {
        match self.code() {
            Some(code) => matches!(
                code,
                "AccessDenied"
                    | "RetentionPolicyNotMet"
                    | "AuthorizationPermissionMismatch"
                    | "UnauthorizedBlobOverwrite"
                    | "BlobImmutableDueToPolicy"
                    | "BlobImmutableDueToLegalHold"
            ),
            None => self.status == StatusCode::FORBIDDEN && self.skew().is_none(),
        }
    }

    /// Whether the object is in a storage class that cannot be read at once. Google has none.
    pub(super) fn is_cold(&self) -> bool {
        matches!(self.code(), Some("InvalidObjectState" | "BlobArchived" | "BlobBeingRehydrated"))
    }

    pub(super) fn retry_after(&self) -> Option<Duration> {
        let seconds = self.headers.get(RETRY_AFTER)?.to_str().ok()?.parse().ok()?;
        Some(Duration::from_secs(seconds).min(RETRY_AFTER_MAX))
    }

    pub(super) fn summary(&self) -> String {
        let code = self.code().unwrap_or("without a code");
        format!("the server answers {} {code}", self.status.as_u16())
    }

    /// The summary of a bucket's refusal, with the remedy if one is known.
    pub(super) fn explain(&self, service: Service, action: &str) -> String {
        let status = self.status;
        let answer = self.summary();
        if self.is_cold() {
            let (tier, verb) = match service {
                Service::Azure => ("the archive tier", "rehydrate it"),
                Service::S3 | Service::Google => ("a storage class such as Glacier", "restore it"),
            };
            return format!(
                "{answer}: the object is in cold storage ({tier}); {verb} with the provider's \
                 tools, wait until that is done, and exempt the repository from the lifecycle rule"
            );
        }
        let is_denial = self.is_denial();
        let may_be_late = matches!(status.as_u16(), 400 | 403) && !is_denial;
        if let Some(skew) = self.skew().filter(|_| may_be_late) {
            let seconds = skew.as_secs();
            return format!(
                "{answer}: its clock and this machine's differ by {seconds} s; set the clock"
            );
        }
        let advice = match self.code() {
            Some("NoSuchBucket" | "ContainerNotFound") => "create the bucket, or correct its name",
            Some("InvalidAccessKeyId") => {
                "it does not know the access key id; check the credentials"
            }
            Some("SignatureDoesNotMatch") => "the secret key is wrong; check the credentials",
            Some("ExpiredToken" | "InvalidToken") => "renew the session token",
            Some("RequestTimeTooSkewed") => "set this machine's clock",
            Some("AuthorizationHeaderMalformed") => "check the target's region",
            _ if status.is_redirection() => {
                "redirects are not followed; give the bucket's own endpoint or region"
            }
            _ if is_denial && action == "remove" => {
                "the credentials may not delete this object; allow that, or remove old backups \
                 with other credentials"
            }
            _ if is_denial && action == "write" && service == Service::S3 => {
                "the credentials must be allowed to put objects; if the bucket's policy demands \
                 encryption, add sse=AES256 or sse=aws:kms to the target"
            }
            _ if is_denial => {
                "the credentials must be allowed to list the bucket, and to get and put objects"
            }
            _ if matches!(status.as_u16(), 401 | 403) => "check the credentials",
            None if status.is_client_error() => match service {
                Service::S3 => "check that the endpoint serves S3",
                Service::Google => "check that the endpoint serves Cloud Storage",
                Service::Azure => "check that the endpoint serves Azure's blobs",
            },
            _ => return answer,
        };
        format!("{answer}: {advice}")
    }

    /// The distance to the server's clock, if it is large.
    fn skew(&self) -> Option<Duration> {
        let theirs = httpdate::parse_http_date(self.headers.get(DATE)?.to_str().ok()?).ok()?;
        let skew =
            SystemTime::now().duration_since(theirs).unwrap_or_else(|ahead| ahead.duration());
        (skew > SKEW_NAMED).then_some(skew)
    }
}

/// The text of an error of the library that no refusal has caused.
pub(super) fn library_cause(error: &object_store::Error) -> String {
    if let object_store::Error::Generic { source, .. } = error {
        source.to_string()
    } else {
        error.to_string()
    }
}
