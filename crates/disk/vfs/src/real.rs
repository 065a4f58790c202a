//! The operating system's files, with positional reads and writes.

use std::{
    fs::{self, File, TryLockError},
    io,
    path::Path,
};

use super::{Open, Vfs, VfsFile, VfsLock, platform, unreadable::read_patiently};

/// The operating system's file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealVfs;

impl RealVfs {
    /// The disk that holds `dir`, or will once it is created; `None` if it reports no size.
    pub fn measure_disk(dir: &Path) -> Option<platform::DiskFigures> {
        let dir = std::path::absolute(dir).ok()?;
        platform::measure_disk(dir.ancestors().find(|it| it.exists())?)
    }
}

#[derive(Debug)]
struct RealFile(File);

#[derive(Debug)]
struct RealLock(File);

impl VfsLock for RealLock {}

impl Drop for RealLock {
    /// Closing is not enough: a child process shares the descriptor, and so the lock, until `exec`.
    fn drop(&mut self) {
        // After an error, the last close still releases it.
        let _ = self.0.unlock();
    }
}

impl Vfs for RealVfs {
    fn open(&self, path: &Path, open: Open) -> io::Result<Box<dyn VfsFile>> {
        let mut options = platform::file_options();
        options.read(true).write(open != Open::Read);
        options.create(open == Open::Create).create_new(open == Open::CreateNew);
        Ok(Box::new(RealFile(options.open(path)?)))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        create_dir_all(self, dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            if !entry.file_type()?.is_dir() {
                names.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        names.sort_unstable();
        Ok(names)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        DirCalls::sync(self, dir)
    }

    fn free_bytes(&self, dir: &Path) -> Option<u64> {
        platform::measure_disk(dir).map(|disk| disk.free_bytes)
    }

    fn random(&self) -> io::Result<u64> {
        platform::random()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn VfsLock>> {
        let mut options = platform::file_options();
        options.write(true).create(true).truncate(false);
        let file = options.open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(RealLock(file))),
            Err(TryLockError::WouldBlock) => {
                Err(io::Error::new(io::ErrorKind::WouldBlock, "in use by another process"))
            }
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

impl VfsFile for RealFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        read_patiently(offset, || platform::read_at(&self.0, buffer, offset), std::thread::sleep)
    }

    /// Any failure counts as a miss: the ordinary read that follows tells its cause.
    #[cfg(target_os = "linux")]
    fn read_cached_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<bool> {
        use rustix::io::{Errno, ReadWriteFlags, preadv2};
        const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;

        let is_tmpfs = || rustix::fs::fstatfs(&self.0).is_ok_and(|it| it.f_type == TMPFS_MAGIC);
        let outcome =
            preadv2(&self.0, &mut [io::IoSliceMut::new(buffer)], offset, ReadWriteFlags::NOWAIT);
        // tmpfs lacks the flag, and has no disk.
        if outcome == Err(Errno::OPNOTSUPP) && is_tmpfs() {
            return Ok(self.read_exact_at(buffer, offset).is_ok());
        }
        Ok(outcome == Ok(buffer.len()))
    }

    /// The system does not tell what it has cached.
    #[cfg(not(target_os = "linux"))]
    fn read_cached_at(&self, _: &mut [u8], _: u64) -> io::Result<bool> {
        Ok(false)
    }

    #[cfg(target_os = "linux")]
    fn prefetch(&self, offset: u64, bytes: u64) -> bool {
        use rustix::{
            fs::{Advice, fadvise},
            io::{Errno, ReadWriteFlags, preadv2},
        };

        // First, so that the range is one request. The probe then meets a page that is on its way.
        let _ = fadvise(&self.0, offset, std::num::NonZero::new(bytes.max(1)), Advice::WillNeed);
        let mut byte = [0];
        let last = offset + bytes.saturating_sub(1);
        let probe = &mut [io::IoSliceMut::new(&mut byte)];
        preadv2(&self.0, probe, last, ReadWriteFlags::NOWAIT) == Err(Errno::AGAIN)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        platform::write_all_at(&self.0, bytes, offset)
    }

    #[cfg(target_os = "linux")]
    fn write_parts_at(&self, parts: &[&[u8]], mut offset: u64) -> io::Result<()> {
        let parts = parts.iter().filter(|part| !part.is_empty());
        let mut slices: Vec<_> = parts.map(|part| io::IoSlice::new(part)).collect();
        let mut rest = slices.as_mut_slice();
        while !rest.is_empty() {
            let written = rustix::io::retry_on_intr(|| rustix::io::pwritev(&self.0, rest, offset))?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            io::IoSlice::advance_slices(&mut rest, written);
            offset += written as u64;
        }
        Ok(())
    }

    #[cfg(unix)]
    fn read_vec_at(&self, bytes: usize, offset: u64) -> io::Result<Vec<u8>> {
        use rustix::{
            buffer::spare_capacity,
            io::{pread, retry_on_intr},
        };

        let mut buffer = Vec::with_capacity(bytes);
        while buffer.len() < bytes {
            let at = offset + buffer.len() as u64;
            let read = || Ok(retry_on_intr(|| pread(&self.0, spare_capacity(&mut buffer), at))?);
            if read_patiently(at, read, std::thread::sleep)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        buffer.truncate(bytes);
        Ok(buffer)
    }

    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn set_len(&self, size_bytes: u64) -> io::Result<()> {
        self.0.set_len(size_bytes)
    }

    fn allocate(&self, size_bytes: u64) -> io::Result<()> {
        allocate(&self.0, size_bytes)
    }

    #[cfg(target_os = "linux")]
    fn prewrite(&self, offset: u64, bytes: u64) {
        write_zeroes(self, offset, bytes);
    }

    #[cfg(target_os = "linux")]
    fn unwritten_from(&self) -> Option<u64> {
        use rustix::{
            fs::{SeekFrom, seek},
            io::Errno,
        };

        // All reads and writes name their offset, so the file's position is free to move.
        let mut end = 0;
        loop {
            match seek(&self.0, SeekFrom::Data(end)) {
                Ok(data) => {
                    end = seek(&self.0, SeekFrom::Hole(data)).ok().filter(|it| *it > end)?;
                }
                Err(error) => return (error == Errno::NXIO).then_some(end),
            }
        }
    }

    #[cfg(target_os = "linux")]
    fn drop_cache(&self, offset: u64) {
        let _ = rustix::fs::fadvise(&self.0, offset, None, rustix::fs::Advice::DontNeed);
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    #[cfg(target_os = "linux")]
    fn may_overlap_syncs(&self) -> bool {
        fs::read_to_string("/proc/sys/kernel/osrelease").is_ok_and(|it| tells_every_handle(&it))
    }
}

/// Whether this release of Linux reports a failed write-back to every open descriptor.
#[cfg(target_os = "linux")]
fn tells_every_handle(release: &str) -> bool {
    /// Release 4.13 began to, and 4.17 also tells a descriptor that is opened after the failure.
    const FIRST_RELEASE: [u32; 2] = [4, 17];

    let numbers = release.split(|it: char| !it.is_ascii_digit()).map_while(|it| it.parse().ok());
    numbers.take(2).collect::<Vec<u32>>().as_slice() >= FIRST_RELEASE.as_slice()
}

/// Implements [`VfsFile::prewrite`] by ordinary writes. It stops at the first that fails.
pub fn write_zeroes(file: &dyn VfsFile, offset: u64, bytes: u64) {
    // In pieces: a large write gets large folios, which each later small write dirties again.
    static ZEROES: [u8; 16 << 10] = [0; 16 << 10];

    let end = offset + bytes;
    let _ = (offset..end).step_by(ZEROES.len()).try_for_each(|at| {
        let left = usize::try_from(end - at).unwrap_or(usize::MAX);
        file.write_all_at(ZEROES.get(..left).unwrap_or(&ZEROES), at)
    });
}

/// The individual system calls on a directory.
pub(super) trait DirCalls {
    /// Creates `dir`, whose parent exists.
    fn make(&self, dir: &Path) -> io::Result<()>;
    /// Makes the names in it durable.
    fn sync(&self, dir: &Path) -> io::Result<()>;
}

impl DirCalls for RealVfs {
    fn make(&self, dir: &Path) -> io::Result<()> {
        platform::create_dir(dir)
    }

    fn sync(&self, dir: &Path) -> io::Result<()> {
        platform::sync_dir(dir)
    }
}

/// [`Vfs::create_dir_all`] on top of `calls`.
pub(super) fn create_dir_all(calls: &dyn DirCalls, dir: &Path) -> io::Result<()> {
    let above = match dir.parent() {
        None => return Ok(()),
        Some(above) if above.as_os_str().is_empty() => Path::new("."),
        Some(above) => above,
    };
    if dir.is_dir() {
        return match calls.sync(above) {
            Err(error) if is_out_of_reach(&error) => Ok(()),
            synced => synced,
        };
    }
    if above != Path::new(".") {
        create_dir_all(calls, above)?;
    }
    match calls.make(dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && dir.is_dir() => {}
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            return Err(io::Error::new(io::ErrorKind::NotADirectory, "not a directory"));
        }
        made => made?,
    }
    calls.sync(above)
}

/// Whether a sync failed on a directory in which this process can't have created a name: it has no
/// read permission, or the directory lies in a read-only image. squashfs, EROFS and ISO 9660 have
/// no fsync, and return `EINVAL`.
fn is_out_of_reach(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem, Unsupported};
    matches!(error.kind(), PermissionDenied | InvalidInput | ReadOnlyFilesystem | Unsupported)
}

#[cfg(target_os = "linux")]
fn allocate(file: &File, size_bytes: u64) -> io::Result<()> {
    use rustix::{
        fs::{FallocateFlags, fallocate},
        io::Errno,
    };

    if size_bytes == 0 {
        return Ok(());
    }
    match fallocate(file, FallocateFlags::empty(), 0, size_bytes) {
        // The file system cannot preallocate, so only set the length.
        Err(error) if error == Errno::OPNOTSUPP || error == Errno::NOSYS => {
            extend(file, size_bytes)
        }
        other => Ok(other?),
    }
}

#[cfg(not(target_os = "linux"))]
fn allocate(file: &File, size_bytes: u64) -> io::Result<()> {
    extend(file, size_bytes)
}

fn extend(file: &File, size_bytes: u64) -> io::Result<()> {
    if file.metadata()?.len() < size_bytes { file.set_len(size_bytes) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_written_read_renamed_listed_and_removed() {
        let dir = tempfile::tempdir().unwrap();
        let vfs = RealVfs;
        let inner = dir.path().join("a/b");
        vfs.create_dir_all(&inner).unwrap();
        let file = vfs.open(&inner.join("x"), Open::CreateNew).unwrap();
        file.allocate(10).unwrap();
        file.write_all_at(b"hello", 2).unwrap();
        file.sync_data().unwrap();
        vfs.rename(&inner.join("x"), &inner.join("y")).unwrap();
        vfs.sync_dir(&inner).unwrap();
        assert_eq!(vfs.list(&inner).unwrap(), ["y"]);
        let mut read = [0; 10];
        let file = vfs.open(&inner.join("y"), Open::Read).unwrap();
        file.read_exact_at(&mut read, 0).unwrap();
        assert_eq!(&read, b"\0\0hello\0\0\0");
        assert!(!file.prefetch(0, 10), "it has just been read");
        assert!(file.read_exact_at(&mut read, 1).is_err());
        assert!(!file.read_cached_at(&mut read, 1).unwrap(), "a part is no hit");
        // Not every file system tells what it has cached.
        assert!(!file.read_cached_at(&mut read[..5], 2).unwrap() || read.starts_with(b"hello"));
        vfs.remove(&inner.join("y")).unwrap();
        assert!(vfs.open(&inner.join("y"), Open::Existing).is_err());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn unwritten_space_begins_behind_the_last_write_synced_or_not() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealVfs.open(&dir.path().join("x"), Open::CreateNew).unwrap();
        file.allocate(16 << 20).unwrap();
        for offset in [0, 3 << 20, 9 << 20] {
            file.write_all_at(b"x", offset).unwrap();
            assert!(file.unwritten_from().unwrap() > offset);
            file.sync_data().unwrap();
            file.drop_cache(0);
            assert!(file.unwritten_from().unwrap() > offset);
            assert_eq!(file.read_vec_at(1, offset).unwrap(), b"x");
        }
    }

    #[test]
    fn more_parts_than_one_call_takes_are_written_and_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let file = RealVfs.open(&dir.path().join("x"), Open::CreateNew).unwrap();
        let parts: Vec<_> = (0..=255).cycle().take(3000).map(|n| vec![n; n.into()]).collect();
        file.write_parts_at(&parts.iter().map(Vec::as_slice).collect::<Vec<_>>(), 7).unwrap();
        let whole = parts.concat();
        let read = file.read_vec_at(whole.len(), 7).unwrap();
        assert!(read == whole && read.capacity() == whole.len());
        let short = file.read_vec_at(whole.len(), 8).unwrap_err();
        assert_eq!(short.kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn what_is_made_is_for_its_owner_alone() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let inner = dir.path().join("a/b");
        RealVfs.create_dir_all(&inner).unwrap();
        let _file = RealVfs.open(&inner.join("x"), Open::Create).unwrap();
        let _lock = RealVfs.lock(&inner.join("LOCK")).unwrap();
        for name in ["a", "a/b", "a/b/x", "a/b/LOCK"] {
            let mode = fs::metadata(dir.path().join(name)).unwrap().permissions().mode();
            assert_eq!(mode & 0o077, 0, "{name} has mode {mode:o}");
        }
    }

    /// The system's calls, but the sync of one directory fails.
    struct FailingSync<'a>(&'a Path, rustix::io::Errno);

    impl DirCalls for FailingSync<'_> {
        fn make(&self, dir: &Path) -> io::Result<()> {
            RealVfs.make(dir)
        }

        fn sync(&self, dir: &Path) -> io::Result<()> {
            if dir == self.0 { Err(self.1.into()) } else { RealVfs.sync(dir) }
        }
    }

    #[test]
    fn mount_point_in_read_only_image_is_usable() {
        use rustix::io::Errno;
        let image = tempfile::tempdir().unwrap();
        let mounted = image.path().join("data");
        fs::create_dir(&mounted).unwrap();
        let make = |errno, dir: &Path| create_dir_all(&FailingSync(image.path(), errno), dir);
        for errno in [Errno::INVAL, Errno::ROFS, Errno::OPNOTSUPP, Errno::ACCESS] {
            make(errno, &mounted.join(errno.raw_os_error().to_string())).unwrap();
        }
        assert!(make(Errno::IO, &mounted).is_err(), "a failing disk is reported");
        assert!(
            make(Errno::INVAL, &image.path().join("new")).is_err(),
            "a new name must be durable"
        );
    }

    #[test]
    fn a_file_is_no_directory() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x");
        fs::write(&path, b"content").unwrap();
        for path in [path.clone(), path.join("inner")] {
            let refused = RealVfs.create_dir_all(&path).unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::NotADirectory, "{refused}");
        }
    }

    #[test]
    fn a_lock_is_exclusive_until_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("LOCK");
        let held = RealVfs.lock(&path).unwrap();
        let refused = RealVfs.lock(&path).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::WouldBlock);
        drop(held);
        RealVfs.lock(&path).unwrap();
    }

    #[test]
    fn dropped_lock_is_free_while_a_child_has_its_descriptor() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("LOCK");
        let held = RealLock(File::create(&path).unwrap());
        held.0.try_lock().unwrap();
        let _inherited = held.0.try_clone().unwrap();
        drop(held);
        RealVfs.lock(&path).unwrap();
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn syncs_overlap_only_on_a_kernel_that_tells_every_handle() {
        let releases = ["3.10.0-1160.el7", "4.9.0", "", "linux", "4.17.0", "5.4-rc1", "10.0\n"];
        let expected = [false, false, false, false, true, true, true];
        assert_eq!(releases.map(tells_every_handle), expected);
    }
}
