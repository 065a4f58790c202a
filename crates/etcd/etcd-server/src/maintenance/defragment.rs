//! Defragmentation: rewrites the state's file to return its free space to the system.
//!
//! A client's [`erasure`](super::erasure) requests it, or the member does when a compaction has
//! left most of the file free. The apply side copies in small steps between its runs
//! ([`Store::rewrite`]), so reads never wait and a write waits for at most one step. The
//! log-structured engine makes no copy: its jobs run a full compaction.

use std::{
    sync::atomic::Ordering::{Relaxed, SeqCst},
    time::Duration,
};

use quorate_engine::{Engine, SizeBytes};
use quorate_etcd_kv::{Rewritten, Store};
use quorate_host::nanoseconds;
use quorate_raft::Mono;

use crate::shared::Shared;

/// The bytes that one step copies.
const STEP_BYTES: usize = 64 << 10;
/// A rewrite that has nothing to erase is skipped with less free space than this, beyond a quarter
/// of the live data for the engine's overhead.
const FREE_BYTES_MIN: u64 = 2 << 20;
/// The disk space that a copy leaves free, two log segments. A member stops when its log has no
/// room.
pub(super) const DISK_RESERVE_BYTES: u64 = 128 << 20;
/// About what one step of a full compaction writes before it frees the files that it read.
const COMPACTION_STEP_BYTES: u64 = 256 << 20;
/// A file is sparse, and rewritten automatically, at this factor times its live data plus this many
/// bytes.
const SPARSE: (u64, u64) = (4, 32 << 20);
/// The file must stay sparse for this long, since a rewrite is wasted if the space is reused at
/// once.
const SPARSE_LASTED: Duration = Duration::from_secs(10);
/// The shortest time between two automatic rewrites.
const UNASKED_PAUSE: Duration = Duration::from_mins(10);
/// How often a client's call polls for completion.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);

pub(super) fn step_bytes(shared: &Shared) -> usize {
    shared.config.defragment_step_bytes.unwrap_or(STEP_BYTES)
}

fn compacted_bytes(shared: &Shared) -> u64 {
    shared.config.engine.keys.monitor.stats().map_or(0, |stats| stats.compacted_bytes)
}

/// Requests a rewrite, and returns the request's number.
pub(super) fn ask(shared: &Shared) -> u64 {
    let number = shared.defragments.asked.fetch_add(1, SeqCst) + 1;
    shared.replica.wake_machine();
    number
}

/// Lets a client's call wait before it looks again.
pub(super) async fn pause(shared: &Shared) {
    let clock = &shared.host.clock;
    clock.sleep_until(clock.now().after(nanoseconds(LOOK_INTERVAL))).await;
}

/// Waits until no rewrite is under way.
pub(crate) async fn wait_until_idle(shared: &Shared) {
    while shared.metrics.defragmenting.get() > 0 {
        pause(shared).await;
    }
}

/// The apply side's state of defragmentation.
#[derive(Debug, Default)]
pub(crate) struct Defragmenter {
    /// The last request that was taken up.
    taken: u64,
    /// Since when a rewrite is under way.
    begun: Option<Mono>,
    /// The sizes after the last rewrite.
    left: Option<SizeBytes>,
    /// The size of the files when a full compaction began.
    compacting_from: Option<u64>,
    /// The bytes that compaction had written until then.
    compacted_before: u64,
    /// The log index up to which the rewrite under way erases, and up to which the last one has.
    erasing: u64,
    erased: u64,
}

impl Defragmenter {
    /// Whether there is a step to take. A rewrite begins only where it `may_begin`.
    pub(crate) fn is_due(&self, shared: &Shared, store: &Store, may_begin: bool) -> bool {
        if self.is_under_way() {
            return !store.file_compaction().is_some_and(|status| status.is_full);
        }
        may_begin && shared.defragments.asked.load(SeqCst) > self.taken
    }

    /// Whether one is under way, or was asked for.
    pub(crate) fn is_wanted(&self, shared: &Shared) -> bool {
        self.is_under_way() || shared.defragments.asked.load(SeqCst) > self.taken
    }

    pub(crate) fn is_under_way(&self) -> bool {
        self.begun.is_some()
    }

    /// Publishes the progress of a full compaction, whose jobs run without steps of this side.
    pub(crate) fn report(&self, shared: &Shared) {
        if self.compacting_from.is_some() {
            let copied_bytes = compacted_bytes(shared).saturating_sub(self.compacted_before);
            shared.raft_metrics.defragment_copied_bytes.set(copied_bytes.cast_signed());
        }
    }

    /// Runs one step. The last step returns the old engine.
    ///
    /// # Errors
    /// The new file could not replace the old one, which is fatal.
    pub(crate) fn step(
        &mut self,
        shared: &Shared,
        store: &mut Store,
    ) -> Result<Option<Box<dyn Engine>>, quorate_etcd_kv::Error> {
        let before = store.size()?;
        let is_log_structured = store.file_compaction().is_some();
        let Some(begun) = self.begun else {
            self.begin(shared, before, is_log_structured);
            return Ok(None);
        };
        if is_log_structured {
            if let Some(old_file_bytes) = self.compacting_from.take() {
                store.end_file_compaction()?;
                // Compaction sets damaged ranges aside, with all their old values.
                if let Some(damage) = store.reader().damage() {
                    let words = format!(
                        "deleted values stay in a damaged file, so defragment again when the \
                         member has repaired it: {damage}"
                    );
                    self.end(shared, Some(words));
                } else {
                    self.succeed(shared, begun, old_file_bytes, store.size()?);
                }
            } else {
                self.compacting_from = Some(before.total);
                self.compacted_before = compacted_bytes(shared);
                store.begin_full_file_compaction();
            }
            return Ok(None);
        }
        match store.rewrite(step_bytes(shared))? {
            Rewritten::Partly { copied_bytes } => {
                shared.raft_metrics.defragment_copied_bytes.set(copied_bytes.cast_signed());
            }
            Rewritten::Wholly(old) => {
                self.succeed(shared, begun, before.total, store.size()?);
                return Ok(Some(old));
            }
            Rewritten::Failed(error) => {
                let error = format!("{:#}", anyhow::Error::new(error));
                tracing::warn!(error, "failed to defragment; the file stays as it is");
                self.end(shared, Some(error));
            }
        }
        Ok(None)
    }

