//! A temporary file without a name, so that a killed process leaves none of its plaintext behind.

use std::{fs::File, io, os::unix::fs::FileExt, path::Path};

use quorate_vfs::{Open, RealVfs, Vfs, VfsFile};

/// The file, and a disk on which it can be read at [`Self::PATH`].
#[derive(Debug)]
pub(super) struct UnnamedFile(File);

impl UnnamedFile {
    /// What messages call it.
    pub(super) const PATH: &str = "the archive's full backup";

    pub(super) fn create_in(dir: &Path) -> io::Result<Self> {
        tempfile::tempfile_in(dir).map(Self)
    }

    pub(super) fn file(&self) -> &File {
        &self.0
    }
}

impl Vfs for UnnamedFile {
    quorate_vfs::forward_vfs!(
        self => RealVfs;
        create_dir_all, list, rename, remove, sync_dir, random, free_bytes, lock
    );

    fn open(&self, path: &Path, open: Open) -> io::Result<Box<dyn VfsFile>> {
        if path == Path::new(Self::PATH) {
            Ok(Box::new(Self(self.0.try_clone()?)))
        } else {
            RealVfs.open(path, open)
        }
    }
}

impl VfsFile for UnnamedFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.read_at(buffer, offset)
    }

    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn write_all_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn allocate(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }
}
