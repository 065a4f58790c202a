//! Scans at old versions, and the histories that the cache keeps for them.

use std::{collections::BTreeMap, ops::Bound, sync::Arc};

use fastrand::Rng;
use quorate_engine::{Advance, Batch, Durability, Engine, Error};
use quorate_lsm::{IngestFiles, Lsm, LsmConfig, TableRange};
use quorate_test_support::cases;
use quorate_vfs::MemoryVfs;

use crate::workload::{DATA, compact_until_idle, dir, number, table_files};

type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

fn key(stem: u32, version: u64) -> Vec<u8> {
    [number(stem), version.to_be_bytes().to_vec()].concat()
}

/// An index block has a history for about each 350 of `block_bytes`.
fn open(vfs: &MemoryVfs, block_bytes: usize) -> Lsm {
    let config = LsmConfig { block_bytes, versioned: &[DATA], ..LsmConfig::default() };
    Lsm::open(Arc::new(vfs.clone()), dir(), config).unwrap()
}

/// Each stem's first entry from `version` on, a removal with an empty value, and the number of
/// entries visited.
fn scan(engine: &Lsm, stems: [u32; 2], version: u64, seeks: bool) -> Result<(Pairs, usize), Error> {
    let [low, high] = stems.map(number);
    let range = (Bound::Included(&*low), Bound::Excluded(&*high));
    let version = version.to_be_bytes();
    let mut firsts = Pairs::new();
    let mut last = Vec::new();
    let mut visited = 0;
    engine.view()?.scan_newest(DATA, range, version, &mut |key, value, target| {
        assert!(*key > *last && *key > *low && *key < *high);
        last = key.to_vec();
        visited += 1;
        let (stem, its_version) = key.split_last_chunk().unwrap();
        if *its_version < version {
            *target = [stem, &version].concat();
            return if seeks { Advance::Seek } else { Advance::Next };
        }
        if firsts.last().is_none_or(|(first, _)| !first.starts_with(stem)) {
            firsts.push((key.to_vec(), value.unwrap_or_default().to_vec()));
        }
        if seeks { Advance::NextStem } else { Advance::Next }
    })?;
    Ok((firsts, visited))
}

/// Removed keys have empty values. Compaction may drop those, so either answer is right.
fn assert_is_as_model(found: &Pairs, model: &BTreeMap<Vec<u8>, Vec<u8>>, stem: u32, version: u64) {
    let found = found.iter().find(|(key, _)| key.starts_with(&number(stem)));
    let mut entries = model.range(key(stem, version)..number(stem + 1));
    let expected =
        entries.find(|(key, value)| !value.is_empty() || found.is_some_and(|it| it.0 == **key));
    assert_eq!(found.map(|(key, value)| (key, value)), expected, "stem {stem} at {version}");
}

