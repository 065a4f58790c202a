//! A value that is parsed from files, and parsed again when their content changes.
//!
//! Modification times and sizes are unreliable: `cp -p`, `rsync -t` and reproducible images
//! preserve them.

use std::{
    error::Error,
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::TlsError;

/// The largest file of certificates, keys or revocation lists.
pub(crate) const FILE_BYTES_MAX: u64 = 64 << 20;

/// A file as it was read.
#[derive(PartialEq, Eq)]
pub(crate) struct File {
    pub(crate) path: PathBuf,
    pub(crate) bytes: Vec<u8>,
}

impl File {
    /// An error about this file's content.
    pub(crate) fn error(&self, what: &impl ToString) -> TlsError {
        TlsError::Content { path: self.path.clone(), what: what.to_string() }
    }
}

type Parse<T, const N: usize> = dyn Fn(&[File; N]) -> Result<T, TlsError> + Send;

/// The value parsed from `N` files when they were last usable.
pub(crate) struct Watched<T, const N: usize> {
    pub(crate) value: Arc<T>,
    /// The reason that the current files are unusable.
    pub(crate) problem: Option<String>,
    paths: [PathBuf; N],
    parse: Box<Parse<T, N>>,
    /// The outcome of the last reading; `None` for pipes, which can be read only once.
    seen: Option<Result<[File; N], String>>,
}

impl<T, const N: usize> Watched<T, N> {
    pub(crate) fn open(
        paths: [PathBuf; N],
        parse: impl Fn(&[File; N]) -> Result<T, TlsError> + Send + 'static,
    ) -> Result<Self, TlsError> {
        let has_pipe = paths.iter().any(|path| is_special(path));
        let files = read_all(&paths)?;
        let value = Arc::new(parse(&files)?);
        let parse = Box::new(parse);
        Ok(Self { value, problem: None, paths, parse, seen: (!has_pipe).then_some(Ok(files)) })
    }

    /// Reads the files again. Returns whether they have changed.
    pub(crate) fn refresh(&mut self) -> bool {
        let Some(seen) = &mut self.seen else { return false };
        let files = match self.paths.iter().find(|path| is_special(path)) {
            // Opening a pipe would wait for its writer.
            Some(path) => Err(format!("{} is not a regular file", path.display())),
            None => read_all(&self.paths).map_err(|error| with_cause(&error)),
        };
        if files == *seen {
            return false;
        }
        *seen = files;
        let parse = |files| (self.parse)(files).map_err(|error| with_cause(&error));
        match seen.as_ref().map_err(String::clone).and_then(parse) {
            Ok(value) => (self.value, self.problem) = (Arc::new(value), None),
            Err(problem) => self.problem = Some(problem),
        }
        true
    }
}

fn is_special(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|metadata| !metadata.is_file())
}

fn read_all<const N: usize>(paths: &[PathBuf; N]) -> Result<[File; N], TlsError> {
    let mut files = paths.clone().map(|path| File { path, bytes: Vec::new() });
    for File { path, bytes } in &mut files {
        *bytes = read(path).map_err(|source| TlsError::Io { path: path.clone(), source })?;
    }
    Ok(files)
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("it has more than {FILE_BYTES_MAX} bytes")));
    }
    Ok(bytes)
}

fn with_cause(error: &TlsError) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}
