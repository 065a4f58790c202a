//! Windows. New files and directories inherit the access rights of their parent.

use std::{
    fs::{self, File, OpenOptions},
    io,
    os::windows::fs::{FileExt, OpenOptionsExt},
    path::Path,
};

/// `ERROR_CRC`, `ERROR_SECTOR_NOT_FOUND`, `ERROR_DATA_CHECKSUM_ERROR` and `ERROR_IO_DEVICE`.
pub(crate) const MEDIUM_ERRORS: [i32; 4] = [23, 27, 323, 1117];
/// Lets `CreateFile` open a directory.
const FILE_FLAG_BACKUP_SEMANTICS: u32 = 0x0200_0000;

pub(crate) fn file_options() -> OpenOptions {
    OpenOptions::new()
}

pub(crate) fn create_dir(dir: &Path) -> io::Result<()> {
    fs::create_dir(dir)
}

/// `FlushFileBuffers` needs a handle with write access.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    OpenOptions::new().write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(dir)?.sync_all()
}

/// Unknown: the standard library has no call for it.
pub(crate) fn measure_disk(_: &Path) -> Option<super::DiskFigures> {
    None
}

pub(crate) fn random() -> io::Result<u64> {
    getrandom::u64().map_err(|error| io::Error::other(error.to_string()))
}

pub(crate) fn read_at(file: &File, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
    file.seek_read(buffer, offset)
}

pub(crate) fn write_all_at(file: &File, mut bytes: &[u8], mut offset: u64) -> io::Result<()> {
    while !bytes.is_empty() {
        let count = file.seek_write(bytes, offset)?;
        if count == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        (bytes, offset) = (bytes.split_at(count).1, offset + count as u64);
    }
    Ok(())
}
