//! Folders on the disk in memory, where a folder exists as long as it holds a file.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use quorate_vfs::{MemoryVfs, Vfs};

use crate::{DiskFigures, Volumes, volumes::sync_parent};

/// The files below `dir`, relative to it, with their sizes.
fn files_below(disk: &MemoryVfs, dir: &Path) -> impl Iterator<Item = (PathBuf, u64)> {
    let files = disk.files().into_iter();
    files.filter_map(move |(path, bytes)| Some((path.strip_prefix(dir).ok()?.to_owned(), bytes)))
}

impl Volumes for MemoryVfs {
    fn measure(&self, dir: &Path) -> Option<DiskFigures> {
        let free_bytes = self.free_bytes(dir)?;
        Some(DiskFigures { total_bytes: free_bytes + self.bytes_in(Path::new("")), free_bytes })
    }

    fn exists(&self, path: &Path) -> bool {
        files_below(self, path).next().is_some()
    }

    fn entries(&self, dir: &Path) -> Vec<PathBuf> {
        let paths = files_below(self, dir).filter_map(|(it, _)| Some(dir.join(it.iter().next()?)));
        paths.collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn bytes_in(&self, dir: &Path) -> u64 {
        files_below(self, dir).map(|(_, bytes)| bytes).sum()
    }

    /// Unlike on a real disk, an injected fault can leave some files in both folders.
    fn rename_folder(&self, from: &Path, to: &Path) -> io::Result<()> {
        for (file, _) in files_below(self, from) {
            self.put(&to.join(&file), &self.content(&from.join(&file)).unwrap_or_default());
        }
        self.remove_folder(from)
    }

    fn remove_folder(&self, dir: &Path) -> io::Result<()> {
        let mut paths = files_below(self, dir).map(|(file, _)| dir.join(file));
        paths.try_for_each(|path| self.remove(&path).and_then(|()| sync_parent(self, &path)))
    }
}
