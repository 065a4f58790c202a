//! An encrypted file for readers that take a [`Vfs`].

use std::{
    io::{self, Read, Seek, SeekFrom},
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use quorate_vfs::{Open, RealVfs, Vfs, VfsFile};

use crate::AgeFile;

/// The real disk, on which one path reads as the plaintext of an encrypted file.
#[derive(Debug)]
pub struct DecryptingVfs {
    path: PathBuf,
    file: Arc<Mutex<AgeFile>>,
}

impl DecryptingVfs {
    /// Serves `file` under `path`.
    pub fn new(path: &Path, file: AgeFile) -> Self {
        Self { path: path.to_owned(), file: Arc::new(Mutex::new(file)) }
    }
}

impl Vfs for DecryptingVfs {
    quorate_vfs::forward_vfs!(
        self => RealVfs;
        create_dir_all, list, rename, remove, sync_dir, random, free_bytes, lock
    );

    fn open(&self, path: &Path, open: Open) -> io::Result<Box<dyn VfsFile>> {
        if path == self.path {
            Ok(Box::new(Plaintext(Arc::clone(&self.file))))
        } else {
            RealVfs.open(path, open)
        }
    }
}

#[derive(Debug)]
struct Plaintext(Arc<Mutex<AgeFile>>);

impl VfsFile for Plaintext {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut file = self.0.lock();
        file.seek(SeekFrom::Start(offset))?;
        file.read(buffer)
    }

    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.0.lock().size_bytes())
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
