//! Tables whose keys end in a version, and their filters of stems.

use std::{
    collections::BTreeMap,
    ops::{Bound, ControlFlow},
    path::Path,
    sync::Arc,
};

use quorate_engine::{ALL_KEYS, Advance, Batch, Direction, Durability, Engine, Staged, View};
use quorate_lsm::{IngestFiles, Lsm, LsmConfig, LsmMonitor, Scrub, TableRange};
use quorate_test_support::cases;
use quorate_vfs::{CrashStyle, MemoryVfs, Vfs};

use crate::workload::{DATA, compact_until_idle, dir, number, table_files};

fn key(stem: u32, version: u64) -> Vec<u8> {
    [number(stem), version.to_be_bytes().to_vec()].concat()
}

fn open(vfs: &MemoryVfs, config: LsmConfig) -> Lsm {
    vfs.create_dir_all(dir()).unwrap();
    let lock = vfs.lock(&dir().join("held")).unwrap();
    Lsm::open_locked(Arc::new(vfs.clone()), dir(), lock, config, &[DATA]).unwrap()
}

fn versions(view: &dyn View, stem: u32, first: u64) -> Vec<Vec<u8>> {
    let low = key(stem, first);
    let high = number(stem + 1);
    let mut found = Vec::new();
    let range = (Bound::Included(&low[..]), Bound::Excluded(&high[..]));
    let scanned = view.scan_versions(DATA, range, &mut |key, value| {
        found.extend(value.map(|_| key.to_vec()));
        ControlFlow::Continue(())
    });
    scanned.unwrap();
    found
}

/// One stem has so many versions that they span filters and files.
#[test]
fn scans_of_versions_and_gets_match_the_model() {
    let mut rng = fastrand::Rng::with_seed(1);
    let mut model = std::collections::BTreeSet::new();
    let mut engine = open(&MemoryVfs::new(), LsmConfig::tiny());
    let stride = cases(3, 1);
    for round in 0..60 {
        let mut batch = Batch::new();
        for _ in 0..50 {
            let stem = if rng.u8(..3) == 0 { 100 } else { rng.u32(..200) };
            let written = key(stem, rng.u64(..if stem == 100 { 2_000 } else { 4 }));
            if rng.u8(..4) == 0 {
                batch.delete(DATA, &written);
                model.remove(&written);
            } else {
                batch.put(DATA, &written, "value");
                model.insert(written);
            }
        }
        let durability = if round % 2 == 0 { Durability::Durable } else { Durability::Relaxed };
        engine.commit(batch, durability).unwrap();
        if round % 5 == 0 {
            compact_until_idle(&mut engine);
        }
        let view = engine.view().unwrap();
        let stems = (0..200).skip(round % stride).step_by(stride);
        for (stem, first) in stems.map(|stem| (stem, rng.u64(..3))).chain([(100, 1_000)]) {
            let expected = model.range(key(stem, first)..number(stem + 1));
            assert!(versions(&*view, stem, first).iter().eq(expected), "{round} {stem}");
            let one = key(stem, first);
            assert_eq!(view.get(DATA, &one).unwrap().is_some(), model.contains(&one));
        }
    }
}

#[test]
fn an_absent_stem_reads_no_data_block() {
    let mut engine = open(&MemoryVfs::new(), LsmConfig::default());
    let mut batch = Batch::new();
    (0..1_000).for_each(|stem| batch.put(DATA, key(2 * stem, 7), [1; 1_000]));
    engine.commit(batch, Durability::Durable).unwrap();
    let view = engine.view().unwrap();
    assert!((0..1_000).all(|stem| versions(&*view, 2 * stem + 1, 0).is_empty()));
    assert!(engine.cached_bytes() < 150_000, "{}", engine.cached_bytes());
}

/// Each stem's first entry from `version` on, which may be a removal, and all entries visited.
fn newest(view: &dyn View, version: u64, is_exact: bool) -> (Vec<(Vec<u8>, bool)>, usize) {
    let mut firsts = BTreeMap::new();
    let mut visited = 0;
    let mut visit = |key: &[u8], value: Option<&[u8]>, _: &mut Vec<u8>| {
        let (stem, its_version) = key.split_last_chunk().unwrap();
        if u64::from_be_bytes(*its_version) >= version {
            firsts.entry(stem.to_vec()).or_insert((key.to_vec(), value.is_some()));
        }
        visited += 1;
        Advance::Next
    };
    if is_exact {
        view.scan_seeking(DATA, ALL_KEYS, &mut visit).unwrap();
    } else {
        view.scan_newest(DATA, ALL_KEYS, version.to_be_bytes(), &mut visit).unwrap();
    }
    (firsts.into_values().collect(), visited)
}

