//! The text by which flags and commands name a target.

use std::{path::PathBuf, sync::Arc};

use crate::{Directory, Error, S3Location, Target, s3::S3};

/// A target's location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TargetUrl {
    /// A path.
    Directory(PathBuf),
    /// `s3://BUCKET/PREFIX?endpoint=URL`.
    S3(S3Location),
}

impl TargetUrl {
    /// Parses a path, or the URL of a bucket.
    ///
    /// # Errors
    /// The reason, for the operator.
    pub fn parse(text: &str) -> Result<Self, String> {
        match text.split_once("://") {
            Some(("s3", rest)) => S3Location::parse(rest).map(Self::S3),
            Some((scheme, _)) => {
                Err(format!("{scheme}:// is not supported: give a directory or s3://BUCKET"))
            }
            None if text.is_empty() => {
                Err("the target is empty: give a directory or s3://BUCKET".to_owned())
            }
            None => Ok(Self::Directory(text.into())),
        }
    }

    /// Prepares the target for calls, without making one.
    pub fn open(&self) -> Result<Arc<dyn Target>, Error> {
        match self {
            Self::Directory(path) => Ok(Arc::new(Directory::new(path.clone()))),
            Self::S3(location) => {
                let environment = |name: &str| std::env::var(name).ok().filter(|it| !it.is_empty());
                Ok(Arc::new(S3::open(location, &environment)?))
            }
        }
    }
}
