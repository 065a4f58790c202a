//! The log's reserve on a member's disk, and the room that the log has left.
//!
//! A member ends if a write of its log fails. So snapshots, copies and backups leave the log its
//! next segments, and entries are admitted only while the log can take them. See
//! `docs/decisions/0095-the-librarys-reserve-and-initial-state.md`.

#[cfg(test)]
mod tests;

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock, Weak,
        atomic::{
            AtomicU64,
            Ordering::{Relaxed, SeqCst},
        },
    },
};

use quorate_host::Host;
use quorate_storage::wal::{SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN};
use quorate_vfs::Vfs;

/// The segments that other files leave to the log.
const RESERVE_SEGMENTS: u64 = 2;
/// The room for the member's small files, which every start writes.
const SMALL_FILES_BYTES: u64 = 256 << 10;
/// A snapshot that is this much larger than the one that it replaces still counts as no growth.
const REPLACEMENT_SLACK_BYTES: u64 = 64 << 10;
/// With so much free space, entries are not counted.
const UNCOUNTED_FREE_BYTES: u64 = 4 << 30;
/// An upper bound of the log's bytes around an entry, if that is written alone.
const ENTRY_OVERHEAD_BYTES: u64 = 256;
/// Stands for a figure that the disk or the log does not give.
const UNKNOWN: u64 = u64::MAX;

/// Decides how much of the log's room an entry must leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Priority {
    /// A program's command, which leaves half a segment.
    Command,
    /// The library's own entry, or one that a leader has appended. It leaves an eighth of a
    /// segment, for votes and starts.
    Upkeep,
}

/// The room on the disk of one member's log.
#[derive(Debug)]
pub(crate) struct Reserve {
    vfs: Arc<dyn Vfs>,
    log_dir: PathBuf,
    pub(crate) segment_bytes: u64,
    host: OnceLock<Weak<Host>>,
    /// The free bytes at the last measurement.
    free: AtomicU64,
    /// The bytes that the log has allocated and not used; unknown for a program's storage.
    unused: AtomicU64,
    /// The cost of the entries that are admitted and not written yet.
    admitted: AtomicU64,
    /// The bytes that other files are writing right now.
    writing: AtomicU64,
    /// The number of files that had no room.
    pub(crate) refused_files: AtomicU64,
}

impl Reserve {
    pub(crate) fn new(vfs: &Arc<dyn Vfs>, data_dir: &Path, segment_bytes: u64) -> Arc<Self> {
        Arc::new(Self {
            vfs: Arc::clone(vfs),
            log_dir: data_dir.join("wal"),
            segment_bytes: segment_bytes.clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX),
            host: OnceLock::new(),
            free: UNKNOWN.into(),
            unused: UNKNOWN.into(),
            admitted: 0.into(),
            writing: 0.into(),
            refused_files: 0.into(),
        })
    }

    /// Has `host` keep the snapshots that it receives out of the reserve.
    pub(crate) fn bind(&self, host: &Arc<Host>) {
        self.host.get_or_init(|| Arc::downgrade(host));
        self.measure();
    }

    fn host(&self) -> Option<Arc<Host>> {
        self.host.get()?.upgrade()
    }

    /// Measures the disk, and returns its free bytes.
    pub(crate) fn measure(&self) -> u64 {
        let free = self.vfs.free_bytes(&self.log_dir).unwrap_or(UNKNOWN);
        self.free.store(free, Relaxed);
        if let Some(host) = self.host() {
            host.keep_free_of_snapshots(self.kept_bytes());
        }
        free
    }

    /// Measures the disk, and lets the entries fade that were admitted and never written.
    pub(crate) fn tick(&self) {
        self.measure();
        self.admitted.update(Relaxed, Relaxed, |bytes| bytes / 2);
    }

    /// Notes that the log has written `bytes`, and has `unused` ones left in its files.
    pub(crate) fn note_log(&self, bytes: u64, unused: Option<u64>) {
        let unused = unused.unwrap_or(UNKNOWN);
        // A new segment must not count as free space too.
        if unused > self.unused.load(Relaxed) {
            self.measure();
        }
        self.unused.store(unused, Relaxed);
        if bytes > 0 {
            self.admitted.update(Relaxed, Relaxed, |cost| cost.saturating_sub(self.cost(bytes)));
        }
    }

    /// The free bytes at the last measurement, if the system tells them.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        Some(self.free.load(Relaxed)).filter(|free| *free != UNKNOWN)
    }

    /// The free bytes that other files must leave. The log's spare segments count towards them.
    fn kept_bytes(&self) -> u64 {
        let unused = Some(self.unused.load(Relaxed)).filter(|unused| *unused != UNKNOWN);
        let missing = RESERVE_SEGMENTS.saturating_sub(unused.unwrap_or(0) / self.segment_bytes);
        missing * self.segment_bytes + SMALL_FILES_BYTES
    }

    /// The bytes that the log can write if `free` are free. It takes them in whole segments.
    fn log_room(&self, free: u64) -> u64 {
        let segments = free.saturating_sub(SMALL_FILES_BYTES) / self.segment_bytes;
        self.unused.load(Relaxed).saturating_add(segments * self.segment_bytes)
    }

    /// The log's room for entries of `priority`, in bytes.
    pub(crate) fn room(&self, priority: Priority) -> u64 {
        let part = if priority == Priority::Command { 2 } else { 8 };
        self.log_room(self.free.load(Relaxed)).saturating_sub(self.segment_bytes / part)
    }

    /// The most room that entries of `bytes` take. Those that do not fit a segment waste its rest.
    pub(crate) fn cost(&self, bytes: u64) -> u64 {
        bytes + bytes.min(self.segment_bytes) + ENTRY_OVERHEAD_BYTES
    }

    /// Whether every entry is admitted without a look at its size.
    pub(crate) fn is_ample(&self) -> bool {
        self.free.load(Relaxed) >= UNCOUNTED_FREE_BYTES
    }

    /// Whether the log has room for entries of `bytes`, beside those that it has admitted.
    pub(crate) fn has_room(&self, bytes: u64, priority: Priority) -> bool {
        if self.is_ample() || self.unused.load(Relaxed) == UNKNOWN {
            return true;
        }
        // Entries beyond a segment's size get a file of their own, and no spare one.
        let has_file =
            bytes <= self.segment_bytes || bytes + SMALL_FILES_BYTES <= self.free.load(Relaxed);
        has_file && self.admitted.load(Relaxed) + self.cost(bytes) <= self.room(priority)
    }

    /// As [`Self::has_room`], and counts the entries until the log has written them.
    pub(crate) fn admit(&self, bytes: u64, priority: Priority) -> bool {
        let has_room = self.has_room(bytes, priority);
        if has_room && !self.is_ample() {
            self.admitted.fetch_add(self.cost(bytes), Relaxed);
        }
        has_room
    }

    /// The limit of a file at `path`. `replaced_bytes` is the size of the snapshot that it
    /// replaces, if it is a group's next one.
    pub(crate) fn limit(self: &Arc<Self>, path: &Path, replaced_bytes: Option<u64>) -> FileLimit {
        let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
        FileLimit {
            reserve: Arc::clone(self),
            dir: dir.unwrap_or(Path::new(".")).to_owned(),
            credit_bytes: replaced_bytes.map_or(0, |bytes| bytes + REPLACEMENT_SLACK_BYTES),
        }
    }
}

