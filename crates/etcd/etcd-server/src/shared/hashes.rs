//! Compaction hashes: the hash of the history up to a compacted revision, taken before the purge.
//!
//! Members compare these, and a client that asked for the hash of a revision gets the same after
//! that revision was compacted. A job of its own reads the history from a view of just before the
//! purge, so that neither writes nor the purge wait. As in etcd, the newest few are kept in memory.
//!
//! Such a hash reads the whole history, and etcd's CRC cannot be updated for removed versions. So
//! a large state is hashed only while the hashes are compared.
//!
//! Source: etcd `server/storage/mvcc/hash.go` (`hashStorage`).

use std::{
    collections::VecDeque,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use anyhow::{Context, anyhow};
use parking_lot::Mutex;
use quorate_etcd_kv::{HashKv, Reader};

use super::{MachineInput, Shared};

/// How many are kept (etcd: `hashStorageMaxSize`).
const KEPT_MAX: usize = 10;
/// Up to this many live bytes, every compaction is hashed.
const ALWAYS_HASHED_BYTES_MAX: u64 = 16 << 20;

/// The newest hashes, by ascending revision.
#[derive(Debug, Default)]
pub(crate) struct CompactionHashes {
    kept: Mutex<VecDeque<HashKv>>,
    /// The number of coming compactions that are hashed for a leader that compares them.
    requested: AtomicUsize,
}

impl CompactionHashes {
    /// The hash that was kept of the compaction at exactly `revision`.
    pub(crate) fn at(&self, revision: i64) -> Option<HashKv> {
        self.kept.lock().iter().find(|hash| hash.hash_revision == revision).copied()
    }

    /// The revision of the newest that is kept.
    pub(crate) fn newest(&self) -> Option<i64> {
        self.kept.lock().back().map(|hash| hash.hash_revision)
    }

    /// Notes that a leader has asked for the hash of a compaction. Its flags may differ from this
    /// member's.
    pub(crate) fn request(&self) {
        self.requested.store(KEPT_MAX, Relaxed);
    }

    fn keep(&self, hash: HashKv) {
        let mut kept = self.kept.lock();
        kept.push_back(hash);
        if kept.len() > KEPT_MAX {
            kept.pop_front();
        }
    }
}

/// Whether the compaction that was just applied is to be hashed. To be called once for it.
pub(crate) fn is_wanted(shared: &Shared) -> bool {
    shared.hashes.requested.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok()
        || !shared.config.corruption_checks.compaction_interval.is_zero()
        || shared.state.sizes.live.load(Relaxed) <= ALWAYS_HASHED_BYTES_MAX
}

/// Starts hashing the compaction that `reader` is the first to show. The apply side is told the
/// outcome even after a panic, because clients wait for it.
///
/// # Errors
/// No thread is available.
pub(crate) fn start(
    shared: Arc<Shared>,
    reader: Reader,
    previous_compact_revision: i64,
) -> std::io::Result<()> {
    let jobs = Arc::clone(&shared.host.jobs);
    let work = move || {
        let hash = || reader.hash_compacted(previous_compact_revision).context("hash a compaction");
        let hashed = catch_unwind(AssertUnwindSafe(hash))
            .unwrap_or_else(|_| Err(anyhow!("the hash of a compaction panicked")));
        let kept = hashed.map(|hash| {
            let revision = hash.hash_revision;
            tracing::info!(hash = hash.hash, revision, "finished compaction hash");
            shared.hashes.keep(hash);
        });
        shared.tell_machine(MachineInput::Hashed(kept));
    };
    jobs.run("hash", Box::new(work))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_hashes_go() {
        let hashes = CompactionHashes::default();
        for hash_revision in 1..=12 {
            hashes.keep(HashKv { hash: 0, compact_revision: 0, hash_revision });
        }
        assert!((1..=12).filter(|revision| hashes.at(*revision).is_some()).eq(3..=12));
    }
}
