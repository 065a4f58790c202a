//! Measures the progress of a task by the bytes that it reads or writes, so that the crates that do
//! the work need no support for it.

use std::{
    io,
    path::Path,
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
};

use parking_lot::Mutex;
use quorate_vfs::{Open, Vfs, VfsFile};

use super::{Counts, ProgressReporter, ProgressUnit};

/// The task being measured. A file outlives it: one backup is first checked, and then loaded.
static MEASURED: Mutex<(Traffic, Weak<Counts>)> = Mutex::new((Traffic::Reads, Weak::new()));

/// The traffic that counts as progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    /// Bytes read.
    Reads,
    /// Bytes written.
    Writes,
}

/// Runs a task that reads about `total_bytes` through a [`Metered`] disk. Only one may run at a
/// time.
pub fn measure<T, E>(
    work: &str,
    total_bytes: Option<u64>,
    run: impl FnOnce() -> Result<T, E>,
) -> Result<T, E> {
    measure_by(Traffic::Reads, work, total_bytes, run)
}

/// The same, for a task whose total is that of this `traffic`.
pub fn measure_by<T, E>(
    traffic: Traffic,
    work: &str,
    total_bytes: Option<u64>,
    run: impl FnOnce() -> Result<T, E>,
) -> Result<T, E> {
    let progress = ProgressReporter::begin(work, ProgressUnit::Bytes, total_bytes);
    *MEASURED.lock() = (traffic, Arc::downgrade(&progress.counts));
    progress.end(run())
}

/// The size of a file. Errors are left to the caller that opens it.
pub fn size_bytes(path: &Path) -> Option<u64> {
    path.metadata().ok().map(|found| found.len())
}

/// The size of all files in a directory.
pub fn directory_bytes(dir: &Path) -> Option<u64> {
    dir.read_dir().ok()?.map(|entry| size_bytes(&entry.ok()?.path())).sum()
}

fn count(traffic: Traffic, bytes: usize) {
    let (counted, counts) = &*MEASURED.lock();
    if let Some(counts) = counts.upgrade().filter(|_| *counted == traffic) {
        counts.done.fetch_add(bytes as u64, Relaxed);
    }
}

/// A disk or a file whose reads and writes count for the [measured](measure) task.
#[derive(Debug)]
pub struct Metered<T>(pub T);

impl<V: Vfs> Vfs for Metered<V> {
    quorate_vfs::forward_vfs!(
        self => self.0;
        create_dir_all, list, rename, remove, sync_dir, random, free_bytes, lock
    );

    fn open(&self, path: &Path, open: Open) -> io::Result<Box<dyn VfsFile>> {
        Ok(Box::new(Metered(self.0.open(path, open)?)))
    }
}

impl VfsFile for Metered<Box<dyn VfsFile>> {
    quorate_vfs::forward_vfs!(self => self.0; size_bytes, set_len, allocate, sync_data);

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.0.read_at(buffer, offset).inspect(|bytes| count(Traffic::Reads, *bytes))
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset).inspect(|()| count(Traffic::Writes, bytes.len()))
    }
}
