//! A file system that never syncs: `--unsafe-no-fsync`.
//!
//! Writes survive a crash of the process, but not of the machine. For tests and disposable
//! clusters.

use std::{io, path::Path};

use quorate_vfs::{Open, RealVfs, Vfs, VfsFile};

/// The system's files, never synced.
#[derive(Debug)]
pub(crate) struct UnsyncedVfs;

impl Vfs for UnsyncedVfs {
    quorate_vfs::forward_vfs!(self => RealVfs; list, rename, remove, free_bytes, random, lock);

    fn open(&self, path: &Path, open: Open) -> io::Result<Box<dyn VfsFile>> {
        Ok(Box::new(UnsyncedFile(RealVfs.open(path, open)?)))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        std::fs::create_dir_all(dir)
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Debug)]
struct UnsyncedFile(Box<dyn VfsFile>);

impl VfsFile for UnsyncedFile {
    quorate_vfs::forward_vfs!(
        self => self.0;
        read_at, read_vec_at, read_cached_at, prefetch, write_all_at, write_parts_at, size_bytes,
        set_len, allocate
    );

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }
}
