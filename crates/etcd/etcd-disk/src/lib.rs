//! etcd's key space on disk.
//!
//! [`state`] opens the files of a running member. [`backup`] writes and restores backups, and reads
//! the directory of a stopped member of etcd or of Quorate. Neither uses sockets or clocks.

pub mod backup;
pub mod state;
