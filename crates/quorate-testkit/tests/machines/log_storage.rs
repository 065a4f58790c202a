//! The conformance suite passes a correct log storage, and finds each planted bug.

use std::ops::Range;

use quorate::{BoxError, LogChange, LogStorage, MemoryLog};
use quorate_testkit::{LogStorageTest, Random, check_log_storage, crash_point, judge_log_storage};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    None,
    CommitsEachChange,
    /// A write is synced only by the next one.
    SyncsLate,
    /// The changes of a write are sorted by their kind.
    DeletesLast,
    IgnoresByteLimit,
}

struct Storage {
    bug: Bug,
    cache: MemoryLog,
    synced: Vec<LogChange>,
    unsynced: Vec<LogChange>,
}

impl LogStorage for Storage {
    fn write(&mut self, mut changes: Vec<LogChange>) -> Result<(), BoxError> {
        self.synced.append(&mut self.unsynced);
        if self.bug == Bug::DeletesLast {
            changes.sort_by_key(|change| matches!(change, LogChange::Delete { .. }));
        }
        let disk = if self.bug == Bug::SyncsLate { &mut self.unsynced } else { &mut self.synced };
        for part in changes.chunks(if self.bug == Bug::CommitsEachChange { 1 } else { usize::MAX })
        {
            crash_point()?;
            disk.extend_from_slice(part);
        }
        self.cache.write(changes)
    }

    fn read(&mut self, group: u64, at: Range<u64>, most: usize) -> Result<Vec<Vec<u8>>, BoxError> {
        self.cache.read(
            group,
            at,
            if self.bug == Bug::IgnoresByteLimit { usize::MAX } else { most },
        )
    }

    fn values(&mut self) -> Result<Vec<(String, Vec<u8>)>, BoxError> {
        self.cache.values()
    }
}

impl LogStorageTest for Bug {
    type Storage = Storage;

    fn storage(&self) -> Storage {
        Storage { bug: *self, cache: MemoryLog::default(), synced: vec![], unsynced: vec![] }
    }

    fn after_crash(&self, crashed: Storage, _: &mut Random) -> Storage {
        let mut storage = Storage { synced: crashed.synced, ..self.storage() };
        storage.cache.write(storage.synced.clone()).unwrap();
        storage
    }
}

#[test]
fn planted_bugs_of_log_storages_are_found() {
    check_log_storage(0..5, &Bug::None);
    for (bug, evidence) in [
        (Bug::CommitsEachChange, "neither the old content nor the new"),
        (Bug::SyncsLate, "not durable"),
        (Bug::DeletesLast, "a write is wrong"),
        (Bug::IgnoresByteLimit, "a read is wrong"),
    ] {
        let failure = judge_log_storage(0..5, &bug).expect_err("the bug is not found");
        assert!(failure.evidence.contains(evidence), "{bug:?}: {failure}");
    }
}
