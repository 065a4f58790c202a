//! Copies the key space from redb into table files while the member keeps serving.
//!
//! Pairs are copied in key order, each step from the newest commit. A write to a key that the copy
//! has yet to reach is left to that step; any other write goes to both engines. A table is copied
//! up to the key that was its last in the beginning, so the copy ends however fast keys are added.
//!
//! The durability order: all table files and their manifest, then the marker.

use std::ops::{Bound, ControlFlow};

use quorate_engine::{
    ALL_KEYS, Batch, Direction, Durability, Engine, Error, Flush, Rewrite, Table, View,
};
use quorate_etcd_kv::TABLES;
use quorate_lsm::LsmResources;
use quorate_storage::{INSTALLED_KEY, LIVE_BYTES_KEY, OWN_TABLE, StateDir};

use crate::state::lsm_state::LsmState;

/// A migration under way. Dropping it removes its files.
#[derive(Debug)]
pub(crate) struct Migration {
    engine: LsmState,
    /// The last of them is being copied.
    uncopied: Vec<Uncopied>,
    copied_bytes: u64,
    failure: Option<Error>,
}

/// The keys of a table that the copy has yet to reach.
#[derive(Debug)]
struct Uncopied {
    table: Table,
    first: Vec<u8>,
    last: Vec<u8>,
}

impl Migration {
    pub(crate) fn begin(
        dir: &StateDir,
        resources: &LsmResources,
        old: &dyn View,
    ) -> Result<Self, Error> {
        let mut uncopied = Vec::new();
        for table in TABLES {
            old.scan(table, ALL_KEYS, Direction::Reverse, &mut |last, _| {
                uncopied.push(Uncopied { table, first: Vec::new(), last: last.to_vec() });
                ControlFlow::Break(())
            })?;
        }
        let mut engine = LsmState::create(dir, resources)?;
        let mut notes = Batch::new();
        notes.put(OWN_TABLE, LIVE_BYTES_KEY, 0_u64.to_le_bytes());
        if let Some(origin) = old.get(OWN_TABLE, INSTALLED_KEY)? {
            notes.put(OWN_TABLE, INSTALLED_KEY, origin);
        }
        engine.commit(notes, Durability::Relaxed)?;
        Ok(Self { engine, uncopied, copied_bytes: 0, failure: None })
    }

    /// The next pairs: at least one, and about `bytes_max`.
    fn read(&mut self, newest: &dyn View, bytes_max: usize) -> Result<Batch, Error> {
        let mut batch = Batch::new();
        let mut bytes = 0;
        while let Some(Uncopied { table, first, last }) = self.uncopied.last_mut() {
            let mut next = None;
            let range = (Bound::Included(first.as_slice()), Bound::Included(last.as_slice()));
            newest.scan(*table, range, Direction::Forward, &mut |key, value| {
                if bytes >= bytes_max.max(1) {
                    next = Some(key.to_vec());
                    return ControlFlow::Break(());
                }
                batch.put(*table, key, value);
                bytes += key.len() + value.len();
                ControlFlow::Continue(())
            })?;
            if let Some(next) = next {
                *first = next;
                break;
            }
            self.uncopied.pop();
        }
        self.copied_bytes += bytes as u64;
        Ok(batch)
    }
}

impl Rewrite for Migration {
    fn mirror(&mut self, batch: &Batch) {
        if self.failure.is_some() {
            return;
        }
        let mut passed = Batch::new();
        for table in batch.tables() {
            let ahead = self.uncopied.iter().find(|keys| keys.table == table);
            let is_ahead =
                |key: &[u8]| ahead.is_some_and(|it| *it.first <= *key && *key <= *it.last);
            for (key, value) in batch.writes(table).filter(|(key, _)| !is_ahead(key)) {
                match value {
                    Some(value) => passed.put(table, key, value),
                    None => passed.delete(table, key),
                }
            }
        }
        self.failure = self.engine.commit(passed, Durability::Relaxed).err();
    }

    fn copy(&mut self, newest: &dyn View, bytes: usize) -> Result<bool, Error> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        let mut batch = self.read(newest, bytes)?;
        let is_whole = self.uncopied.is_empty();
        let flushes = is_whole || self.engine.wants_flush();
        let durability = if flushes { Durability::Durable } else { Durability::Relaxed };
        self.engine.write(&mut batch, &TABLES, &[], durability)?;
        Ok(is_whole)
    }

    fn copied_bytes(&self) -> u64 {
        self.copied_bytes
    }

    fn next_compaction(&mut self) -> Option<Flush> {
        // The engine keeps its error for the next commit.
        self.engine.next_compaction().ok()?
    }

    fn finish(self: Box<Self>) -> Result<Box<dyn Engine>, Error> {
        let mut engine = self.engine;
        engine.switch()?;
        Ok(Box::new(engine))
    }
}