#[test]
fn repeated_scans_at_old_versions_match_the_model() {
    let mut saved = 0;
    for seed in 0..cases(2, 100) {
        let rng = &mut Rng::with_seed(seed);
        let mut engine = open(&MemoryVfs::new(), if seed % 2 == 0 { 200 } else { 500 });
        let mut model = BTreeMap::new();
        for round in 0..5 {
            let newest = 100_000 - 10_000 * round;
            let mut batch = Batch::new();
            for _ in 0..2_500 {
                let stem = if rng.u8(..4) == 0 { 30 } else { rng.u32(..80) };
                // Some stems have few versions, and others uneven ones.
                let written = key(stem, newest + (rng.u64(..20_000) >> (stem % 4 * 4)));
                let bytes = match rng.u16(..3_000) {
                    0 => rng.usize(253..257),
                    1..200 => 0,
                    _ => rng.usize(1..20),
                };
                let value = vec![rng.u8(..); bytes];
                if value.is_empty() {
                    batch.delete(DATA, &written);
                } else {
                    batch.put(DATA, &written, &value);
                }
                model.insert(written, value);
            }
            engine.commit(batch, Durability::Durable).unwrap();
            if rng.bool() {
                compact_until_idle(&mut engine);
            }
            // The cut takes the wanted entry of a stem, and leaves older ones.
            let stem = rng.u32(..20) * 4;
            let cut_version = newest + rng.u64(1..10_000);
            let [start, end] = [0, 3_000].map(|more| key(stem, cut_version + more));
            model.retain(|key, _| !(&start..&end).contains(&key));
            let cut = TableRange { table: DATA, start, end: Some(end) };
            engine.replace(&[cut], IngestFiles::default(), Batch::new()).unwrap();

            let visited = |version| scan(&engine, [0, 80], version, false).unwrap().1;
            let [first, _, third] = [cut_version; 3].map(visited);
            saved += first - third;
            for nth in 0..12 {
                let some = rng.choice(&model).unwrap().0.last_chunk().copied().unwrap();
                let near = u64::from_be_bytes(some) + rng.u64(..2);
                let version = if nth < 2 { cut_version } else { near };
                let low = if nth < 4 { 0 } else { rng.u32(..80) };
                let high = if nth < 4 { 80 } else { rng.u32(low..=80) };
                let (found, _) = scan(&engine, [low, high], version, nth % 2 == 0).unwrap();
                (low..high).for_each(|stem| assert_is_as_model(&found, &model, stem, version));
            }
        }
    }
    assert!(saved > 1_000, "{saved}");
}

/// 640 stems with the versions 1 to 20.
fn filled(vfs: &MemoryVfs) -> Lsm {
    let mut engine = open(vfs, 1 << 10);
    let mut batch = Batch::new();
    for stem in 0..640 {
        (1..=20).for_each(|version| batch.put(DATA, key(stem, version), "value"));
    }
    engine.commit(batch, Durability::Durable).unwrap();
    engine
}

#[test]
fn history_is_built_at_the_second_long_scan_and_serves_every_version() {
    let engine = filled(&MemoryVfs::new());
    let visited = |stems, version| scan(&engine, stems, version, false).unwrap().1;
    assert_eq!([[0, 10]; 3].map(|stems| visited(stems, 9)), [120; 3], "a short scan");
    assert_eq!(visited([0, 640], 9), 640 * 12);
    for version in [9, 2, 20] {
        assert!((640..3_000).contains(&visited([0, 640], version)));
    }
    let newer = visited([100, 640], 21);
    assert!((540 / 17..540 / 8).contains(&newer), "stems that are too new count as work: {newer}");
}

#[test]
fn cache_grows_for_scans_that_keep_missing_their_histories() {
    let vfs = MemoryVfs::new();
    drop(filled(&vfs));
    let cache_bytes = 128 << 10;
    let config = LsmConfig {
        block_bytes: 1 << 10,
        cache_bytes,
        grown_cache_bytes: 4 << 20,
        versioned: &[DATA],
        ..LsmConfig::default()
    };
    let engine = Lsm::open(Arc::new(vfs), dir(), config).unwrap();
    let cached_after = |scans| {
        for _ in 0..scans {
            scan(&engine, [0, 640], 9, true).unwrap();
        }
        engine.cached_bytes()
    };
    let early = cached_after(3);
    assert!(early <= cache_bytes / 2, "a cache that has not grown admits little: {early}");
    let late = cached_after(8);
    assert!(late > cache_bytes, "{late}");
}

#[test]
fn damaged_block_gets_no_history_and_fails_only_its_own_scans() {
    let vfs = MemoryVfs::new();
    drop(filled(&vfs));
    let (path, bytes) = table_files(&vfs).pop().unwrap();
    vfs.flip(&path, bytes / 7, 1);
    let engine = open(&vfs, 1 << 10);
    let fails = |stems| scan(&engine, stems, 9, false).is_err();
    let damaged = (0..640).find(|stem| fails([*stem, stem + 1])).unwrap();
    for _ in 0..3 {
        assert_eq!(scan(&engine, [0, damaged], 9, false).unwrap().0.len(), damaged as usize);
    }
    assert!((0..3).all(|_| fails([0, 640])));
}