    fn succeed(&mut self, shared: &Shared, begun: Mono, old_file_bytes: u64, after: SizeBytes) {
        let file_bytes = after.total;
        let took = shared.host.clock.elapsed(begun);
        tracing::info!(old_file_bytes, file_bytes, ?took, "finished defragmenting directory");
        shared.metrics.defragment_seconds.observe(took);
        shared.state.sizes.total.store(file_bytes, Relaxed);
        self.left = Some(after);
        self.erased = self.erasing;
        self.end(shared, None);
    }

    fn begin(&mut self, shared: &Shared, size: SizeBytes, is_log_structured: bool) {
        self.taken = shared.defragments.asked.load(SeqCst);
        self.erasing = shared.defragments.erases_upto.load(SeqCst);
        let SizeBytes { total: file_bytes, in_use: live_bytes, .. } = size;
        let is_as_left = |left: SizeBytes| file_bytes <= left.total && live_bytes >= left.in_use;
        let is_dense = file_bytes < live_bytes + live_bytes / 4 + FREE_BYTES_MIN
            || self.left.is_some_and(is_as_left);
        // Free pages keep their old bytes, and a full compaction of dense files rewrites little.
        let is_needed = self.erasing > self.erased || is_log_structured;
        if is_dense && !is_needed && shared.config.defragment_step_bytes.is_none() {
            tracing::info!(file_bytes, live_bytes, "Skipping defragmentation: no space to reclaim");
            return self.end(shared, None);
        }
        let copy_bytes = if is_log_structured { COMPACTION_STEP_BYTES } else { 2 * live_bytes };
        let needed_bytes = match shared.config.disk.keys.reserve_bytes() {
            // Steps of compaction are what a reserve is kept for.
            reserve_bytes @ 1.. if is_log_structured => {
                (reserve_bytes / 2).min(copy_bytes.min(file_bytes) + DISK_RESERVE_BYTES)
            }
            _ => copy_bytes.min(file_bytes) + DISK_RESERVE_BYTES,
        };
        if let Some(free_bytes) = shared.host.vfs.free_bytes(&shared.config.data_dir)
            && free_bytes < needed_bytes
        {
            tracing::warn!(
                free_bytes,
                needed_bytes,
                "Skipping defragmentation: no room for the copy"
            );
            return self.end(
                shared,
                Some(format!(
                    "defragmenting needs {needed_bytes} bytes, and the disk has {free_bytes}"
                )),
            );
        }
        tracing::info!(file_bytes, live_bytes, "defragmenting");
        shared.metrics.defragmenting.set(1);
        self.begun = Some(shared.host.clock.now());
    }

    fn end(&mut self, shared: &Shared, failure: Option<String>) {
        (self.begun, self.compacting_from) = (None, None);
        shared.metrics.defragmenting.set(0);
        shared.raft_metrics.defragment_copied_bytes.set(0);
        *shared.defragments.answered.lock() = (self.taken, failure);
    }
}

/// Requests the automatic rewrites.
#[derive(Debug, Default)]
pub(crate) struct SpaceMonitor {
    sparse_since: Option<Mono>,
    /// The compacted revision when it last asked.
    compacted: i64,
    not_before: Mono,
}

impl SpaceMonitor {
    /// Requests a rewrite at once if `start_defragment_bytes` calls for one.
    pub(crate) fn start(shared: &Shared) -> Self {
        let sizes = &shared.state.sizes;
        let threshold_bytes = shared.config.start_defragment_bytes;
        let free_bytes = sizes.total.load(Relaxed).saturating_sub(sizes.live.load(Relaxed));
        if free_bytes < threshold_bytes {
            tracing::info!(free_bytes, threshold_bytes, "Skipping defragmentation");
        } else if threshold_bytes > 0 {
            ask(shared);
        }
        Self::default()
    }

    /// To be called at each tick.
    pub(crate) fn tick(&mut self, shared: &Shared) {
        let sizes = &shared.state.sizes;
        let now = shared.host.clock.now();
        let is_sparse = sizes.total.load(Relaxed) >= SPARSE.0 * sizes.live.load(Relaxed) + SPARSE.1;
        self.sparse_since = (is_sparse && shared.config.defragments_unasked)
            .then(|| self.sparse_since.unwrap_or(now));
        let has_lasted =
            self.sparse_since.is_some_and(|since| now.since(since) >= nanoseconds(SPARSE_LASTED));
        let compacted = shared.state.reader.load().compact_revision();
        if has_lasted && compacted > self.compacted && now >= self.not_before {
            (self.compacted, self.not_before) = (compacted, now.after(nanoseconds(UNASKED_PAUSE)));
            ask(shared);
        }
    }
}
