//! The engine under the key space: the files of the last certified checkpoint, one frozen batch for
//! each checkpoint since, and an open batch.
//!
//! Nothing here is durable. The log replays the blocks above the files' checkpoint, and the files
//! can be served as a snapshot at any time, also after a restart.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::Mutex;
use quorate_bft as bft;
use quorate_engine::{Batch, Durability, Engine, Error, SizeBytes, Staged, View};
use quorate_etcd_kv::INSERT_ONLY_TABLES;

use super::StateDigest;

/// The open batch is copied when this many bytes of values, and half of the batch, were
/// overwritten.
const REPLACED_BYTES: usize = 16 << 20;

/// The changes up to a checkpoint, from the one before.
#[derive(Debug)]
struct Frozen {
    height: u64,
    batch: Batch,
    digest: StateDigest,
    is_handed_out: bool,
}

#[derive(Debug)]
struct Stack {
    frozen: VecDeque<Frozen>,
    /// The files and the frozen batches.
    below: Arc<dyn View>,
    open: Batch,
    /// An upper bound of the overwritten bytes in `open`. A batch keeps large values, and a short
    /// request can rewrite a role of megabytes.
    replaced_bytes: usize,
    /// The view of all layers.
    top: Arc<dyn View>,
    digest: StateDigest,
}

/// A handle to the layers. The key space has one clone, and the state machine another.
#[derive(Clone, Debug)]
pub(crate) struct Layers(Arc<Mutex<Stack>>);

impl Layers {
    /// Empty layers over files that have this digest.
    pub(crate) fn new(files: Arc<dyn View>, digest: StateDigest) -> Self {
        let below = Arc::clone(&files);
        let frozen = VecDeque::new();
        let open = Batch::new();
        let stack = Stack { frozen, below, open, replaced_bytes: 0, top: files, digest };
        Self(Arc::new(Mutex::new(stack)))
    }

    /// Bytes of all keys and values; the same on every member.
    pub(crate) fn bytes(&self) -> u64 {
        self.0.lock().digest.bytes()
    }

    /// The hash of all keys and values; the same on every member.
    pub(crate) fn hash(&self) -> bft::Hash {
        self.0.lock().digest.state().hash
    }

    /// Ends the open batch at a checkpoint.
    pub(crate) fn freeze(&self, height: u64) -> bft::State {
        let stack = &mut *self.0.lock();
        let batch = std::mem::take(&mut stack.open);
        let digest = stack.digest.clone();
        stack.frozen.push_back(Frozen { height, batch, digest, is_handed_out: false });
        stack.below = Arc::clone(&stack.top);
        stack.replaced_bytes = 0;
        stack.digest.state()
    }

    /// The changes that bring the files to the checkpoint at `height`, after those returned before.
    pub(crate) fn changes_up_to(&self, height: u64) -> Option<(Batch, StateDigest)> {
        let stack = &mut *self.0.lock();
        let mut changes = Batch::new();
        let last = stack.frozen.iter().find(|it| it.height == height && !it.is_handed_out)?;
        let digest = last.digest.clone();
        for frozen in stack.frozen.iter_mut().filter(|it| it.height <= height) {
            if !std::mem::replace(&mut frozen.is_handed_out, true) {
                changes.append(frozen.batch.clone());
            }
        }
        Some((changes, digest))
    }

    /// Rebases the layers on `files`, which hold the checkpoint at `height`.
    pub(crate) fn rebase(&self, height: u64, files: Arc<dyn View>) {
        let stack = &mut *self.0.lock();
        stack.frozen.retain(|frozen| frozen.height > height);
        stack.below = stack.frozen.iter().fold(files, |below, frozen| over(below, &frozen.batch));
        stack.top = over(Arc::clone(&stack.below), &stack.open);
    }
}

fn over(below: Arc<dyn View>, batch: &Batch) -> Arc<dyn View> {
    Arc::new(Staged::with(below, batch.clone()))
}

fn last_writes(batch: &Batch) -> Batch {
    let mut copy = Batch::new();
    for table in batch.tables() {
        for (key, value) in batch.writes(table) {
            match value {
                Some(value) => copy.put(table, key, value),
                None => copy.delete(table, key),
            }
        }
    }
    copy
}

impl Engine for Layers {
    fn commit(&mut self, batch: Batch, _: Durability) -> Result<(), Error> {
        let stack = &mut *self.0.lock();
        for table in batch.tables() {
            let may_replace = !INSERT_ONLY_TABLES.contains(&table);
            for (key, value) in batch.writes(table) {
                if (may_replace || value.is_none())
                    && let Some(old) = stack.top.get(table, key)?
                {
                    stack.digest.remove(table, key, &old)?;
                    stack.replaced_bytes += value.map_or(0, |_| key.len() + old.len());
                }
                if let Some(value) = value {
                    stack.digest.add(table, key, value)?;
                }
            }
        }
        stack.open.append(batch);
        if stack.replaced_bytes >= REPLACED_BYTES
            && stack.replaced_bytes >= stack.open.held_bytes() / 2
        {
            (stack.open, stack.replaced_bytes) = (last_writes(&stack.open), 0);
        }
        stack.top = over(Arc::clone(&stack.below), &stack.open);
        Ok(())
    }

    fn view(&self) -> Result<Arc<dyn View>, Error> {
        Ok(Arc::clone(&self.0.lock().top))
    }

    fn views_held(&self) -> usize {
        Arc::strong_count(&self.0.lock().top)
    }

    fn size_bytes(&self) -> Result<SizeBytes, Error> {
        Ok(SizeBytes { total: self.bytes(), in_use: self.bytes(), pinned: 0 })
    }
}

#[cfg(test)]
mod tests {
    use quorate_engine::{MemoryEngine, Table};

    use super::*;

    #[test]
    fn values_that_are_written_over_do_not_wait_in_memory_for_a_checkpoint() {
        const ROLES: Table = Table("roles");
        let mut layers = Layers::new(MemoryEngine::new().view().unwrap(), StateDigest::default());
        let mut first = Batch::new();
        first.put(ROLES, "gone", "");
        layers.commit(first, Durability::Relaxed).unwrap();
        layers.freeze(1);
        for number in 0..40 {
            let mut batch = Batch::new();
            batch.put(ROLES, "large", vec![number; 1 << 20]);
            if number == 0 {
                batch.delete(ROLES, "gone");
            }
            layers.commit(batch, Durability::Relaxed).unwrap();
            let held = layers.0.lock().open.held_bytes();
            assert!(held < 20 << 20, "{held} bytes after write {number}");
        }
        let view = layers.view().unwrap();
        assert_eq!(view.get(ROLES, b"gone").unwrap(), None);
        assert_eq!(view.get(ROLES, b"large").unwrap().unwrap().first(), Some(&39));
    }
}
