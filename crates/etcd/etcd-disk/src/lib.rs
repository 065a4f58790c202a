//! etcd's key space on disk.
//!
//! [`state`] opens the files of a running member. [`backup`] writes and restores backups, and reads
//! the directory of a stopped member of etcd or of Quorate. [`identity`] computes the ids that a
//! directory stores. None of them uses sockets or clocks.

pub mod backup;
pub mod identity;
pub mod state;
