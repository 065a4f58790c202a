//! The state machine's work between runs: hashing and purging compacted revisions, and rewriting
//! the state's files.
//!
//! None of it changes what a command does, so each member keeps its own pace. Writes wait while the
//! apply loop does a step, so the steps are small; a hash runs in a background job.

use std::sync::{Arc, atomic::Ordering::SeqCst};

use anyhow::Context;
use quorate_etcd_kv::{Budget, Reader};

use super::KvMachine;
use crate::metrics;
use crate::shared::{Shared, hashes};

impl KvMachine {
    /// Starts a job that hashes the state at a compaction. A compaction gets no stored hash if
    /// another is being hashed, if none is wanted, or if no thread is available.
    pub(super) fn hash_compaction(&mut self, reader: &Reader) {
        if self.hashing || !hashes::is_wanted(&self.shared) {
            return;
        }
        let previous = self.shared.state.reader.load().compact_revision();
        match hashes::start(Arc::clone(&self.shared), reader.clone(), previous) {
            Ok(()) => self.hashing = true,
            Err(error) => tracing::warn!(%error, "failed to hash a compaction"),
        }
    }

    /// Whether a step of counting a quota's usage is due.
    pub(super) fn is_counting_usage(&self) -> bool {
        self.store.is_counting_usage() && !self.hindrance.stops_count
    }

    /// Whether all compacted revisions have left the file.
    pub(super) fn is_purged(&self) -> bool {
        !self.purging && self.purged_durably == self.store.purged_versions()
    }

    /// Whether a client's `defrag` waits for a checkpoint.
    pub(super) fn delays_erasure(&self) -> bool {
        self.checkpointed < self.shared.defragments.erases_upto.load(SeqCst)
    }

    /// Whether to purge when idle. During a checkpoint, the second half of the memtable is reserved
    /// for writes.
    pub(super) fn may_purge_when_idle(&self) -> bool {
        self.purging
            && !self.hindrance.stops_purge
            && !(self.checkpointing.is_some() && self.store.wants_checkpoint())
    }

    /// Runs one step of purging. Returns whether there was work.
    pub(super) fn purge(&mut self, steps: usize) -> anyhow::Result<bool> {
        if !self.purging || self.hindrance.stops_purge {
            return Ok(false);
        }
        let begun = self.shared.host.clock.now();
        let before = self.store.purged_versions();
        let purged = self.store.purge_within(&mut Budget::new(steps));
        if self.is_hindered(&purged) {
            self.hindrance.stops_purge = true;
            return Ok(false);
        }
        self.purging = purged.context("purge")?;
        let Shared { host, metrics, .. } = &*self.shared;
        let compacted = self.store.reader().compact_revision();
        if compacted > 0 {
            metrics.purge_step_ms.observe(host.clock.elapsed(begun));
            metrics.purged_versions.add(self.store.purged_versions() - before);
            let since = self.purging_since.unwrap_or(begun);
            self.purging_since = self.purging.then_some(since);
            if !self.purging {
                metrics::count_purged(metrics, compacted, host.clock.elapsed(since));
            }
        }
        self.publish_state()?;
        Ok(true)
    }

    /// Whether a step of defragmentation is due. It waits for a purge, which leaves less to copy,
    /// and for a hash, which reads the old file. A full compaction ends only between two jobs, when
    /// replaced files are gone.
    pub(super) fn must_defragment(&self) -> bool {
        let may_begin = self.is_purged() && !self.hashing && !self.delays_erasure();
        self.compactions == 0 && self.defragmenter.is_due(&self.shared, &self.store, may_begin)
    }

    /// Whether a step of the migration to another engine is due. It waits for a defragmentation,
    /// since the store makes one copy at a time.
    pub(super) fn must_migrate(&self) -> bool {
        self.migrator.is_due(&self.shared, &self.store) && !self.defragmenter.is_under_way()
    }

    /// Runs one step of rewriting the state's file, if due. Returns whether the state is now in the
    /// new file.
    pub(super) fn step_rewrite(&mut self) -> anyhow::Result<bool> {
        let old = if self.must_migrate() {
            self.migrator.step(&self.shared, &mut self.store).context("migrate the state")?
        } else if self.must_defragment() {
            self.defragmenter.step(&self.shared, &mut self.store).context("defragment")?
        } else {
            None
        };
        let Some(old) = old else { return Ok(false) };
        self.replaced.push(old);
        self.publish_state()?;
        Ok(true)
    }
}
