//! The crate `lsm-tree` with leveled compaction, driven as Quorate's engine is.

use std::path::Path;
use std::sync::Arc;

use lsm_tree::compaction::Leveled;
use lsm_tree::{AbstractTree, AnyTree, Cache, Config, Guard, SeqNo, SequenceNumberCounter};

use crate::{Outcome, Pair, SIZE_BYTES, Subject};

pub struct Tree {
    tree: AnyTree,
    sequence: SequenceNumberCounter,
}

pub fn open(dir: &Path) -> Outcome<Tree> {
    let sequence = SequenceNumberCounter::default();
    let cache = Arc::new(Cache::with_capacity_bytes(SIZE_BYTES as u64));
    let config = Config::new(dir, sequence.clone(), SequenceNumberCounter::default());
    let tree = config.use_cache(cache).open()?;
    sequence.set(tree.get_highest_seqno().map_or(0, |highest| highest + 1));
    Ok(Tree { tree, sequence })
}

impl Subject for Tree {
    fn write(&mut self, pairs: &[Pair]) -> Outcome<()> {
        let mut held_bytes = 0;
        for (key, value) in pairs {
            (_, held_bytes) = self.tree.insert(&key[..], &value[..], self.sequence.next());
        }
        if held_bytes >= SIZE_BYTES as u64 { self.flush_and_compact() } else { Ok(()) }
    }

    fn flush_and_compact(&mut self) -> Outcome<()> {
        // No reader needs an older version.
        self.tree.flush_active_memtable(self.sequence.get())?;
        let strategy = Arc::new(Leveled::default().with_table_target_size(SIZE_BYTES as u64));
        loop {
            let before = self.tree.current_version().id();
            self.tree.compact(strategy.clone(), self.sequence.get())?;
            if self.tree.current_version().id() == before {
                return Ok(());
            }
        }
    }

    fn get(&self, key: &[u8]) -> Outcome<bool> {
        Ok(self.tree.get(key, SeqNo::MAX)?.is_some())
    }

    fn seek(&self, key: &[u8]) -> Outcome<bool> {
        let first = self.tree.range(key.., SeqNo::MAX, None).next().map(Guard::key).transpose()?;
        Ok(first.is_some_and(|first| *first == *key))
    }
}
