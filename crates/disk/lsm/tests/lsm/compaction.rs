//! The cost of compaction, the space that it reclaims, and the behaviour without it.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use quorate_engine::{Batch, Durability, Engine};
use quorate_lsm::{IngestFiles, Lsm, LsmConfig, LsmMonitor, RateLimiter};
use quorate_vfs::MemoryVfs;

use crate::workload::{
    DATA, Workload, compact_until_idle, content, dir, number, numbers, open, shuffled, table_bytes,
    table_files, write,
};

/// Large enough for manifests and indexes not to count.
pub(crate) fn medium(vfs: &MemoryVfs) -> Lsm {
    let sizes =
        LsmConfig { memtable_bytes: 32 << 10, file_bytes: 32 << 10, ..LsmConfig::default() };
    Lsm::open(Arc::new(vfs.clone()), dir(), LsmConfig { block_bytes: 1 << 10, ..sizes }).unwrap()
}

#[test]
fn appended_keys_are_written_once() {
    let mut engine = medium(&MemoryVfs::new());
    write(&mut engine, 0..4_000, Some(&[7; 200]));
    assert!(engine.written_bytes() < 4_000 * 204 * 5 / 4, "{}", engine.written_bytes());
}

#[test]
fn a_queue_does_not_rewrite_its_middle() {
    let mut engine = medium(&MemoryVfs::new());
    write(&mut engine, 0..8_000, Some(&[7; 200]));
    let before = engine.written_bytes();
    for round in 0..10 {
        let mut batch = Batch::new();
        for key in 150 * round..150 * (round + 1) {
            batch.delete(DATA, number(key));
            batch.put(DATA, number(8_000 + key), [7; 200]);
        }
        engine.commit(batch, Durability::Durable).unwrap();
        compact_until_idle(&mut engine);
    }
    let written = engine.written_bytes() - before;
    assert!(written < 3 * 1_500 * 204, "{written}");
    assert!(engine.estimate(&numbers(0, 1_500)).unwrap().keys < 150);
}

#[test]
fn small_flushes_do_not_rewrite_the_table() {
    let mut engine = medium(&MemoryVfs::new());
    write(&mut engine, shuffled(2_000), Some(&[7; 100]));
    let before = engine.written_bytes();
    let size = engine.size_bytes().unwrap().total;
    for round in 0..20 {
        write(&mut engine, [round, 1_000 + round, 1_999 - round], Some(b"new"));
        write(&mut engine, [100 + round, 1_900 - round], None);
    }
    assert!(engine.written_bytes() - before < 2 * size, "{}", engine.written_bytes() - before);
}

#[test]
fn space_comes_back_after_deletions_without_further_writes() {
    for order in [(0..2_000).collect(), shuffled(2_000)] {
        let vfs = MemoryVfs::new();
        let mut engine = medium(&vfs);
        write(&mut engine, order.clone(), Some(&[7; 200]));
        write(&mut engine, order, None);
        assert_eq!((engine.levels(), table_files(&vfs)), (vec![], vec![]));
    }
}

#[test]
fn space_comes_back_after_cuts_once_views_are_gone() {
    let vfs = MemoryVfs::new();
    let mut engine = medium(&vfs);
    write(&mut engine, 0..2_000, Some(&[7; 200]));
    let full = table_bytes(&vfs);
    let view = engine.view().unwrap();
    let most: Vec<_> = (0..40).map(|nth| numbers(50 * nth, 50 * nth + 45)).collect();
    engine.replace(&most, IngestFiles::default(), Batch::new()).unwrap();
    compact_until_idle(&mut engine);
    assert_eq!(content(&*view).unwrap().len(), 2_000);
    drop(view);
    compact_until_idle(&mut engine);
    assert!(table_bytes(&vfs) < full / 6, "{} of {full}", table_bytes(&vfs));
    assert_eq!(content(&*engine.view().unwrap()).unwrap().len(), 200);
}

#[test]
fn memory_and_files_are_bounded_if_no_job_runs() {
    let vfs = MemoryVfs::new();
    let mut load = Workload::new(open(&vfs).unwrap(), 1);
    let mut pressures = std::collections::BTreeSet::new();
    for _ in 0..600 {
        load.commit(Durability::Relaxed).unwrap();
        load.jobs.extend(load.engine.next_compaction().unwrap());
        pressures.insert(load.engine.pressure() / 100);
        assert!(load.engine.levels().iter().all(|level| level.runs <= 10));
        assert!(table_files(&vfs).len() < 200, "{:?}", load.engine.levels());
    }
    assert_eq!(load.jobs.len(), LsmConfig::tiny().compactions_max);
    assert!(pressures.into_iter().eq(0..=10));
    assert_eq!(content(&*load.engine.view().unwrap()).unwrap(), load.model);
    load.jobs.clear();
    load.commit(Durability::Durable).unwrap();
    compact_until_idle(&mut load.engine);
    assert_eq!(load.engine.pressure(), 0);
}

#[test]
fn a_step_is_a_small_part_of_a_large_table() {
    let vfs = MemoryVfs::new();
    let mut engine = open(&vfs).unwrap();
    write(&mut engine, 0..3_000, Some(&[7; 40]));
    let size = table_bytes(&vfs);
    let mut batch = Batch::new();
    (0..3_000).step_by(3).for_each(|key| batch.delete(DATA, number(key)));
    engine.commit(batch, Durability::Durable).unwrap();
    while let Some(job) = engine.next_compaction().unwrap() {
        let before = engine.written_bytes();
        job();
        assert!(engine.written_bytes() - before < size / 5);
    }
    assert!((2_000..2_020).contains(&engine.estimate(&numbers(0, 3_000)).unwrap().keys));
}

