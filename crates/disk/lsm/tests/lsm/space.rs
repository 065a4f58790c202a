//! Space and metadata follow the live data, whatever the sizes of keys and values.

use std::{ops::ControlFlow, sync::Arc};

use fastrand::Rng;
use quorate_engine::{ALL_KEYS, Batch, Direction, Durability, Engine};
use quorate_lsm::{Lsm, LsmConfig};
use quorate_test_support::cases;
use quorate_vfs::{CrashStyle, Faults, MemoryVfs};

use crate::{
    compaction::medium,
    workload::{
        DATA, Model, compact_until_idle, content, dir, monitored, noise, number, table_bytes,
        table_files, write,
    },
};

/// One value in 50 is large, so neither counts nor average sizes show the garbage.
#[test]
fn large_values_among_small_ones_give_their_space_back() {
    for (replacement, restarts) in [(None, false), (Some("small"), false), (None, true)] {
        let vfs = MemoryVfs::new();
        let mut batch = Batch::new();
        let mut later = Batch::new();
        let mut engine = medium(&vfs);
        for key in 0..5_000 {
            batch.put(DATA, number(key), vec![7; if key % 50 == 0 { 10_000 } else { 8 }]);
        }
        engine.commit(batch, Durability::Durable).unwrap();
        // The survey that this causes leaves the later garbage for the flush to find.
        write(&mut engine, [1, 4_999], Some(b"other"));
        for key in (0..5_000).step_by(50).map(number) {
            match replacement {
                Some(value) => later.put(DATA, key, value),
                None => later.delete(DATA, key),
            }
        }
        engine.commit(later, Durability::Durable).unwrap();
        let expected = content(&*engine.view().unwrap()).unwrap();
        if restarts {
            drop(engine);
            engine = medium(&vfs);
        }
        compact_until_idle(&mut engine);
        assert!(table_bytes(&vfs) < 170_000, "{}", table_bytes(&vfs));
        assert_eq!(content(&*engine.view().unwrap()).unwrap(), expected);
    }
}

/// A history as etcd's: each update appends a value, and deletes a random older one.
#[test]
fn a_history_is_not_rewritten_around_small_holes() {
    let vfs = MemoryVfs::new();
    let mut rng = Rng::with_seed(1);
    let mut engine = medium(&vfs);
    let mut live = (0..2_000).collect::<Vec<_>>();
    write(&mut engine, live.clone(), Some(&[7; 1_000]));
    let before = engine.written_bytes();
    for round in 1..=cases(30, 150) {
        let mut batch = Batch::new();
        for key in 2_000 + 40 * round..2_040 + 40 * round {
            batch.delete(DATA, number(std::mem::replace(&mut live[rng.usize(..2_000)], key)));
            batch.put(DATA, number(key), [7; 1_000]);
        }
        engine.commit(batch, Durability::Durable).unwrap();
        compact_until_idle(&mut engine);
        let percent = (engine.written_bytes() - before) / (400 * u64::from(round));
        assert!(percent < if round <= 10 { 125 } else { 270 }, "{round}: {percent}");
        assert!(table_bytes(&vfs) < 3_200_000, "{round}: {}", table_bytes(&vfs));
    }
}

/// Keys as large as a request of etcd, which differ only at their end, or at their start.
#[test]
fn the_largest_keys_stay_out_of_the_manifest() {
    let long = vec![0; 1_500_000];
    for is_upgraded in [false, true] {
        let vfs = MemoryVfs::new();
        let mut model = Model::new();
        let config = LsmConfig { file_bytes: 1 << 20, level0_runs: 2, ..LsmConfig::default() };
        let open = || Lsm::open(Arc::new(vfs.clone()), dir(), config.clone()).unwrap();
        let mut engine = open();
        if is_upgraded {
            engine.upgrade_format();
        }
        for nth in 0..3 {
            let mut batch = Batch::new();
            for key in [[b"k", &long[..], &[nth]].concat(), [&[nth], &long[..]].concat()] {
                batch.put(DATA, &key, [nth]);
                model.insert((DATA, key), vec![nth]);
            }
            engine.commit(batch, Durability::Durable).unwrap();
            compact_until_idle(&mut engine);
        }
        let read_bytes = config.monitor.stats().unwrap().read_bytes;
        assert!(
            read_bytes < 90_000_000,
            "surveys read a large entry again and again: {read_bytes}"
        );
        let all: u64 = vfs.files().iter().map(|(_, bytes)| bytes).sum();
        assert!(all - table_bytes(&vfs) < 30_000 && all < 9_100_000, "{:?}", vfs.files());
        drop(engine);
        vfs.crash(CrashStyle::Scatter, 1);
        let view = open().view().unwrap();
        assert_eq!(content(&*view).unwrap(), model);
        assert!(
            model.iter().all(|((_, key), value)| view.get(DATA, key).unwrap().unwrap() == value)
        );
    }
}

