//! When the file of the state is rewritten, so that its free space goes back to the system.
//!
//! A client asks for it, or the member itself when a compaction has left most of the file free. The apply side does it in small
//! steps between its runs ([`Store::rewrite`]): reads never wait for it, and a write for one step.

use std::{
    sync::atomic::Ordering::{Relaxed, SeqCst},
    time::Duration,
};

use quorate_engine::{Engine, SizeBytes};
use quorate_etcd::backend::ServerError;
use quorate_host::nanoseconds;
use quorate_kv::{Rewritten, Store};
use quorate_raft::Mono;

use crate::shared::Shared;

/// How much one step copies.
const STEP_BYTES: usize = 64 << 10;
/// With less free than this, beside a quarter of what is live for the engine's own needs, there is nothing to give back.
const FREE_BYTES_MIN: u64 = 2 << 20;
/// What a copy leaves free on the disk, two segments of the log: a log without room ends the member.
const DISK_RESERVE_BYTES: u64 = 128 << 20;
/// A member rewrites by itself a file that is so many times what is live, and so many bytes more.
const SPARSE: (u64, u64) = (4, 32 << 20);
/// The file must have been so for this long: what fills it again at once is not worth it.
const SPARSE_LASTED: Duration = Duration::from_secs(10);
/// The shortest time between two rewrites that nobody asked for.
const UNASKED_PAUSE: Duration = Duration::from_mins(10);
/// How often a client's call looks whether it is done.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);

fn ask(shared: &Shared) -> u64 {
    let number = shared.defragments.asked.fetch_add(1, SeqCst) + 1;
    shared.replica.wake_machine();
    number
}

/// Waits until no rewrite is under way.
pub(crate) async fn wait_until_idle(shared: &Shared) {
    let clock = &shared.host.clock;
    while shared.metrics.defragmenting.get() > 0 {
        clock.sleep_until(clock.now().after(nanoseconds(LOOK_INTERVAL))).await;
    }
}

/// Asks for a rewrite and waits for it. It goes on when nobody waits any more.
pub(crate) async fn run(shared: &Shared) -> Result<(), ServerError> {
    let (number, clock) = (ask(shared), &shared.host.clock);
    loop {
        clock.sleep_until(clock.now().after(nanoseconds(LOOK_INTERVAL))).await;
        let (answered, failure) = shared.defragments.answered.lock().clone();
        if answered >= number {
            return failure.map_or(Ok(()), |words| Err(ServerError::Internal(words)));
        }
    }
}

/// The apply side's part.
#[derive(Debug, Default)]
pub(crate) struct Defragmenter {
    /// The last request that was taken up.
    taken: u64,
    /// Since when a rewrite is under way.
    begun: Option<Mono>,
    /// What the last one left.
    left: Option<SizeBytes>,
}

impl Defragmenter {
    /// Whether there is a step to take. A rewrite begins only where it `may_begin`.
    pub(crate) fn is_due(&self, shared: &Shared, may_begin: bool) -> bool {
        self.begun.is_some() || (may_begin && shared.defragments.asked.load(SeqCst) > self.taken)
    }

    /// Takes one step. After the last it gives the old engine.
    ///
    /// # Errors
    /// The new file could not take the place of the old one. Final.
    pub(crate) fn step(
        &mut self,
        shared: &Shared,
        store: &mut Store,
    ) -> Result<Option<Box<dyn Engine>>, quorate_kv::Error> {
        let before = store.size()?;
        let Some(begun) = self.begun else {
            self.begin(shared, before);
            return Ok(None);
        };
        match store.rewrite(shared.config.defragment_step_bytes.unwrap_or(STEP_BYTES))? {
            Rewritten::Partly { copied_bytes } => {
                shared.metrics.defragment_copied_bytes.set(copied_bytes.cast_signed());
            }
            Rewritten::Wholly(old) => {
                let (after, took) = (store.size()?, shared.host.clock.elapsed(begun));
                let (old_file_bytes, file_bytes) = (before.total, after.total);
                tracing::info!(
                    old_file_bytes,
                    file_bytes,
                    ?took,
                    "finished defragmenting directory"
                );
                shared.metrics.defragment_seconds.observe(took);
                shared.state.sizes.total.store(file_bytes, Relaxed);
                self.left = Some(after);
                self.end(shared, None);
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

    fn begin(&mut self, shared: &Shared, size: SizeBytes) {
        self.taken = shared.defragments.asked.load(SeqCst);
        let SizeBytes { total: file_bytes, in_use: live_bytes, .. } = size;
        let is_as_left = |left: SizeBytes| file_bytes <= left.total && live_bytes >= left.in_use;
        let is_dense = file_bytes < live_bytes + live_bytes / 4 + FREE_BYTES_MIN
            || self.left.is_some_and(is_as_left);
        if is_dense && shared.config.defragment_step_bytes.is_none() {
            tracing::info!(
                file_bytes,
                live_bytes,
                "Skipping defragmentation: nothing to give back"
            );
            return self.end(shared, None);
        }
        let needed_bytes = (2 * live_bytes).min(file_bytes) + DISK_RESERVE_BYTES;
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
        self.begun = None;
        shared.metrics.defragmenting.set(0);
        shared.metrics.defragment_copied_bytes.set(0);
        *shared.defragments.answered.lock() = (self.taken, failure);
    }
}

/// Asks for the rewrites that no client asks for.
#[derive(Debug, Default)]
pub(crate) struct SpaceMonitor {
    sparse_since: Option<Mono>,
    /// The compacted revision when it last asked.
    compacted: i64,
    not_before: Mono,
}

impl SpaceMonitor {
    /// Asks at once, if the settings want that of a start.
    pub(crate) fn start(shared: &Shared) -> Self {
        let (sizes, threshold_bytes) = (&shared.state.sizes, shared.config.start_defragment_bytes);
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
        let (sizes, now) = (&shared.state.sizes, shared.host.clock.now());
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
