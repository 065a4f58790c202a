//! Disks: the write-ahead log, snapshots, and the on-disk engine over checksummed blocks.

#[cfg(feature = "redb")]
mod blocks;
mod engine;
pub mod snapshot;

pub mod wal;

pub use engine::{EngineConfig, INSTALLED_KEY, LIVE_BYTES_KEY, OWN_TABLE, RedbEngine, StateDir};
/// The file system. Releases exposed it under this path.
pub use quorate_vfs as vfs;
pub use quorate_vfs::forward_vfs;
pub use wal::{Wal, WalConfig, WalStats, salvage_entries};

#[cfg(test)]
mod tests {
    #[test]
    fn released_path_of_the_file_system_stays() {
        assert_eq!(crate::vfs::Open::Read, quorate_vfs::Open::Read);
    }
}
