//! Counts on in a running store's directory, and has the store table record the number.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use quorate_etcd_kv::{FEATURE_LEVEL_RECOVERY, StoreStart, StoreTable};
use quorate_tikv_lifecycle::{STEP_INTERVAL, StepPace};
use quorate_tikv_store::StoreHandle;

use super::{cluster::StoreCluster, directory::StoreDirectory};

/// The steps of one run of a store.
#[derive(Debug)]
pub(super) struct Steps {
    pace: StepPace,
    directory: StoreDirectory,
    /// The last number that is durable in the directory. A job that is under way holds a clone.
    counted: Arc<AtomicU64>,
    /// The last number that was sent to the table, and when.
    sent: (u64, Duration),
}

impl Steps {
    pub(super) fn new(store: &StoreHandle, directory: &StoreDirectory) -> Self {
        Self {
            pace: StepPace::new(store.store().0, STEP_INTERVAL),
            directory: directory.clone(),
            counted: Arc::default(),
            sent: (0, Duration::ZERO),
        }
    }

    /// Takes a step if one is due. `now` is the time since the store began to run.
    pub(super) fn tick(
        &mut self,
        now: Duration,
        store: &StoreHandle,
        table: &StoreTable,
        cluster: &dyn StoreCluster,
    ) {
        let id = store.store().0;
        let recorded = table.last_start(id);
        let number = self.counted.load(SeqCst);
        let (sent, sent_at) = self.sent;
        if number > recorded && (number > sent || now >= sent_at + STEP_INTERVAL) {
            self.sent = (number, now);
            cluster.record_start(StoreStart { store: id, number });
        }
        if store.feature_level() >= FEATURE_LEVEL_RECOVERY
            && Arc::strong_count(&self.counted) == 1
            && self.pace.is_due(now, store.stats().log_writes, table)
        {
            // A job of the store, so that a slow disk holds up none of placement's timers.
            let directory = self.directory.clone();
            let counted = Arc::clone(&self.counted);
            store.inspect(move |_| counted.fetch_max(directory.count_step(recorded), SeqCst), drop);
        }
    }
}