/// Keeps one file out of the reserve.
#[derive(Debug)]
pub(crate) struct FileLimit {
    reserve: Arc<Reserve>,
    dir: PathBuf,
    /// Up to this size the file frees as much as it takes, once it is complete.
    credit_bytes: u64,
}

impl FileLimit {
    /// Runs `write`, which adds `bytes` to the file and brings it to `size`, if there is room.
    pub(crate) fn write(
        &self,
        bytes: u64,
        size: u64,
        write: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let reserve = &self.reserve;
        let writing = reserve.writing.fetch_add(bytes, SeqCst) + bytes;
        let written = self.check(writing, size).and_then(|()| write());
        reserve.writing.fetch_sub(bytes, SeqCst);
        if written.as_ref().is_err_and(is_full) {
            reserve.refused_files.fetch_add(1, Relaxed);
        }
        written
    }

    fn check(&self, writing: u64, size: u64) -> io::Result<()> {
        let reserve = &self.reserve;
        let free = reserve.measure();
        let claimed = reserve.host().map_or(0, |host| host.snapshot_bytes_claimed());
        let taken = writing + claimed + reserve.admitted.load(Relaxed);
        let kept = reserve.kept_bytes();
        let left = free.saturating_sub(taken);
        // Only a snapshot lets the log be cut, so one that does not grow may borrow from the
        // reserve. The log keeps a segment for commands, or what it had.
        let may_borrow = || {
            let needed = reserve.log_room(free).min(reserve.segment_bytes / 2 * 3);
            size <= self.credit_bytes
                && free.saturating_sub(writing + claimed) >= SMALL_FILES_BYTES / 4
                && reserve.log_room(left) >= needed
        };
        // A directory with more free space than the log's is on another disk.
        let is_elsewhere =
            || reserve.vfs.free_bytes(&self.dir).is_some_and(|free| free >= taken + kept);
        if left >= kept || may_borrow() || is_elsewhere() {
            return Ok(());
        }
        Err(no_room(kept))
    }
}

/// The error of a file that would leave less than `kept` bytes free.
pub(crate) fn no_room(kept: u64) -> io::Error {
    let text = format!(
        "the disk is full but for the {kept} bytes that are reserved for the log: free some space, \
         or enlarge the disk"
    );
    io::Error::new(io::ErrorKind::StorageFull, text)
}

/// Whether a write has failed for lack of room, in the reserve's eyes or the system's.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
