//! Sectors that the disk cannot read. They count as damage, like a failed checksum.
//!
//! Only a read that fails repeatedly is reported this way. A failed write or sync never is, since
//! it says nothing about the stored bytes.

use std::{io, path::Path, time::Duration};

use super::{Open, Vfs, platform::MEDIUM_ERRORS};

/// The `what` of a `Corrupt` error for an unreadable sector. The released variants cannot gain a
/// field for the kind, so this constant is the kind: pass it on unchanged.
pub const UNREADABLE_SECTOR: &str = "the disk cannot read it (I/O error)";

/// The pauses before the retries of a failed read.
const REREAD_PAUSES: [Duration; 3] =
    [Duration::from_millis(5), Duration::from_millis(45), Duration::from_millis(200)];

#[derive(Debug, thiserror::Error)]
#[error("the disk cannot read it at offset {offset}, so it is damaged: {cause}")]
struct UnreadableSector {
    offset: u64,
    cause: io::Error,
}

/// The error of a read at `offset` that the disk keeps failing with `cause`.
pub(super) fn unreadable(offset: u64, cause: io::Error) -> io::Error {
    io::Error::other(UnreadableSector { offset, cause })
}

/// The offset of the failed read, if `error` reports an unreadable sector.
pub fn unreadable_at(error: &io::Error) -> Option<u64> {
    Some(error.get_ref()?.downcast_ref::<UnreadableSector>()?.offset)
}

/// An engine's error for a failure of `what` on the file at `path`: `Corrupt` for an unreadable
/// sector, and `Io` for any other.
pub fn file_error(path: &Path, what: &str, source: io::Error) -> quorate_engine::Error {
    let location = path.display().to_string();
    match unreadable_at(&source) {
        Some(offset) => {
            quorate_engine::Error::Corrupt { location, offset, what: UNREADABLE_SECTOR.into() }
        }
        None => quorate_engine::Error::Io { location, what: what.to_owned(), source },
    }
}

/// Runs `read`, which reads at `offset`, and repeats it after a `pause` while the medium fails.
pub(super) fn read_patiently(
    offset: u64,
    mut read: impl FnMut() -> io::Result<usize>,
    mut pause: impl FnMut(Duration),
) -> io::Result<usize> {
    let mut pauses = REREAD_PAUSES.into_iter();
    loop {
        match read() {
            Err(error) if is_medium_error(&error) => match pauses.next() {
                Some(duration) => pause(duration),
                None => return Err(unreadable(offset, error)),
            },
            outcome => return outcome,
        }
    }
}

fn is_medium_error(error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|errno| MEDIUM_ERRORS.contains(&errno))
}

/// Whether every sector of the file at `path` can be read. No checksum is verified.
pub fn is_readable(vfs: &dyn Vfs, path: &Path) -> bool {
    read_through(vfs, path).is_ok()
}

fn read_through(vfs: &dyn Vfs, path: &Path) -> io::Result<()> {
    let file = vfs.open(path, Open::Read)?;
    let mut buffer = vec![0; 1 << 20];
    let mut offset = 0;
    loop {
        match file.read_at(&mut buffer, offset)? {
            0 => return Ok(()),
            bytes => offset += bytes as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    fn read_failing(errno: Errno, times: usize) -> io::Result<usize> {
        let mut failures = std::iter::repeat_n(errno, times);
        read_patiently(7, || failures.next().map_or(Ok(1), |errno| Err(errno.into())), drop)
    }

    #[test]
    fn only_a_lasting_error_of_the_medium_is_an_unreadable_sector() {
        assert_eq!(read_failing(Errno::IO, REREAD_PAUSES.len()).unwrap(), 1);
        let lasting = read_failing(Errno::IO, REREAD_PAUSES.len() + 1).unwrap_err();
        assert_eq!(unreadable_at(&lasting), Some(7));
        assert_eq!(unreadable_at(&read_failing(Errno::NOMEM, 9).unwrap_err()), None);
        assert_eq!(unreadable_at(&Errno::IO.into()), None, "as from a write or a sync");
    }
}