#[test]
fn format_2_compresses_and_a_full_compaction_converts() {
    let vfs = MemoryVfs::new();
    let mut engine = medium(&vfs);
    write(&mut engine, 0..1_000, Some(&noise(&mut Rng::with_seed(1), 100)));
    let before = table_bytes(&vfs);
    let expected = content(&*engine.view().unwrap()).unwrap();
    engine.upgrade_format();
    engine.begin_full_compaction();
    compact_until_idle(&mut engine);
    assert!(table_bytes(&vfs) < before / 3, "{} of {before}", table_bytes(&vfs));
    assert_eq!(content(&*engine.view().unwrap()).unwrap(), expected);
}

#[test]
fn an_edit_writes_a_small_part_of_a_long_manifest() {
    let vfs = MemoryVfs::new();
    let (mut engine, monitor) = monitored(&vfs);
    engine.upgrade_format();
    let mut batch = Batch::new();
    (0..500).for_each(|key| batch.put(DATA, number(key), [7; 4_096]));
    engine.commit(batch, Durability::Durable).unwrap();
    let whole = monitor.stats().unwrap().manifest_bytes;
    (500..560).for_each(|key| write(&mut engine, [key], Some(&[7; 2_000])));
    let each = (monitor.stats().unwrap().manifest_bytes - whole) / 60;
    assert!(each < whole / 8, "{each} of {whole}");
    assert_eq!(vfs.files().iter().filter(|it| it.1 > 0).count(), table_files(&vfs).len() + 2);
}

#[test]
fn files_grow_with_their_table() {
    let vfs = MemoryVfs::new();
    let (engine, _) = monitored(&vfs);
    let mut writer = engine.ingest_writer();
    (0..4_000).for_each(|key| writer.put(DATA, &number(key), &[7; 1_020]).unwrap());
    let sizes: Vec<_> = table_files(&vfs).into_iter().map(|(_, bytes)| bytes).collect();
    assert!(sizes[0] < 2_500 && sizes[sizes.len() - 2] > 7_000);
}

#[test]
fn long_scans_read_ahead_and_spare_the_cache() {
    let vfs = MemoryVfs::new();
    write(&mut medium(&vfs), 0..1_000, Some(&[7; 1_024]));
    for direction in [Direction::Forward, Direction::Reverse] {
        let engine = medium(&vfs);
        let mut seen = 0;
        vfs.set_faults(Faults::default());
        let mut count = |_: &[u8], _: &[u8]| {
            seen += 1;
            ControlFlow::Continue(())
        };
        engine.view().unwrap().scan(DATA, ALL_KEYS, direction, &mut count).unwrap();
        assert_eq!(seen, 1_000);
        assert!(vfs.counts().reads < 250 && engine.cached_bytes() < 120_000, "{:?}", vfs.counts());
    }
}

#[test]
fn small_commits_count_towards_the_flush_before_they_are_sorted() {
    let config = LsmConfig { memtable_bytes: 8 << 10, ..LsmConfig::default() };
    let mut engine = Lsm::open(Arc::new(MemoryVfs::new()), dir(), config).unwrap();
    let wanted = [1, 2, 3].map(|key| {
        let mut batch = Batch::new();
        batch.put(DATA, number(key), [7; 3000]);
        engine.commit(batch, Durability::Relaxed).unwrap();
        engine.wants_flush()
    });
    assert_eq!(wanted, [false, false, true]);
}
