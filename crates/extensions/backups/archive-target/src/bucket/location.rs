//! `SCHEME://BUCKET[/PREFIX][?NAME=VALUE&…]`.

use std::{fmt, path::PathBuf};

use http::Uri;
use percent_encoding::percent_decode_str;

/// Looks up a variable of the environment.
pub(crate) type Environment<'a> = dyn Fn(&str) -> Option<String> + 'a;

/// The protocol of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Service {
    S3,
    Google,
    Azure,
}

impl Service {
    pub(crate) fn of_scheme(scheme: &str) -> Option<Self> {
        [Self::S3, Self::Google, Self::Azure].into_iter().find(|it| it.scheme() == scheme)
    }

    pub(super) fn scheme(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Google => "gs",
            Self::Azure => "az",
        }
    }

    fn own_settings(self) -> &'static str {
        match self {
            Self::S3 => {
                "region=NAME, style=path|virtual, credentials=FILE, \
                 sse=AES256|aws:kms|aws:kms:dsse, sse-kms-key=ID"
            }
            Self::Google => "credentials=FILE",
            Self::Azure => "account=NAME",
        }
    }
}

/// A bucket, and the way to it. It holds no secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketLocation {
    pub(super) service: Service,
    pub(super) bucket: String,
    /// Empty, or ends with `/`.
    pub(super) prefix: String,
    pub(super) settings: Box<Settings>,
}

/// The text after `?`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Settings {
    /// It does not end with `/`.
    pub(super) endpoint: Option<String>,
    pub(super) region: Option<String>,
    pub(super) account: Option<String>,
    pub(super) is_virtual_host: Option<bool>,
    pub(super) credentials: Option<PathBuf>,
    /// The machine's metadata service gives the credentials.
    pub(super) asks_instance: bool,
    pub(super) cacert: Option<PathBuf>,
    pub(super) uses_proxy: Option<bool>,
    pub(super) sse: Option<String>,
    pub(super) sse_kms_key: Option<String>,
}

impl BucketLocation {
    /// Parses the text after `://`. No error quotes a value, which may be a misplaced secret.
    pub(crate) fn parse(service: Service, text: &str) -> Result<Self, String> {
        let (path, query) = text.split_once('?').unwrap_or((text, ""));
        let path = path.strip_suffix('/').unwrap_or(path);
        if !path.split('/').all(is_plain) {
            return Err(format!(
                "expected {}://BUCKET/PREFIX, with letters, digits and `-_.` in each part",
                service.scheme()
            ));
        }
        let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
        let prefix = if prefix.is_empty() { String::new() } else { format!("{prefix}/") };
        let settings = Box::new(Settings::parse(service, query)?);
        Ok(Self { service, bucket: bucket.to_owned(), prefix, settings })
    }
}

impl Settings {
    fn parse(service: Service, query: &str) -> Result<Self, String> {
        let mut settings = Self::default();
        let is_s3 = service == Service::S3;
        for setting in query.split('&').filter(|setting| !setting.is_empty()) {
            let (name, value) = setting.split_once('=').unwrap_or(("", ""));
            let value = percent_decode_str(value).decode_utf8_lossy().into_owned();
            match (name, value.as_str()) {
                ("endpoint", text) => settings.endpoint = Some(checked_endpoint(service, text)?),
                ("cacert", path) if !path.is_empty() => settings.cacert = Some(path.into()),
                ("identity", "instance") => settings.asks_instance = true,
                ("proxy", "env" | "none") => settings.uses_proxy = Some(value == "env"),
                ("credentials", path) if service != Service::Azure && !path.is_empty() => {
                    settings.credentials = Some(path.into());
                }
                ("account", account) if service == Service::Azure && is_plain(account) => {
                    settings.account = Some(value);
                }
                ("region", region) if is_s3 && is_plain(region) => settings.region = Some(value),
                ("style", "path" | "virtual") if is_s3 => {
                    settings.is_virtual_host = Some(value == "virtual");
                }
                ("sse", "AES256" | "aws:kms" | "aws:kms:dsse") if is_s3 => {
                    settings.sse = Some(value);
                }
                ("sse-kms-key", key) if is_s3 && is_visible(key) => {
                    settings.sse_kms_key = Some(value);
                }
                _ => {
                    return Err(format!(
                        "after `?`, the {}:// target takes endpoint=URL, {}, identity=instance, \
                         proxy=env|none and cacert=FILE, joined by `&`",
                        service.scheme(),
                        service.own_settings()
                    ));
                }
            }
        }
        if settings.asks_instance && settings.credentials.is_some() {
            return Err("give the target either credentials=FILE or identity=instance".into());
        }
        let has_kms = settings.sse.as_ref().is_some_and(|sse| sse.starts_with("aws:kms"));
        if settings.sse_kms_key.is_some() && !has_kms {
            return Err("sse-kms-key needs sse=aws:kms or sse=aws:kms:dsse".into());
        }
        Ok(settings)
    }
}

/// The URL without its settings.
impl fmt::Display for BucketLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let url = format!("{}://{}/{}", self.service.scheme(), self.bucket, self.prefix);
        f.write_str(url.trim_end_matches('/'))
    }
}

pub(super) fn is_plain(part: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    !part.is_empty() && !part.starts_with('.') && part.bytes().all(is_allowed)
}

/// Whether the text can stand in a header.
pub(super) fn is_visible(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| (b' '..=b'~').contains(&byte))
}

/// Only Azure's may have a path, in which its emulators expect the account.
pub(super) fn checked_endpoint(service: Service, text: &str) -> Result<String, String> {
    let uri = text.parse::<Uri>().ok().filter(|_| !text.contains(['@', '?', '#']));
    let is_sound = uri.is_some_and(|uri| {
        matches!(uri.scheme_str(), Some("http" | "https"))
            && (uri.path() == "/" || service == Service::Azure)
    });
    let url = reqwest::Url::parse(text).ok().filter(|_| is_sound);
    let url = url.ok_or("an endpoint is https://HOST[:PORT] or http://HOST[:PORT]")?;
    Ok(url.as_str().trim_end_matches('/').to_owned())
}
