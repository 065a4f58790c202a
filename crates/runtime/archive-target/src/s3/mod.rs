//! A bucket of an S3-compatible server as a target.
//!
//! `rusty-s3` signs the requests and parses listings; `transport` sends them. Only the endpoint that
//! the operator names is contacted: redirects are not followed, and credentials come from a file or
//! the environment. A signed URL is a credential too, so no error quotes one.

mod credentials;
mod location;
mod refusal;
#[cfg(test)]
mod tests;
mod transport;

use std::{
    fmt, thread,
    time::{Duration, Instant},
};

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use md5::{Digest, Md5};
use rusty_s3::{Bucket, Credentials, S3Action, actions::ListObjectsV2};

pub use self::location::S3Location;
use self::{
    credentials::CredentialSource,
    transport::{Failure, Transport},
};
use crate::{Error, Page, Target};

/// The attempts of one call.
const S3_ATTEMPTS_MAX: u32 = 5;
/// The time for all attempts of one call.
const S3_CALL_TIME_MAX: Duration = Duration::from_secs(50);
/// The pause after the first attempt, which then doubles.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
/// The time for which a signature is valid.
const SIGNATURE_TIME: Duration = Duration::from_mins(15);
/// The empty pages that a listing passes. A server gives them for stretches of deleted objects.
const EMPTY_PAGES_MAX: usize = 1000;

/// Looks up a variable of the environment.
pub(crate) type Environment<'a> = dyn Fn(&str) -> Option<String> + 'a;

pub(crate) struct S3 {
    bucket: Bucket,
    /// Empty, or ends with `/`.
    prefix: String,
    credentials: CredentialSource,
    transport: Transport,
    /// The endpoint and the bucket, for errors.
    place: String,
    call_time_max: Duration,
}

impl fmt::Debug for S3 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3").field("place", &self.place).finish_non_exhaustive()
    }
}

impl S3 {
    pub(crate) fn open(
        location: &S3Location,
        environment: &Environment<'_>,
    ) -> Result<Self, Error> {
        let open = || {
            let (endpoint, bucket) = location.bucket(environment)?;
            let origin = bucket.base_url().origin().ascii_serialization();
            Ok(Self {
                place: format!("bucket {} at {endpoint}", bucket.name()),
                prefix: location.prefix.clone(),
                credentials: CredentialSource::find(location.credentials.clone(), environment)?,
                transport: Transport::new(&origin, location.cacert.clone())?,
                call_time_max: S3_CALL_TIME_MAX,
                bucket,
            })
        };
        open().map_err(Error::Settings)
    }

    fn key(&self, name: &str) -> Result<String, Error> {
        let is_sound = name.split('/').all(|part| !part.is_empty() && !part.starts_with('.'));
        if is_sound { Ok(format!("{}{name}", self.prefix)) } else { Err(Error::Name(name.into())) }
    }