/// Removals, cuts and replacements take the first entries of stems, and leave later ones.
#[test]
fn scan_of_the_newest_entries_finds_what_a_full_scan_finds() {
    let mut saved = 0;
    let seeds = cases(2_u8, 6);
    for seed in 0..u64::from(seeds) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut engine = open(&MemoryVfs::new(), LsmConfig::tiny());
        for round in 0..40 {
            let some_key =
                |rng: &mut fastrand::Rng| key(rng.u32(..25), rng.u64(1_000 - 3 * round..1_010));
            let mut batch = Batch::new();
            for _ in 0..rng.usize(..150) {
                batch.put(DATA, some_key(&mut rng), "value");
            }
            batch.delete(DATA, some_key(&mut rng));
            engine.commit(batch, Durability::Durable).unwrap();
            let (firsts, _) = newest(&*engine.view().unwrap(), 0, true);
            let first = || rng.clone().choice(&firsts).unwrap().0.clone();
            if round % 3 == 0 {
                let range = TableRange {
                    table: DATA,
                    start: first(),
                    end: Some([first(), vec![0]].concat()),
                };
                engine.replace_nowait(&[range], IngestFiles::default(), Batch::new()).unwrap();
            } else if round % 5 == 0 {
                compact_until_idle(&mut engine);
            }
            let mut view = Staged::new(engine.view().unwrap());
            if round % 2 == 0 {
                view.delete(DATA, first());
            }
            for version in [0, rng.u64(1_000 - 3 * round..1_010)] {
                let [found, all] = [false, true].map(|is_exact| newest(&view, version, is_exact));
                assert_eq!(found.0, all.0, "seed {seed}, round {round}, version {version}");
                saved += all.1.saturating_sub(found.1);
            }
        }
    }
    assert!(saved > 10_000 * usize::from(seeds) / 6, "{saved}");
}

fn with_versions(versions: u64, stem_bytes: usize) -> (MemoryVfs, Lsm) {
    let vfs = MemoryVfs::new();
    let mut engine = open(&vfs, LsmConfig::default());
    let mut batch = Batch::new();
    for (stem, version) in (0..1_000).flat_map(|stem| (0..versions).map(move |it| (stem, it))) {
        batch.put(DATA, [vec![0; stem_bytes], key(stem, 10 + version)].concat(), "value");
    }
    engine.commit(batch, Durability::Durable).unwrap();
    (vfs, engine)
}

#[test]
fn newest_entries_are_kept_apart_only_where_that_pays() {
    let visited = |versions, stem_bytes, version| {
        newest(&*with_versions(versions, stem_bytes).1.view().unwrap(), version, false).1
    };
    assert_eq!(visited(4, 0, 10), 1_000);
    assert_eq!(visited(3, 0, 10), 3_000, "too few versions");
    assert_eq!(visited(4, 0, 11), 3_000, "the first entries are too new");
    assert_eq!(visited(4, 1_024, 10), 4_000, "long keys");
}

#[test]
fn each_index_block_has_its_own_newest_entries() {
    let mut engine =
        open(&MemoryVfs::new(), LsmConfig { block_bytes: 512, ..LsmConfig::default() });
    let mut batch = Batch::new();
    // The first stems have no history.
    for (stem, versions) in (0..1_500).map(|stem| (stem, if stem < 500 { 1 } else { 8 })) {
        (0..versions).for_each(|version| batch.put(DATA, key(stem, version), "value"));
    }
    engine.commit(batch, Durability::Durable).unwrap();
    let (firsts, visited) = newest(&*engine.view().unwrap(), 0, false);
    assert!(firsts.into_iter().eq((0..1_500).map(|stem| (key(stem, 0), true))));
    assert!(visited < 3_000, "{visited} of 8,500");
}

#[test]
fn next_stem_passes_the_other_versions_in_files_and_in_memory() {
    // Only large blocks have restarts among their entries.
    [LsmConfig::tiny(), LsmConfig::default()]
        .into_iter()
        .for_each(assert_each_stem_is_visited_once);
}

fn assert_each_stem_is_visited_once(config: LsmConfig) {
    // Neighbours differ only in their first bytes.
    let key =
        |stem, version: u64| [&number(stem)[..], b"a common end", &version.to_be_bytes()].concat();
    let mut engine = open(&MemoryVfs::new(), config);
    for (version, stems) in (0..30).map(|it| (it, if it < 28 { 0..40 } else { 7..9 })) {
        let mut batch = Batch::new();
        stems.for_each(|stem| batch.put(DATA, key(stem, version), ""));
        let durability = if version == 24 { Durability::Durable } else { Durability::Relaxed };
        engine.commit(batch, durability).unwrap();
    }
    let mut visited = Vec::new();
    let scanned = engine.view().unwrap().scan_seeking(DATA, ALL_KEYS, &mut |key, _, _| {
        visited.push(key.to_vec());
        Advance::NextStem
    });
    scanned.unwrap();
    assert!(visited.into_iter().eq((0..40).map(|stem| key(stem, 0))));
}

/// `testdata/v2-newest` has the versions 10 to 13 of the stems 0 to 999, with the value "value".
#[test]
fn stored_newest_entries_are_read() {
    let vfs = MemoryVfs::new();
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/v2-newest");
    for entry in fixture.read_dir().unwrap().map(Result::unwrap) {
        vfs.put(&dir().join(entry.file_name()), &std::fs::read(entry.path()).unwrap());
    }
    let engine = open(&vfs, LsmConfig::default());
    let view = engine.view().unwrap();
    let firsts: Vec<_> = (0..1_000).map(|stem| (key(stem, 10), true)).collect();
    assert_eq!(newest(&*view, 10, false), (firsts.clone(), 1_000));
    assert_eq!(newest(&*view, 10, true), (firsts, 4_000));
}

