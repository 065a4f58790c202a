//! The reserve of the process's disks.

use std::sync::Arc;

use quorate_duties::DiskRoom;

/// The reserve, and the room that is left above it. The program measures; without that, as in a
/// simulation, nothing is refused.
#[derive(Clone, Debug, Default)]
pub struct DiskSettings {
    /// `--disk-reserve-bytes`. `None`: by the size of the disk. 0: no reserve.
    pub reserve_bytes: Option<u64>,
    /// The room of etcd's key space.
    pub keys: Arc<DiskRoom>,
    /// The room of the store of regions, which may have a volume of its own.
    pub regions: Arc<DiskRoom>,
}
