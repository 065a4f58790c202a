//! The file system interface of the log and the engine, backed by a real disk or by an in-memory
//! one that injects crashes and faults.
//!
//! The guarantees of every implementation, and all that callers may rely on:
//!
//! - A write is readable at once through every handle, and durable only after a successful
//!   [`VfsFile::sync_data`] on the file.
//! - A name (created, renamed, removed) is durable only after a successful [`Vfs::sync_dir`] on its
//!   directory.
//! - Before that, a crash may keep any part of it, or nothing.
//! - A failed sync is fatal: what it should have made durable may be lost although later syncs
//!   succeed, as on Linux, where the failed pages are marked clean (Rebello et al., "Can
//!   Applications Recover from fsync Failures?", ATC 2020).
//!
//! Left out: asynchronous I/O, memory maps, permissions, links, and files that grow under two
//! writers.

mod bad_sector;
mod crash;
pub mod disk_wait;
mod faults;
mod forward;
mod memory;
mod overlay;
mod platform;
mod real;
mod recording;
mod small_file;
mod unreadable;

use std::{fmt, io, path::Path};

pub use self::{
    bad_sector::BadSectorVfs,
    crash::CrashStyle,
    faults::{Call, Counts, Faults},
    memory::MemoryVfs,
    overlay::OverlayVfs,
    platform::DiskFigures,
    real::{RealVfs, write_zeroes},
    recording::{Recorded, RecordingVfs, Replay},
    small_file::{read_at_most, write_durably},
    unreadable::{UNREADABLE_SECTOR, file_error, is_readable, unreadable_at},
};

/// The mode in which a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Open {
    /// It has to exist, and is only read.
    Read,
    /// It has to exist.
    Existing,
    /// It is created when it does not exist.
    Create,
    /// It must not exist.
    CreateNew,
}

/// A file system.
pub trait Vfs: fmt::Debug + Send + Sync {
    /// Opens the file at `path`. A new name is durable after [`Vfs::sync_dir`].
    ///
    /// # Errors
    /// I/O errors; `NotFound` and `AlreadyExists` as [`Open`] says.
    fn open(&self, path: &Path, open: Open) -> io::Result<Box<dyn VfsFile>>;

    /// Durably creates `dir` and its missing parents, accessible only to their owner. The name of
    /// an existing directory is synced too, since its creator may not have done so.
    ///
    /// # Errors
    /// I/O errors; `NotADirectory` when something else has the name.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Names of the files in `dir`, sorted. Directories in it are left out.
    ///
    /// # Errors
    /// I/O errors.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Atomically renames `from` to `to`, replacing any existing file. Durable after
    /// [`Vfs::sync_dir`]; a crash before that leaves either the old state or the new one. Both are
    /// in the same directory.
    ///
    /// # Errors
    /// I/O errors.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes the file at `path`. Durable after [`Vfs::sync_dir`].
    ///
    /// # Errors
    /// I/O errors.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes the names in `dir` durable.
    ///
    /// # Errors
    /// Any error is fatal.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// An unguessable number. Formats salt their checksums with it, so that client data is never
    /// mistaken for structure. The in-memory disk derives it from a seed.
    ///
    /// # Errors
    /// I/O errors.
    fn random(&self) -> io::Result<u64>;

    /// The free space in a directory, in bytes, if known.
    fn free_bytes(&self, _dir: &Path) -> Option<u64> {
        None
    }

    /// Takes the lock file at `path` for this process until the returned guard is dropped.
    ///
    /// # Errors
    /// `WouldBlock` when it is already locked.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn VfsLock>>;
}

