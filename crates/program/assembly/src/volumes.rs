//! The operations on folders and whole disks, which [`Vfs`] leaves out.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

pub use quorate_vfs::DiskFigures;
use quorate_vfs::{Open, RealVfs, Vfs};

/// The bytes that are read of a file that identifies a directory.
const SMALL_FILE_BYTES: u64 = 1 << 20;

/// A file system with folders.
pub trait Volumes: Vfs {
    /// The disk that holds `dir`, or will once it is created; `None` if it reports no size.
    fn measure(&self, dir: &Path) -> Option<DiskFigures>;

    /// Whether a file or a folder has this path.
    fn exists(&self, path: &Path) -> bool;

    /// The files and folders in `dir` that can be listed.
    fn entries(&self, dir: &Path) -> Vec<PathBuf>;

    /// The bytes of the files below `dir` that can be listed.
    fn bytes_in(&self, dir: &Path) -> u64;

    /// Renames a folder. Durable after [`Vfs::sync_dir`] on its parent.
    fn rename_folder(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Deletes a folder with all that it holds.
    fn remove_folder(&self, dir: &Path) -> io::Result<()>;
}

impl Volumes for RealVfs {
    fn measure(&self, dir: &Path) -> Option<DiskFigures> {
        Self::measure_disk(dir)
    }

    fn exists(&self, path: &Path) -> bool {
        path.exists()
    }

    fn entries(&self, dir: &Path) -> Vec<PathBuf> {
        fs::read_dir(dir).into_iter().flatten().flatten().map(|it| it.path()).collect()
    }

    fn bytes_in(&self, dir: &Path) -> u64 {
        let bytes = |entry: fs::DirEntry| {
            let found = entry.metadata().ok()?;
            Some(if found.is_dir() { self.bytes_in(&entry.path()) } else { found.len() })
        };
        fs::read_dir(dir).into_iter().flatten().flatten().filter_map(bytes).sum()
    }

    fn rename_folder(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_folder(&self, dir: &Path) -> io::Result<()> {
        fs::remove_dir_all(dir)
    }
}

/// The content of a small file.
pub fn read_small(vfs: &dyn Vfs, path: &Path) -> io::Result<Vec<u8>> {
    let file = vfs.open(path, Open::Read)?;
    let size_bytes = file.size_bytes()?.min(SMALL_FILE_BYTES);
    let mut bytes = vec![0; usize::try_from(size_bytes).unwrap_or_default()];
    file.read_exact_at(&mut bytes, 0).map(|()| bytes)
}

/// Durably creates an empty file.
pub fn create_marker(vfs: &dyn Vfs, path: &Path) -> io::Result<()> {
    vfs.open(path, Open::Create)?;
    sync_parent(vfs, path)
}

/// Makes the name `path` durable in its folder.
pub fn sync_parent(vfs: &dyn Vfs, path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |dir| vfs.sync_dir(dir))
}