#[test]
fn views_pin_flushed_memtables() {
    let mut load = Workload::new(open(&MemoryVfs::new()).unwrap(), 1);
    load.commit(Durability::Relaxed).unwrap();
    let view = load.engine.view().unwrap();
    assert_eq!(view.version(), load.engine.view().unwrap().version());
    load.commit(Durability::Durable).unwrap();
    assert_ne!(view.version(), load.engine.view().unwrap().version());
    assert!(load.engine.views_held() == 1 && load.engine.size_bytes().unwrap().pinned > 0);
    drop(view);
    assert_eq!((load.engine.views_held(), load.engine.size_bytes().unwrap().pinned), (0, 0));
}

#[test]
fn a_full_compaction_drops_scattered_deletions_and_ends_under_writes() {
    let vfs = MemoryVfs::new();
    let mut engine = medium(&vfs);
    write(&mut engine, shuffled(4_000), Some(&[7; 200]));
    write(&mut engine, (0..4_000).step_by(50), None);
    let deletions = |engine: &Lsm| engine.levels().iter().map(|it| it.deletions).sum::<u64>();
    assert!(deletions(&engine) > 0);
    let old = engine.view().unwrap();
    engine.begin_full_compaction();
    for round in 0.. {
        assert!(round < 1_000, "it does not end");
        let mut batch = Batch::new();
        batch.put(DATA, number(4_000 + round), "new");
        engine.commit(batch, Durability::Durable).unwrap();
        for _ in 0..2 {
            engine.next_compaction().unwrap().into_iter().for_each(|step| step());
        }
        if !engine.compaction().unwrap().is_full {
            break;
        }
    }
    compact_until_idle(&mut engine);
    assert_eq!(deletions(&engine), 0);
    assert_eq!(engine.estimate(&numbers(0, 4_000)).unwrap().keys, 4_000 - 80);
    let retained_bytes = engine.compaction().unwrap().retained_bytes;
    assert_eq!(table_bytes(&vfs), engine.size_bytes().unwrap().total + retained_bytes);
    drop(old);
    compact_until_idle(&mut engine);
    assert!(retained_bytes > 0 && engine.compaction().unwrap().retained_bytes == 0);
}

#[derive(Default)]
struct CountingLimiter(AtomicU64);

impl RateLimiter for CountingLimiter {
    fn wait(&self, bytes: usize) {
        self.0.fetch_add(bytes as u64, Relaxed);
    }
}

#[test]
fn compaction_is_paced_unless_it_is_behind() {
    for (flushes, is_paced) in [(3, true), (8, false)] {
        let limiter = Arc::new(CountingLimiter::default());
        let monitor = LsmMonitor::with_limiter(Arc::clone(&limiter) as _);
        let config = LsmConfig { monitor: monitor.clone(), ..LsmConfig::tiny() };
        let mut engine = Lsm::open(Arc::new(MemoryVfs::new()), dir(), config).unwrap();
        for _ in 0..flushes {
            let mut batch = Batch::new();
            batch.put(DATA, "key", "value");
            engine.commit(batch, Durability::Durable).unwrap();
        }
        compact_until_idle(&mut engine);
        let written = monitor.stats().unwrap().compacted_bytes;
        assert!(written > 0);
        assert_eq!(limiter.0.load(Relaxed), if is_paced { written } else { 0 });
    }
}

/// Between its steps, other steps merge the deletions into new files of their level.
#[test]
fn a_full_compaction_under_writes_leaves_no_deleted_value_in_any_file() {
    const SECRET: [u8; 40] = [0xa5; 40];

    let vfs = MemoryVfs::new();
    let (mut engine, monitor) = crate::workload::monitored(&vfs);
    let holds_secret = || {
        let has = |content: Vec<u8>| content.windows(SECRET.len()).any(|bytes| bytes == SECRET);
        table_files(&vfs).iter().any(|(path, _)| has(vfs.content(path).unwrap()))
    };
    let secrets = || (0..2_000).step_by(100);
    write(&mut engine, secrets(), Some(&SECRET));
    write(&mut engine, shuffled(2_000).into_iter().filter(|key| key % 100 != 0), Some(&[7; 40]));
    write(&mut engine, secrets(), None);
    engine.commit(Batch::new(), Durability::Durable).unwrap();
    let old = engine.view().unwrap();
    engine.begin_full_compaction();
    for round in 0.. {
        assert!(round < 10_000, "it does not end");
        if round % 8 == 0 {
            let mut batch = Batch::new();
            secrets().for_each(|key| batch.put(DATA, number(key + 1), [8; 40]));
            engine.commit(batch, Durability::Durable).unwrap();
        }
        engine.next_compaction().unwrap().into_iter().for_each(|step| step());
        if !engine.compaction().unwrap().is_full {
            break;
        }
    }
    assert!(monitor.keeps_dropped_values() && holds_secret());
    drop(old);
    engine.end_flush().unwrap();
    engine.remove_released_files().unwrap();
    assert!(!monitor.keeps_dropped_values() && !holds_secret());
}
