//! `s3://BUCKET[/PREFIX][?NAME=VALUE&…]`.

use std::path::PathBuf;

use http::Uri;
use percent_encoding::percent_decode_str;
use rusty_s3::{Bucket, UrlStyle};

use super::Environment;

const DEFAULT_REGION: &str = "us-east-1";

/// A bucket, and the way to it. It holds no secret.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct S3Location {
    bucket: String,
    /// Empty, or ends with `/`.
    pub(super) prefix: String,
    endpoint: Option<String>,
    region: Option<String>,
    is_virtual_host: bool,
    pub(super) credentials: Option<PathBuf>,
    pub(super) cacert: Option<PathBuf>,
}

impl S3Location {
    /// Parses the text after `s3://`. No error quotes a value, which may be a misplaced secret.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let (path, query) = text.split_once('?').unwrap_or((text, ""));
        let path = path.strip_suffix('/').unwrap_or(path);
        if !path.split('/').all(is_plain) {
            return Err(
                "expected s3://BUCKET/PREFIX, with letters, digits and `-_.` in each part".into()
            );
        }
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        let mut location = Self { bucket: bucket.to_owned(), prefix, ..Self::default() };
        for setting in query.split('&').filter(|setting| !setting.is_empty()) {
            let (name, value) = setting.split_once('=').unwrap_or(("", ""));
            let value = percent_decode_str(value).decode_utf8_lossy().into_owned();
            match (name, value.as_str()) {
                ("endpoint", _) => location.endpoint = Some(checked_endpoint(value)?),
                ("region", region) if is_plain(region) => location.region = Some(value),
                ("style", "path" | "virtual") => location.is_virtual_host = value == "virtual",
                ("credentials", path) if !path.is_empty() => {
                    location.credentials = Some(path.into());
                }
                ("cacert", path) if !path.is_empty() => location.cacert = Some(path.into()),
                _ => {
                    return Err("after `?`, an s3:// target takes endpoint=URL, region=NAME, \
                                style=path|virtual, credentials=FILE and cacert=FILE, joined by `&`"
                        .into());
                }
            }
        }
        Ok(location)
    }

    /// The endpoint, and the bucket there.
    pub(super) fn bucket(&self, environment: &Environment<'_>) -> Result<(String, Bucket), String> {
        let first = |names: [&str; 2]| names.into_iter().find_map(environment);
        let endpoint = self.endpoint.clone();
        let endpoint = endpoint.or_else(|| first(["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"])).ok_or(
            "the s3:// target has no endpoint: add ?endpoint=https://HOST, or set AWS_ENDPOINT_URL",
        )?;
        let endpoint = checked_endpoint(endpoint)?;
        let region = self.region.clone().or_else(|| first(["AWS_REGION", "AWS_DEFAULT_REGION"]));
        let region = region.unwrap_or_else(|| DEFAULT_REGION.to_owned());
        let style = if self.is_virtual_host { UrlStyle::VirtualHost } else { UrlStyle::Path };
        let invalid = |error: &dyn std::fmt::Display| format!("the endpoint {endpoint}: {error}");
        let url = endpoint.parse().map_err(|error| invalid(&error))?;
        let bucket = Bucket::new(url, style, self.bucket.clone(), region);
        Ok((endpoint.clone(), bucket.map_err(|error| invalid(&error))?))
    }
}

fn is_plain(part: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    !part.is_empty() && !part.starts_with('.') && part.bytes().all(is_allowed)
}

fn checked_endpoint(text: String) -> Result<String, String> {
    let uri = text.parse::<Uri>().ok().filter(|_| !text.contains(['@', '?', '#']));
    let is_sound = uri
        .is_some_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")) && uri.path() == "/");
    if is_sound {
        Ok(text)
    } else {
        Err("an endpoint is https://HOST[:PORT] or http://HOST[:PORT]".into())
    }
}
