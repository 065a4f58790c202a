//! A snapshot file that holds no descriptor between reads, so that many groups need few.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::RwLock;
use quorate_vfs::{Open, Vfs, VfsFile};

/// A file that is opened for each call, until it is pinned. Clones share the pin.
#[derive(Clone, Debug)]
pub(super) struct ByName(Arc<Named>);

#[derive(Debug)]
struct Named {
    vfs: Arc<dyn Vfs>,
    path: PathBuf,
    pinned: RwLock<Option<Box<dyn VfsFile>>>,
}

impl ByName {
    pub(super) fn new(vfs: &Arc<dyn Vfs>, path: &Path) -> Self {
        let vfs = Arc::clone(vfs);
        let path = path.to_owned();
        Self(Arc::new(Named { vfs, path, pinned: RwLock::default() }))
    }

    /// Keeps the file open for its remaining readers. Call it before the name is given away.
    pub(super) fn pin(&self) -> io::Result<()> {
        let mut pinned = self.0.pinned.write();
        if pinned.is_none() {
            *pinned = Some(self.0.vfs.open(&self.0.path, Open::Existing)?);
        }
        Ok(())
    }

    fn with<T>(&self, act: impl FnOnce(&dyn VfsFile) -> io::Result<T>) -> io::Result<T> {
        match &*self.0.pinned.read() {
            Some(file) => act(&**file),
            None => act(&*self.0.vfs.open(&self.0.path, Open::Existing)?),
        }
    }
}

impl VfsFile for ByName {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.with(|file| file.read_at(buffer, offset))
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.with(|file| file.write_all_at(bytes, offset))
    }

    fn size_bytes(&self) -> io::Result<u64> {
        self.with(|file| file.size_bytes())
    }

    fn set_len(&self, size_bytes: u64) -> io::Result<()> {
        self.with(|file| file.set_len(size_bytes))
    }

    fn allocate(&self, size_bytes: u64) -> io::Result<()> {
        self.with(|file| file.allocate(size_bytes))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.with(|file| file.sync_data())
    }
}
