//! Saves and restores whole backups, without a running cluster.

mod directories;
mod readable_keys;
pub(super) mod restore;
pub(super) mod save;
