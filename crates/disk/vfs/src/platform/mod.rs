//! The calls of the real file system that differ between operating systems.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub(crate) use self::unix::*;
#[cfg(windows)]
pub(crate) use self::windows::*;

/// The size of a disk.
#[derive(Clone, Copy, Debug)]
pub struct DiskFigures {
    /// Its capacity.
    pub total_bytes: u64,
    /// The part that this process can still use.
    pub free_bytes: u64,
}
