//! etcd's key space on disk: in redb below feature level 4, in the log-structured engine from then
//! on.
//!
//! [`open`] returns the engine that a state directory holds. A state leaves redb by [`migrate`], or
//! by a snapshot that is installed into [`engine_for_snapshot`]. Both end with one rename, before
//! which the old state is intact and after which the new one is. There is no way back.
//!
//! This module runs no jobs and reads no clock: the server decides when each step happens.
//! `docs/formats/state.md` describes the files.

mod lsm_state;
mod migration;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use quorate_engine::{Engine, Error, FileImport, Rewrite};
use quorate_etcd_kv::{FEATURE_LEVEL_STORES, Store, TABLES, stored_feature_level};
use quorate_lsm::{LsmResources, TableImport};
use quorate_storage::{OWN_TABLE, StateDir, snapshot::SnapshotError};

use self::{lsm_state::LsmState, migration::Migration};

/// Opens the engine that `dir` holds.
///
/// # Errors
/// The state is damaged or of a later version, or the disk failed.
pub fn open(dir: &StateDir, resources: &LsmResources) -> Result<Box<dyn Engine>, Error> {
    if dir.is_in_tables()? {
        return Ok(Box::new(LsmState::open(dir, resources)?));
    }
    Ok(Box::new(dir.open_redb()?))
}

/// As [`open`], for a member that repairs its table files: damage in the engine's own records is
/// repaired at once.
///
/// # Errors
/// As [`open`].
pub fn open_beside_damage(
    dir: &StateDir,
    resources: &LsmResources,
) -> Result<Box<dyn Engine>, Error> {
    if dir.is_in_tables()? {
        return Ok(Box::new(LsmState::open_beside_damage(dir, resources)?));
    }
    open(dir, resources)
}

/// Whether `store` is in redb, at a feature level that rules out a downgrade.
pub fn must_migrate(store: &Store) -> bool {
    store.feature_level() >= FEATURE_LEVEL_STORES && store.file_compaction().is_none()
}

/// Begins to copy `old`, the redb engine of `dir`, into table files; for [`Store::rewrite_into`].
///
/// # Errors
/// The disk failed. `old` stays usable.
pub fn migrate(
    dir: &StateDir,
    resources: &LsmResources,
    old: &dyn Engine,
) -> Result<Box<dyn Rewrite>, Error> {
    Ok(Box::new(Migration::begin(dir, resources, &*old.view()?)?))
}

/// A receiver of another member's table files, whichever engine `dir` holds.
pub fn import_files(dir: &StateDir) -> Box<dyn FileImport> {
    let tables = TABLES.into_iter().chain([OWN_TABLE]).collect();
    Box::new(TableImport::new(Arc::clone(dir.vfs()), dir.path(), tables))
}

/// The engine to install the snapshot that waits in `dir` into, instead of `old`: an empty
/// log-structured one if the snapshot would have to migrate at once. No migration may be under way.
///
/// # Errors
/// The snapshot is damaged, or the disk failed.
pub fn engine_for_snapshot(
    dir: &StateDir,
    resources: &LsmResources,
    old: &dyn Engine,
) -> Result<Option<Box<dyn Engine>>, SnapshotError> {
    if old.compaction().is_some() {
        return Ok(None);
    }
    // Only a state of that level is in table files.
    let level = || stored_feature_level(|table, key| dir.peek_incoming(table, key));
    if !dir.is_incoming_in_files()? && level()? < Some(FEATURE_LEVEL_STORES) {
        return Ok(None);
    }
    Ok(Some(Box::new(LsmState::create(dir, resources)?)))
}