#[test]
fn scrub_finds_damage_among_the_newest_entries() {
    let (original, engine) = with_versions(4, 0);
    drop(engine);
    let (path, bytes) = table_files(&original).pop().unwrap();
    // They take the end of the file.
    for offset in (bytes * 3 / 4..bytes).step_by(499) {
        let vfs = original.crashed_copy(CrashStyle::KeepAll, 0);
        vfs.flip(&path, offset, 1);
        let monitor = LsmMonitor::default();
        let engine = open(&vfs, LsmConfig { monitor: monitor.clone(), ..LsmConfig::default() });
        monitor.scrub(&mut Scrub::default(), u64::MAX).unwrap();
        assert!(!engine.damaged().is_empty(), "{offset} of {bytes}");
    }
}

/// A key of 9 bytes without a version, or of 17 with one.
fn mixed_key(stem: u32, version: Option<u64>) -> Vec<u8> {
    let version = version.into_iter().flat_map(u64::to_be_bytes);
    [0; 5].into_iter().chain(stem.to_be_bytes()).chain(version).collect()
}

fn open_mixed(vfs: &MemoryVfs, config: LsmConfig, has_stems: bool) -> Lsm {
    let partly_versioned: &[_] = if has_stems { &[(DATA, 9)] } else { &[] };
    Lsm::open(Arc::new(vfs.clone()), dir(), LsmConfig { partly_versioned, ..config }).unwrap()
}

fn mixed_versions(view: &dyn View, stem: u32, direction: Direction) -> Vec<Vec<u8>> {
    let [low, high] = [0, u64::MAX].map(|version| mixed_key(stem, Some(version)));
    let range = (Bound::Included(&*low), Bound::Included(&*high));
    let mut found = Vec::new();
    let scanned = view.scan_versions_in(DATA, range, direction, &mut |key, value| {
        found.extend(value.map(|_| key.to_vec()));
        ControlFlow::Continue(())
    });
    scanned.unwrap();
    found
}

/// The setting changes between openings, so files with and without stems lie side by side.
#[test]
fn partly_versioned_table_matches_the_model_whatever_its_filters() {
    let mut rng = fastrand::Rng::with_seed(2);
    let mut model = std::collections::BTreeSet::new();
    let vfs = MemoryVfs::new();
    for round in 0..24 {
        let mut engine = open_mixed(&vfs, LsmConfig::tiny(), round % 4 != 0);
        let mut batch = Batch::new();
        for _ in 0..100 {
            let stem = if rng.u8(..3) == 0 { 50 } else { rng.u32(..100) };
            let version = rng.u64(..if stem == 50 { 2_000 } else { 4 }).checked_sub(1);
            let written = mixed_key(stem, version);
            if rng.u8(..4) == 0 {
                batch.delete(DATA, &written);
                model.remove(&written);
            } else {
                batch.put(DATA, &written, "value");
                model.insert(written);
            }
        }
        engine.commit(batch, Durability::Durable).unwrap();
        if round % 5 == 0 {
            compact_until_idle(&mut engine);
        }
        let view = engine.view().unwrap();
        for stem in 0..100 {
            let expected = model.range(mixed_key(stem, Some(0))..mixed_key(stem + 1, None));
            assert!(mixed_versions(&*view, stem, Direction::Forward).iter().eq(expected.clone()));
            assert!(mixed_versions(&*view, stem, Direction::Reverse).iter().eq(expected.rev()));
            for one in [None, Some(1)].map(|version| mixed_key(stem, version)) {
                assert_eq!(view.get(DATA, &one).unwrap().is_some(), model.contains(&one));
            }
        }
    }
}

/// A third of the stems has versions, a third only a key without one, and a third nothing.
#[test]
fn partly_versioned_table_reads_no_data_block_for_absent_keys_or_versions() {
    let [without, with] = [false, true].map(|has_stems| {
        let mut engine = open_mixed(&MemoryVfs::new(), LsmConfig::default(), has_stems);
        let mut batch = Batch::new();
        for stem in (0..1_500).step_by(3) {
            batch.put(DATA, mixed_key(stem, Some(7)), [1; 1_000]);
            batch.put(DATA, mixed_key(stem + 1, None), [1; 1_000]);
        }
        engine.commit(batch, Durability::Durable).unwrap();
        let view = engine.view().unwrap();
        for stem in (0..1_500).step_by(3) {
            for absent in [(stem, None), (stem, Some(8)), (stem + 2, None)] {
                assert_eq!(view.get(DATA, &mixed_key(absent.0, absent.1)).unwrap(), None);
            }
            assert!(mixed_versions(&*view, stem + 1, Direction::Forward).is_empty());
            assert!(mixed_versions(&*view, stem + 2, Direction::Reverse).is_empty());
        }
        engine.cached_bytes()
    });
    assert!(with < 250_000 && without > 900_000, "{with} {without}");
}
