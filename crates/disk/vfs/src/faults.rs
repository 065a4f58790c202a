//! Fault injection for the in-memory disk: a plan by call number, and the call counters.

/// The kind of a call to the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    /// Opening a file, asking for its length, or listing a directory.
    Look,
    /// Reading a file.
    Read,
    /// Writing a file.
    Write,
    /// Reserving space, or changing the length.
    Resize,
    /// Making a file durable.
    Sync,
    /// Creating, renaming or removing a name.
    Name,
    /// Making names durable.
    SyncDir,
}

/// The numbers of calls to the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// All calls.
    pub total: u64,
    /// [`Call::Read`].
    pub reads: u64,
    /// [`Call::Write`].
    pub writes: u64,
    /// [`Call::Sync`].
    pub syncs: u64,
    /// [`Call::SyncDir`].
    pub dir_syncs: u64,
}

impl Counts {
    pub(super) fn count(&mut self, call: Call) {
        self.total += 1;
        match call {
            Call::Read => self.reads += 1,
            Call::Write => self.writes += 1,
            Call::Sync => self.syncs += 1,
            Call::SyncDir => self.dir_syncs += 1,
            Call::Look | Call::Resize | Call::Name => {}
        }
    }
}

/// The faults to inject. Numbers count from 0 and compare with [`Counts`] before the call. The
/// default is a healthy disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct Faults {
    /// Power fails at this call, counted over all kinds. It and every later call fail; its effect
    /// may or may not survive.
    pub power_off_at_call: Option<u64>,
    /// This sync of a file fails, and what it should have made durable is lost at the next crash.
    pub fail_sync: Option<u64>,
    /// This write fails after half of its bytes.
    pub fail_write: Option<u64>,
    /// This read fails.
    pub fail_read: Option<u64>,
    /// This read silently returns the data from 512 bytes further on.
    pub misdirect_read: Option<u64>,
    /// Reads return fewer bytes than requested, as they are allowed to.
    pub short_reads: bool,
    /// The limit on the total size of all files.
    pub capacity_bytes: Option<u64>,
    /// Creating a file fails, as if no inode were left.
    pub no_new_files: bool,
}
