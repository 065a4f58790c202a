//! Files that are read and replaced whole.

use std::{io, path::Path};

use super::{Open, Vfs};

/// Replaces the file at `path` atomically and durably, through a draft with the extension `new`.
///
/// # Errors
/// I/O errors. The file then has its old or its new content, and the draft may remain.
pub fn write_durably(vfs: &dyn Vfs, path: &Path, content: &[u8]) -> io::Result<()> {
    let draft = path.with_extension("new");
    let file = vfs.open(&draft, Open::Create)?;
    file.set_len(0)?;
    file.write_all_at(content, 0)?;
    file.sync_data()?;
    vfs.rename(&draft, path)?;
    path.parent().map_or(Ok(()), |dir| vfs.sync_dir(dir))
}

/// Reads the file at `path`, or its first `bytes_max` bytes.
///
/// # Errors
/// I/O errors.
pub fn read_at_most(vfs: &dyn Vfs, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let file = vfs.open(path, Open::Read)?;
    let size_bytes = usize::try_from(file.size_bytes()?).unwrap_or(usize::MAX);
    let mut content = vec![0; size_bytes.min(bytes_max)];
    file.read_exact_at(&mut content, 0)?;
    Ok(content)
}
