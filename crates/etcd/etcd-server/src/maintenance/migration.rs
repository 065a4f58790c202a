//! Moves the state from redb to the log-structured engine once the feature level allows it.
//!
//! The apply side copies in small steps between its runs, as for a defragmentation. A migration
//! that fails loses nothing: the member goes on in redb and tries again later.

use std::time::Duration;

use quorate_engine::Engine;
use quorate_etcd_kv::{Rewritten, Store};
use quorate_host::{Install, nanoseconds};
use quorate_raft::Mono;
use quorate_storage::StateDir;

use super::defragment::{DISK_RESERVE_BYTES, step_bytes};
use crate::shared::Shared;

/// The shortest time between a failure and the next attempt.
const RETRY_PAUSE: Duration = Duration::from_mins(1);

/// The apply side's state of the migration.
#[derive(Debug)]
pub(crate) struct Migrator {
    dir: StateDir,
    /// Since when it is under way.
    begun: Option<Mono>,
    not_before: Mono,
}

impl Migrator {
    pub(crate) fn new(dir: StateDir) -> Self {
        Self { dir, begun: None, not_before: Mono(0) }
    }

    /// Whether there is a step to take.
    pub(crate) fn is_due(&self, shared: &Shared, store: &Store) -> bool {
        quorate_etcd_disk::state::must_migrate(store) && shared.host.clock.now() >= self.not_before
    }

    /// Runs one step. The last step returns the old engine.
    ///
    /// # Errors
    /// The table files could not take the place of the old file, which is fatal.
    pub(crate) fn step(
        &mut self,
        shared: &Shared,
        store: &mut Store,
    ) -> Result<Option<Box<dyn Engine>>, quorate_etcd_kv::Error> {
        let Some(begun) = self.begun else {
            self.begin(shared, store.size()?.in_use);
            return Ok(None);
        };
        let resources = &shared.config.engine.keys;
        let migrate =
            |old: &dyn Engine| quorate_etcd_disk::state::migrate(&self.dir, resources, old);
        match store.rewrite_into(migrate, step_bytes(shared))? {
            Rewritten::Partly { .. } => {}
            Rewritten::Wholly(old) => {
                let file_bytes = store.size()?.total;
                let took = shared.host.clock.elapsed(begun);
                tracing::info!(
                    file_bytes,
                    ?took,
                    "migrated the state to the log-structured engine"
                );
                self.begun = None;
                return Ok(Some(old));
            }
            Rewritten::Failed(error) => {
                self.postpone(shared, &format!("{:#}", anyhow::Error::new(error)));
            }
        }
        Ok(None)
    }

    /// Installs a snapshot, which ends a migration under way. If the snapshot would have to migrate
    /// it goes straight into table files, and the old engine is returned.
    ///
    /// # Errors
    /// Those of `install` and of the disk, which are fatal.
    pub(crate) fn restore(
        &mut self,
        shared: &Shared,
        store: &mut Store,
        install: Install<'_>,
    ) -> anyhow::Result<Option<Box<dyn Engine>>> {
        self.begun = None;
        let resources = &shared.config.engine.keys;
        let mut replaced = None;
        store.restore(|old| {
            match quorate_etcd_disk::state::engine_for_snapshot(&self.dir, resources, &*old)? {
                Some(new) => {
                    replaced = Some(old);
                    install(new)
                }
                None => install(old),
            }
        })?;
        Ok(replaced)
    }

    fn begin(&mut self, shared: &Shared, live_bytes: u64) {
        // Files that are being compacted are there twice.
        let needed_bytes = live_bytes + live_bytes / 4 + DISK_RESERVE_BYTES;
        if let Some(free_bytes) = shared.host.vfs.free_bytes(self.dir.path())
            && free_bytes < needed_bytes
        {
            let why = format!("it needs {needed_bytes} bytes, and the disk has {free_bytes}");
            return self.postpone(shared, &why);
        }
        tracing::info!(live_bytes, "migrating the state to the log-structured engine");
        self.begun = Some(shared.host.clock.now());
    }

    fn postpone(&mut self, shared: &Shared, error: &str) {
        tracing::warn!(error, "the state is not migrated yet; the member goes on in redb");
        self.begun = None;
        self.not_before = shared.host.clock.now().after(nanoseconds(RETRY_PAUSE));
    }
}