    /// Sends a request until the server answers it for good. `None`: there is no such key.
    fn call(
        &self,
        (action, name): (&'static str, &str),
        request: &dyn Fn(&Credentials) -> http::Result<Request<Bytes>>,
    ) -> Result<Option<Bytes>, Error> {
        let failed = |why| self.error(action, name, why);
        let (begun, mut pause, mut attempts) = (Instant::now(), FIRST_PAUSE, 0);
        loop {
            let request = request(&self.credentials.load().map_err(failed)?);
            let request = request.map_err(|error| failed(error.to_string()))?;
            let left = self.call_time_max.saturating_sub(begun.elapsed());
            let why = match self.transport.send(request, left) {
                Ok(response) if response.status().is_success() => {
                    return Ok(Some(response.into_body()));
                }
                Ok(response) if is_absent(&response) => return Ok(None),
                Ok(response) if refusal::is_transient(&response) => refusal::explain(&response),
                Ok(response) => return Err(failed(refusal::explain(&response))),
                Err(Failure::TooLarge) => return Err(Error::TooLarge(name.to_owned())),
                Err(Failure::Broken(why)) => why,
            };
            attempts += 1;
            if attempts == S3_ATTEMPTS_MAX || begun.elapsed() + pause >= self.call_time_max {
                return Err(failed(format!("{why} (attempts: {attempts})")));
            }
            thread::sleep(pause);
            pause *= 2;
        }
    }

    fn error(&self, action: &'static str, name: &str, why: String) -> Error {
        Error::Bucket { action, name: name.to_owned(), place: self.place.clone(), why }
    }

    /// One page of keys, and the token of the next.
    fn keys(
        &self,
        (prefix, after): (&str, &str),
        token: Option<&str>,
    ) -> Result<(Vec<String>, Option<String>), Error> {
        let request = |credentials: &Credentials| {
            let mut action = self.bucket.list_objects_v2(Some(credentials));
            action.with_prefix(format!("{}{prefix}", self.prefix));
            if let Some(token) = token {
                action.with_continuation_token(token.to_owned());
            } else if !after.is_empty() {
                action.with_start_after(format!("{}{after}", self.prefix));
            }
            Request::get(action.sign(SIGNATURE_TIME).as_str()).body(Bytes::new())
        };
        let body = self.call(("list", prefix), &request)?.unwrap_or_default();
        let text = str::from_utf8(&body).ok().filter(|text| text.contains("<ListBucketResult"));
        let listing = text.and_then(|text| ListObjectsV2::parse_response(text).ok());
        let unusable = || self.error("list", prefix, "the answer is no listing of S3".into());
        let listing = listing.ok_or_else(unusable)?;
        let token = listing.next_continuation_token.filter(|token| !token.is_empty());
        if token.is_none() && refusal::element(&body, "IsTruncated") == Some("true") {
            return Err(unusable());
        }

        Ok((listing.contents.into_iter().map(|object| object.key).collect(), token))
    }
}

impl Target for S3 {
    fn put(&self, name: &str, content: Bytes) -> Result<(), Error> {
        // The signature does not cover the body, so the server checks this.
        let (key, digest) = (self.key(name)?, BASE64.encode(Md5::digest(&content)));
        let request = |credentials: &Credentials| {
            let mut action = self.bucket.put_object(Some(credentials), &key);
            action.headers_mut().insert("content-md5", digest.as_str());
            Request::put(action.sign(SIGNATURE_TIME).as_str())
                .header("content-md5", &digest)
                .header("content-length", content.len())
                .body(content.clone())
        };
        let lost = || self.error("write", name, "the server answers NoSuchKey".into());
        self.call(("write", name), &request)?.map(drop).ok_or_else(lost)
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        let key = self.key(name)?;
        self.call(("read", name), &|credentials| {
            let url = self.bucket.get_object(Some(credentials), &key).sign(SIGNATURE_TIME);
            Request::get(url.as_str()).body(Bytes::new())
        })
    }

    fn list(&self, prefix: &str, after: &str) -> Result<Page, Error> {
        let failed = |why: &str| Err(self.error("list", prefix, why.to_owned()));
        let mut token = None;
        for _ in 0..EMPTY_PAGES_MAX {
            let keys;
            (keys, token) = self.keys((prefix, after), token.as_deref())?;
            // Tools and consoles make empty objects whose names end with `/`, as folders.
            let names = keys.iter().filter_map(|key| key.strip_prefix(&self.prefix));
            let names = names.filter(|name| !name.is_empty() && !name.ends_with('/'));
            let names: Vec<_> = names.filter(|name| *name > after).map(str::to_owned).collect();
            if !names.is_sorted() {
                return failed("the server does not list names in order, which the archive needs");
            }
            if !names.is_empty() || token.is_none() {
                return Ok(Page { names, is_truncated: token.is_some() });
            }
        }
        failed("the server gives only empty pages")
    }

    fn delete(&self, name: &str) -> Result<(), Error> {
        let key = self.key(name)?;
        let request = |credentials: &Credentials| {
            let url = self.bucket.delete_object(Some(credentials), &key).sign(SIGNATURE_TIME);
            Request::builder().method(Method::DELETE).uri(url.as_str()).body(Bytes::new())
        };
        self.call(("remove", name), &request).map(drop)
    }
}

/// Any other 404 is about the bucket, or comes from a server that is not S3.
fn is_absent(response: &Response<Bytes>) -> bool {
    response.status() == StatusCode::NOT_FOUND && refusal::code(response) == Some("NoSuchKey")
}
