//! Where a continuous backup is kept: a [`Target`] holds small objects by name.
//!
//! [`TargetUrl`] opens one, and [`Bounded`] gives its calls a deadline. The crate does not know
//! what the objects hold.

mod bounded;
mod bucket;
mod directory;
mod parallel;
mod url;

use std::{fmt::Debug, io, path::PathBuf, time::Duration};

use bytes::Bytes;

pub use crate::{
    bounded::Bounded, bucket::BucketLocation, directory::Directory, parallel::ReadAhead,
    url::TargetUrl,
};

/// The largest object that is read. Writers aim at a few MiB, but never split a request.
pub const OBJECT_BYTES_MAX: u64 = 256 << 20;

/// Objects by name. A name is a path with `/`, whose parts are not empty and do not begin with a
/// dot. Every call blocks, and sees the effect of all calls that returned before it.
pub trait Target: Debug + Send + Sync {
    /// Stores an object durably. Readers see all of it or none. A name stands for one content, so a
    /// target that has the object already may keep its own.
    fn put(&self, name: &str, content: Bytes) -> Result<(), Error>;

    /// The object of that name, if there is one.
    fn get(&self, name: &str) -> Result<Option<Bytes>, Error>;

    /// The first names that begin with `prefix` and sort after `after`.
    fn list(&self, prefix: &str, after: &str) -> Result<Page, Error>;

    /// Removes an object. It is no error if there is none.
    fn delete(&self, name: &str) -> Result<(), Error>;

    /// Hints that these objects will be read in this order. While the result is held, a target may
    /// read them in parallel, and answer [`get`](Self::get) with what it found then.
    fn read_ahead(&self, _names: Vec<String>) -> ReadAhead {
        ReadAhead::default()
    }

    /// All names that begin with `prefix`, ascending. A target may list the stretches between the
    /// ascending `splits` in parallel. They need not be names of objects.
    fn list_split(&self, prefix: &str, _splits: &[String]) -> Result<Vec<String>, Error> {
        all_pages(|after| self.list(prefix, after), "")
    }

    /// Whether it ends a call by itself once the other side is silent, so that it needs no deadline
    /// which would also end a slow transfer.
    fn times_out(&self) -> bool {
        false
    }
}

/// A part of a listing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Whole names, ascending.
    pub names: Vec<String>,
    /// More names follow the last one.
    pub is_truncated: bool,
}

/// A failed call of a [`Target`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The file system refused.
    #[error("{action} {}", path.display())]
    Io {
        /// The operation, as a verb.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// A call to a bucket has failed.
    #[error("{action} {name:?} in {place}: {why}")]
    Bucket {
        /// The operation, as a verb.
        action: &'static str,
        /// The object, or the prefix of a listing.
        name: String,
        /// The bucket and its endpoint.
        place: String,
        /// The cause, with its remedy if one is known.
        why: String,
    },
    /// The target works, but these credentials may not do this.
    #[error("{action} {name:?} in {place}: {why}")]
    Denied {
        /// The operation, as a verb.
        action: &'static str,
        /// The object, or the prefix of a listing.
        name: String,
        /// The bucket and its endpoint, or the directory.
        place: String,
        /// The target's answer, with the remedy.
        why: String,
    },
    /// The object exists, but cannot be read until it is brought back from cold storage.
    #[error("{name:?} in {place}: {why}")]
    Cold {
        /// The object.
        name: String,
        /// The bucket and its endpoint.
        place: String,
        /// The target's answer, with the remedy.
        why: String,
    },
    /// A bucket's endpoint, credentials or CAs are missing or unusable.
    #[error("{0}")]
    Settings(String),
    /// The text is not the name of an object.
    #[error("{0:?} is not the name of an object")]
    Name(String),
    /// The object is larger than [`OBJECT_BYTES_MAX`].
    #[error("the object {0} has more than {OBJECT_BYTES_MAX} bytes")]
    TooLarge(String),
    /// The call, or an earlier one, has not returned in this time.
    #[error("the target has not answered within {0:?}")]
    Hangs(Duration),
    /// The thread for a call could not be started, or has panicked.
    #[error("run a call of the target")]
    Thread(#[source] io::Error),
}

/// All names that begin with `prefix` and sort after `after`, ascending.
pub fn list_all(target: &dyn Target, prefix: &str, after: &str) -> Result<Vec<String>, Error> {
    all_pages(|after| target.list(prefix, after), after)
}

/// Shows `visit` all names in `folder`, ascending and without the folder. It holds one page.
pub fn visit_all(
    target: &dyn Target,
    folder: &str,
    visit: &mut dyn FnMut(&str),
) -> Result<(), Error> {
    let mut after = String::new();
    loop {
        let Page { mut names, is_truncated } = target.list(folder, &after)?;
        names.iter().filter_map(|name| name.strip_prefix(folder)).for_each(&mut *visit);
        match names.pop().filter(|_| is_truncated) {
            Some(last) => after = last,
            None => return Ok(()),
        }
    }
}

fn all_pages(
    list: impl Fn(&str) -> Result<Page, Error>,
    after: &str,
) -> Result<Vec<String>, Error> {
    let mut names: Vec<String> = Vec::new();
    loop {
        let page = list(names.last().map_or(after, String::as_str))?;
        let is_last = !page.is_truncated || page.names.is_empty();
        names.extend(page.names);
        if is_last {
            return Ok(names);
        }
    }
}
