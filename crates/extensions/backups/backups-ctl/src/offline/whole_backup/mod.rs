//! Saves and restores whole backups, without a running cluster.

mod directories;
pub(super) mod restore;
pub(super) mod save;
