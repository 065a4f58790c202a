//! The text by which flags and commands name a target.

use std::{path::PathBuf, sync::Arc};

use crate::{Directory, Error, Target};

/// A target's location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TargetUrl {
    /// A path.
    Directory(PathBuf),
}

impl TargetUrl {
    /// Parses a path.
    ///
    /// # Errors
    /// The reason, for the operator.
    pub fn parse(text: &str) -> Result<Self, String> {
        match text.split_once("://") {
            Some((scheme, _)) => Err(format!("{scheme}:// is not supported: give a directory")),
            None if text.is_empty() => Err("the target is empty: give a directory".to_owned()),
            None => Ok(Self::Directory(text.into())),
        }
    }

    /// Prepares the target for calls, without making one.
    pub fn open(&self) -> Result<Arc<dyn Target>, Error> {
        match self {
            Self::Directory(path) => Ok(Arc::new(Directory::new(path.clone()))),
        }
    }
}
