//! Backups in etcd's format, restoring them, and moving between etcd and Quorate.
//!
//! A backup is what etcd calls a snapshot: a bbolt database with etcd's buckets, then its SHA-256
//! (`docs/formats/backup.md`). Backups of the first releases hold a snapshot stream instead, and
//! are read as well.
//!
//! | From | To | By |
//! |---|---|---|
//! | a state | a backup | [`Export`]; verified and with retention, [`BackupDir`] |
//! | a backup | a state | [`Database`] |
//! | etcd's data directory | a state | [`EtcdMember`] |
//! | Quorate's data directory | a state | [`StoppedMember`] |
//! | a state | a new member's data directory | [`restore`] |
//!
//! Files may be hostile: every defect is an error that names its position.
//!
//! This module knows nothing of sockets, flags, threads or clocks. Files are those of a `Vfs`.

mod backup_dir;
mod bolt;
mod cluster_facts;
mod database;
mod error;
mod etcd_log;
mod etcd_member;
mod etcd_membership;
mod export;
mod member_location;
mod meter;
mod restoring;
mod schema;
mod stopped;
mod stream_backup;
#[cfg(test)]
mod tests;

pub use backup_dir::{BackupCipher, BackupDir, BackupSource};
pub use database::{Database, DatabaseStatus, HASH_BYTES, SECTOR_BYTES};
pub use error::Error;
pub use etcd_member::EtcdMember;
pub use export::{Export, Provenance};
pub use member_location::MemberLocation;
pub use meter::{Meter, Reached, Stage, hash_kv};
pub use restoring::{BUMP_REVISIONS_DEFAULT, NewMember, Restored, restore};
pub use stopped::StoppedMember;