/// An open file. Offsets and lengths are bytes.
pub trait VfsFile: fmt::Debug + Send + Sync {
    /// Reads into `buffer` from `offset` on; returns the byte count, which is 0 only at the end of
    /// the file. May read less than is available; [`VfsFile::read_exact_at`] does not.
    ///
    /// # Errors
    /// I/O errors. [`unreadable_at`] recognises a bad sector.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Fills `buffer` from `offset` on, unless that may wait for the disk. Returns whether it did.
    /// By default it is an ordinary read.
    ///
    /// # Errors
    /// As [`VfsFile::read_exact_at`].
    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        self.read_exact_at(buffer, offset).map(|()| true)
    }

    /// Starts reading a range into the system's cache, without waiting. Returns whether that was
    /// needed; `false` if it is not known.
    fn prefetch(&self, _offset: u64, _bytes: u64) -> bool {
        false
    }

    /// Writes all of `bytes` at `offset`; the file grows when they end beyond it.
    ///
    /// # Errors
    /// I/O errors. Part of `bytes` may be written.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Writes `parts` one behind the other at `offset`, as one write.
    ///
    /// # Errors
    /// As [`VfsFile::write_all_at`].
    fn write_parts_at(&self, parts: &[&[u8]], offset: u64) -> io::Result<()> {
        self.write_all_at(&parts.concat(), offset)
    }

    /// The length of the file.
    ///
    /// # Errors
    /// I/O errors.
    fn size_bytes(&self) -> io::Result<u64>;

    /// Truncates the file at `size_bytes`, or extends it with zeroes.
    ///
    /// # Errors
    /// I/O errors.
    fn set_len(&self, size_bytes: u64) -> io::Result<()>;

    /// Preallocates the file's first `size_bytes`, extending it if needed. Existing data stays, and
    /// new space reads as zeroes. Later writes in that range do not fail for lack of space.
    ///
    /// # Errors
    /// `StorageFull` when there is no space; the file may have grown part of the way.
    fn allocate(&self, size_bytes: u64) -> io::Result<()>;

    /// Writes zeroes over a preallocated range that was never written, so that later syncs of that
    /// range need not change the file's metadata. The content stays as it is, so this is a hint
    /// that may do nothing, and has no error.
    fn prewrite(&self, _offset: u64, _bytes: u64) {}

    /// An offset from which the file was never written, and so reads as zeroes to its end. `None`
    /// if the system does not tell.
    fn unwritten_from(&self) -> Option<u64> {
        None
    }

    /// Asks the system to drop the file from its cache, from `offset` on. The content stays as it
    /// is.
    fn drop_cache(&self, _offset: u64) {}

    /// Makes what was written, and the length, durable.
    ///
    /// # Errors
    /// Any error is fatal: do not retry, and do not trust anything written since the last
    /// successful sync.
    fn sync_data(&self) -> io::Result<()>;

    /// Whether several handles of this file may sync at once. That needs a system that reports a
    /// failure to every handle that was open at the time: otherwise one sync may take the error of
    /// another's data, and that other succeeds.
    fn may_overlap_syncs(&self) -> bool {
        false
    }

    /// Announces that this handle's next sync need not cover later writes. A simulated disk then
    /// leaves those unsynced, as if the sync had begun here.
    fn note_sync_start(&self) {}

    /// Fills `buffer` from `offset` on.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file is too short; I/O errors.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut rest = buffer;
        let mut at = offset;
        while !rest.is_empty() {
            let read = match self.read_at(rest, at) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(read) => read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            rest = rest.get_mut(read..).unwrap_or_default();
            at += read as u64;
        }
        Ok(())
    }

    /// Reads `bytes` from `offset` on into a new buffer of that size, which need not be zeroed
    /// first.
    ///
    /// # Errors
    /// As [`VfsFile::read_exact_at`].
    fn read_vec_at(&self, bytes: usize, offset: u64) -> io::Result<Vec<u8>> {
        let mut buffer = vec![0; bytes];
        self.read_exact_at(&mut buffer, offset)?;
        Ok(buffer)
    }
}

/// A held lock file. Dropping it releases the lock.
pub trait VfsLock: fmt::Debug + Send + Sync {}
