//! The text by which flags and commands name a place for backups.

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use percent_encoding::percent_decode_str;

use crate::{
    BucketLocation, Directory, Error, Target,
    bucket::{Bucket, Service},
    parallel::Parallel,
};

const SERVED: &str = "give a path, s3://BUCKET, gs://BUCKET or az://CONTAINER";

/// A target's location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TargetUrl {
    /// A local path, or `file:///PATH`.
    Directory(PathBuf),
    /// `s3://`, `gs://` or `az://`.
    Bucket(BucketLocation),
}

impl TargetUrl {
    /// Parses a path, or the URL of a bucket. Anything else that begins like a URL is refused, so
    /// that a slip does not become a local folder.
    ///
    /// # Errors
    /// The reason, for the operator. It quotes only the scheme, since the rest may hold a secret.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Err(format!("the target is empty: {SERVED}"));
        }
        let Some((scheme, rest)) = quorate_text::split_scheme(text) else {
            return Ok(Self::Directory(text.into()));
        };
        let meant = scheme.trim().to_ascii_lowercase();
        let exact = rest.strip_prefix("//").filter(|_| meant == scheme);
        let problem = match (Service::of_scheme(&meant), exact) {
            (Some(service), Some(rest)) => {
                return BucketLocation::parse(service, rest).map(Self::Bucket);
            }
            (None, Some(path)) if meant == "file" && path.starts_with('/') => {
                let path = percent_decode_str(path).decode_utf8_lossy().into_owned();
                return Ok(Self::Directory(path.into()));
            }
            (Some(_), None) => format!("the URL of a bucket begins with exactly {meant}://"),
            (None, _) if meant == "file" => "the URL of a directory is file:///PATH".to_owned(),
            (None, _) if rest.starts_with("//") => {
                format!("{scheme}:// is not supported: {SERVED}")
            }
            (None, _) => format!("{scheme}: is not supported: {SERVED}"),
        };
        Err(format!("{problem}; for a local path of that name, write ./{scheme}:…"))
    }

    /// Checks the argument of a command that takes no URL.
    ///
    /// # Errors
    /// It begins like one.
    pub fn local_path(path: &Path) -> Result<(), String> {
        quorate_text::check_local_path(&path.to_string_lossy())
    }

    /// Prepares the target for calls, without making one. It reads in parallel when it is asked to.
    pub fn open(&self) -> Result<Arc<dyn Target>, Error> {
        let target: Arc<dyn Target> = match self {
            Self::Directory(path) => Arc::new(Directory::new(path.clone())),
            Self::Bucket(location) => {
                let environment = |name: &str| std::env::var(name).ok().filter(|it| !it.is_empty());
                Arc::new(Bucket::open(location, &environment)?)
            }
        };
        Ok(Arc::new(Parallel::new(target)))
    }
}

/// The path, or the URL without its settings.
impl fmt::Display for TargetUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => write!(f, "{}", path.display()),
            Self::Bucket(location) => write!(f, "{location}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_and_buckets_are_told_apart() {
        for path in ["a", "/a:b", "./s3://a", "a/b:c", "etcd-2026-12-28T14:05:00.db", "14:05"] {
            assert_eq!(TargetUrl::parse(path), Ok(TargetUrl::Directory(path.into())));
            assert_eq!(TargetUrl::local_path(Path::new(path)), Ok(()));
        }
        for (url, shown) in [
            ("file:///a%20b/c", "/a b/c"),
            ("s3://saved/prod/?region=r", "s3://saved/prod"),
            ("gs://saved", "gs://saved"),
            ("az://saved/a/b?account=own", "az://saved/a/b"),
        ] {
            assert_eq!(TargetUrl::parse(url).unwrap().to_string(), shown);
            assert!(TargetUrl::local_path(Path::new(url)).unwrap_err().contains("write ./"));
        }
    }

    #[test]
    fn slip_in_a_url_does_not_become_a_directory() {
        for (text, cause) in [
            ("s3:/secret", "exactly s3://"),
            ("s3:secret", "exactly s3://"),
            ("s3:2026-secret", "exactly s3://"),
            ("S3://secret", "exactly s3://"),
            (" gs://secret", "exactly gs://"),
            ("file://secret", "file:///PATH"),
            ("https://id:secret@host", "https:// is not supported"),
            ("host:secret", "host: is not supported"),
        ] {
            let error = TargetUrl::parse(text).unwrap_err();
            assert!(error.contains(cause) && error.contains("write ./"), "{error}");
            assert!(!error.contains("secret"), "{error}");
        }
    }
}
