//! Reading key files, and making files and directories without overwriting any.

use std::{
    convert::Infallible,
    fmt::Display,
    fs::{self, File, OpenOptions},
    io::{self, Read, Write},
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::Path,
};

use zeroize::Zeroizing;

use crate::{pki::PkiError, signing::RootPublicKey};

/// The largest file of a key or a key certificate that is read.
pub const KEY_FILE_BYTES_MAX: usize = 64 << 10;
/// The largest file of a root's public key. It holds a cluster's 1,024 revocations with their
/// certificates, also under a post-quantum root.
pub(crate) const ROOT_FILE_BYTES_MAX: usize = 32 << 20;

/// The read permission of a file.
#[derive(Clone, Copy)]
pub(crate) enum Access {
    Owner = 0o600,
    All = 0o644,
}

/// Reads a PEM file and gives its text to `parse`. Errors name the file and do not quote it.
pub fn read_key_file<T, E: Display>(
    path: &Path,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<T, PkiError> {
    read_up_to(path, KEY_FILE_BYTES_MAX, parse)
}

/// Reads the file of `--trusted-root-file`: a root's public key, and its revocations.
pub fn read_root_file(path: &Path) -> Result<RootPublicKey, PkiError> {
    read_up_to(path, ROOT_FILE_BYTES_MAX, RootPublicKey::from_pem)
}

/// Adds sections to a root's file, which is replaced whole and durably.
pub(crate) fn extend_root_file(path: &Path, sections: &str) -> Result<(), PkiError> {
    let before = read_up_to(path, ROOT_FILE_BYTES_MAX - sections.len(), |text| {
        Ok::<_, Infallible>(text.trim_end().to_owned())
    })?;
    let replace = || {
        let mut draft = tempfile::NamedTempFile::new_in(parent(path))?;
        write!(draft, "{before}\n{sections}")?;
        draft.as_file().set_permissions(fs::metadata(path)?.permissions())?;
        draft.as_file().sync_all()?;
        Ok(draft.persist(path)?)
    };
    replace().map_err(failed("write", path))?;
    sync(parent(path))
}

/// Waits until no other process has locked `path`, and locks it until the result is dropped.
pub(crate) fn lock(path: &Path) -> Result<File, PkiError> {
    File::open(path).and_then(|file| file.lock().map(|()| file)).map_err(failed("lock", path))
}

fn read_up_to<T, E: Display>(
    path: &Path,
    bytes_max: usize,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<T, PkiError> {
    let mut bytes = Zeroizing::new(Vec::with_capacity(KEY_FILE_BYTES_MAX + 1));
    File::open(path)
        .and_then(|file| file.take(bytes_max as u64 + 1).read_to_end(&mut bytes))
        .map_err(failed("read", path))?;
    let content = |what| PkiError::Content { path: path.to_owned(), what };
    if bytes.len() > bytes_max {
        return Err(content(format!("it has more than {bytes_max} bytes")));
    }
    parse(&Zeroizing::new(quorate_text::decode_lossy(&bytes)))
        .map_err(|error| content(error.to_string()))
}

pub(crate) fn create_file(path: &Path, text: &str, access: Access) -> Result<(), PkiError> {
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(access as u32)
        .open(path)
        .map_err(failed("create", path))?;
    file.write_all(text.as_bytes())
        .and_then(|()| file.sync_all())
        .map_err(failed("write", path))?;
    sync(parent(path))
}

/// Has `fill` write into a temporary directory for its owner only, which then becomes `path`.
pub(crate) fn create_directory<T>(
    path: &Path,
    fill: impl FnOnce(&Path) -> Result<T, PkiError>,
) -> Result<T, PkiError> {
    if path.is_file() || fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(PkiError::Exists(path.to_owned()));
    }
    let parent = parent(path);
    fs::create_dir_all(parent).map_err(failed("create", parent))?;
    let mut draft = tempfile::Builder::new()
        .prefix(".pki-")
        .permissions(fs::Permissions::from_mode(0o700))
        .tempdir_in(parent)
        .map_err(failed("create", path))?;
    let made = fill(draft.path())?;
    sync(draft.path())?;
    // A rename replaces an empty directory, and nothing else.
    fs::rename(draft.path(), path).map_err(failed("create", path))?;
    draft.disable_cleanup(true);
    sync(parent)?;
    Ok(made)
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn sync(directory: &Path) -> Result<(), PkiError> {
    File::open(directory).and_then(|it| it.sync_all()).map_err(failed("sync", directory))
}

fn failed(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> PkiError {
    let path = path.to_owned();
    move |source| {
        if matches!(source.kind(), io::ErrorKind::AlreadyExists | io::ErrorKind::DirectoryNotEmpty)
        {
            return PkiError::Exists(path);
        }
        PkiError::Io { action, path, source }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_file_is_not_extended_beyond_what_verifiers_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let root = "a root of thirty-two characters.";
        fs::write(file.path(), root).unwrap();
        let sections = "r".repeat(ROOT_FILE_BYTES_MAX - 16);
        assert!(extend_root_file(file.path(), &sections).is_err());
        assert_eq!(fs::read_to_string(file.path()).unwrap(), root);
    }
}
