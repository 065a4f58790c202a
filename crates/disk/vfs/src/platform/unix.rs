//! Linux and macOS. New directories have mode 0700 and new files 0600, before the umask.

use std::{
    fs::{DirBuilder, File, OpenOptions},
    io::{self, Read},
    os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt},
    path::Path,
};

use rustix::io::Errno;

use super::DiskFigures;

/// The errors by which a disk or a file system reports a bad medium, or a failure of its own
/// checksum.
pub(crate) const MEDIUM_ERRORS: [i32; 4] = [
    Errno::IO.raw_os_error(),
    Errno::NODATA.raw_os_error(),
    Errno::BADMSG.raw_os_error(),
    Errno::ILSEQ.raw_os_error(),
];

pub(crate) fn file_options() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.mode(0o600);
    options
}

pub(crate) fn create_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(dir)
}

pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

pub(crate) fn measure_disk(dir: &Path) -> Option<DiskFigures> {
    let disk = rustix::fs::statvfs(dir).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    let total_bytes = bytes(disk.f_blocks);
    // ramfs, a tmpfs without a size and some FUSE file systems report no blocks, and are not full.
    (total_bytes > 0).then(|| DiskFigures { total_bytes, free_bytes: bytes(disk.f_bavail) })
}

pub(crate) fn random() -> io::Result<u64> {
    let mut bytes = [0; 8];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}

pub(crate) fn read_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    file.read_at(buffer, offset)
}

pub(crate) fn write_all_at(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    file.write_all_at(bytes, offset)
}
