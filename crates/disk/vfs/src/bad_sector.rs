//! A disk with one byte that cannot be read, for tests.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{Open, Vfs, VfsFile, unreadable::unreadable};
use crate::platform::MEDIUM_ERRORS;

/// Fails every read of one byte of one file, as [`RealVfs`](super::RealVfs) reports a bad sector.
#[derive(Debug)]
pub struct BadSectorVfs {
    inner: Arc<dyn Vfs>,
    path: PathBuf,
    offset: u64,
}

impl BadSectorVfs {
    /// Wraps `inner`, making the byte at `offset` of the file at `path` unreadable.
    pub fn new(inner: Arc<dyn Vfs>, path: &Path, offset: u64) -> Self {
        Self { inner, path: path.to_owned(), offset }
    }
}

impl Vfs for BadSectorVfs {
    fn open(&self, path: &Path, open: Open) -> io::Result<Box<dyn VfsFile>> {
        let file = self.inner.open(path, open)?;
        Ok(if path == self.path { Box::new(BadSectorFile(file, self.offset)) } else { file })
    }

    crate::forward_vfs!(self => self.inner; create_dir_all, list, rename, remove, sync_dir, random, free_bytes, lock);
}

#[derive(Debug)]
struct BadSectorFile(Box<dyn VfsFile>, u64);

impl VfsFile for BadSectorFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let bytes = self.0.read_at(buffer, offset)?;
        if (offset..offset + bytes as u64).contains(&self.1) {
            return Err(unreadable(offset, io::Error::from_raw_os_error(MEDIUM_ERRORS[0])));
        }
        Ok(bytes)
    }

    crate::forward_vfs!(self => self.0; write_all_at, size_bytes, set_len, allocate, sync_data);
}
