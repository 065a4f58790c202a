//! Flushes concurrent with commits, in every interleaving.

use proptest::prelude::*;
use quorate_test_support::cases;

use super::*;

const MEMTABLE_BYTES: usize = 20_000;

fn open_small(vfs: &MemoryVfs) -> RedbEngine {
    let config = EngineConfig { memtable_bytes: MEMTABLE_BYTES, ..SMALL };
    RedbEngine::open(Arc::new(vfs.clone()), Path::new("/d"), config).unwrap()
}

fn content(engine: &dyn Engine) -> [Pairs; 2] {
    all(&*engine.view().unwrap()).unwrap()
}

fn after_crash(vfs: &MemoryVfs) -> [Pairs; 2] {
    content(&open(&vfs.crashed_copy(CrashStyle::LoseAll, 0)).unwrap())
}

#[test]
fn a_commit_does_not_touch_the_disk_until_the_memtable_is_full() {
    let vfs = MemoryVfs::new();
    let mut engine = open_small(&vfs);
    let calls = vfs.counts().total;
    let mut commits = 0;
    while vfs.counts().total == calls {
        assert_eq!(engine.wants_flush(), commits >= 20);
        engine.commit(numbered(commits..commits + 1, 0, 1_000), Durability::Relaxed).unwrap();
        commits += 1;
    }
    assert_eq!((commits, after_crash(&vfs)[0].len()), (42, 41));
}

#[test]
fn nobody_waits_for_a_flush_because_of_one_large_commit() {
    let mut engine = open_small(&MemoryVfs::new());
    let _slow = engine.begin_flush().unwrap();
    for keys in [0..500, 500..501] {
        engine.commit(numbered(keys, 0, 1_000), Durability::Relaxed).unwrap();
    }
    assert!(!engine.end_flush().unwrap());
}

#[test]
fn a_flush_that_fails_ends_the_engine() {
    let vfs = MemoryVfs::new();
    let mut engine = open_small(&vfs);
    engine.commit(numbered(0..9, 0, 9), Durability::Relaxed).unwrap();
    vfs.set_faults(Faults { fail_sync: Some(0), ..Faults::default() });
    engine.begin_flush().unwrap()();
    assert!(matches!(engine.end_flush(), Err(Error::Io { .. })));
    assert!(engine.end_flush().is_err() && engine.begin_flush().is_err());
    assert!(engine.commit(Batch::new(), Durability::Relaxed).is_err());
}

#[test]
fn a_job_that_outlives_its_engine_keeps_nothing_open() {
    let vfs = MemoryVfs::new();
    let mut engine = open_small(&vfs);
    engine.commit(numbered(0..9, 0, 9), Durability::Relaxed).unwrap();
    let late = engine.begin_flush().unwrap();
    drop(engine);
    let calls = vfs.counts().total;
    late();
    assert_eq!((vfs.counts().total, content(&open_small(&vfs))[0].len()), (calls, 9));
}

#[test]
fn what_only_old_views_keep_in_memory_is_told() {
    let mut engine = open_small(&MemoryVfs::new());
    engine.commit(numbered(0..10, 0, 984), Durability::Relaxed).unwrap();
    let views = [engine.view().unwrap(), engine.view().unwrap()];
    assert_eq!(engine.size_bytes().unwrap().pinned, 0);
    engine.commit(Batch::new(), Durability::Durable).unwrap();
    assert_eq!(engine.size_bytes().unwrap().pinned, 10_000);
    drop(views);
    assert_eq!(engine.size_bytes().unwrap().pinned, 0);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(3, 40), failure_persistence: None, ..ProptestConfig::default() })]

    /// Ranges of keys, so that some fall into gaps of the file and some do not.
    #[test]
    fn a_crash_finds_a_commit_that_is_not_older_than_the_last_ended_flush(
        steps in prop::collection::vec((0..9_usize, 0..600_u32, 1..150_u32), 1..30),
    ) {
        let vfs = MemoryVfs::new();
        let mut model = MemoryEngine::new();
        let mut engine = open_small(&vfs);
        let mut jobs = Vec::new();
        let mut commits = vec![(engine.view().unwrap(), content(&model))];
        let mut begun = 0;
        let mut durable = 0;
        for (fill, (what, low, keys)) in (0..).zip(steps) {
            match what {
                0 | 1 => {
                    jobs.push(engine.begin_flush().unwrap());
                    begun = commits.len() - 1;
                }
                2 if !jobs.is_empty() => jobs.remove(0)(),
                3 if engine.end_flush().unwrap() => durable = begun,
                _ => {
                    let mut batch = numbered(low..low + keys, fill, 100);
                    (keys..low).step_by(what).for_each(|key| batch.delete(T, key.to_be_bytes()));
                    model.commit(batch.clone(), Durability::Relaxed).unwrap();
                    engine.commit(batch, Durability::Relaxed).unwrap();
                    commits.push((engine.view().unwrap(), content(&model)));
                }
            }
            let found = after_crash(&vfs);
            prop_assert!(commits[durable..].iter().any(|(_, content)| *content == found));
        }
        prop_assert!(engine.size_bytes().unwrap().in_use >= model.size_bytes().unwrap().in_use);
        engine.commit(Batch::new(), Durability::Durable).unwrap();
        prop_assert_eq!(engine.size_bytes().unwrap().in_use, model.size_bytes().unwrap().in_use);
        prop_assert!(commits.iter().all(|(view, content)| all(&**view).unwrap() == *content));
    }
}

#[test]
fn a_file_that_fills_its_disk_ends_the_engine_and_keeps_what_was_durable() {
    let vfs = MemoryVfs::new();
    let mut engine = open(&vfs).unwrap();
    vfs.set_faults(Faults { capacity_bytes: Some(6 << 20), ..Faults::default() });
    let mut commit =
        |key: u32| engine.commit(numbered(key..key + 1, 7, 200_000), Durability::Durable);
    let durable = (0..40).position(|key| commit(key).is_err()).unwrap();
    vfs.set_faults(Faults::default());
    assert!(durable > 0 && commit(99).is_err());
    drop(engine);
    assert_eq!(all(&*open(&vfs).unwrap().view().unwrap()).unwrap()[0].len(), durable);
}
