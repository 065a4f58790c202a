//! Flipped bits, and files that are missing or out of place.

use std::{
    ops::{Bound, ControlFlow},
    sync::Arc,
};

use fastrand::Rng;
use quorate_engine::{Batch, Direction, Durability, Engine, Error};
use quorate_lsm::{IngestFiles, Lsm, LsmConfig, TableRange};
use quorate_test_support::cases;
use quorate_vfs::{BadSectorVfs, CrashStyle, Faults, MemoryVfs, Vfs};

use crate::workload::{
    DATA, Model, Workload, compact_until_idle, contains, content, dir, number, numbers, open,
    probe, shuffled, table_files, write,
};

fn filled() -> (MemoryVfs, Model) {
    let vfs = MemoryVfs::new();
    let mut load = Workload::new(open(&vfs).unwrap(), 5);
    (0..150).for_each(|_| load.step().unwrap());
    compact_until_idle(&mut load.engine);
    (0..3).for_each(|_| load.commit(Durability::Durable).unwrap());
    (vfs, load.model)
}

/// Every key is right, or fails with a file's name and lies in a range that is reported.
fn check_all_keys(engine: &Lsm, model: &Model) -> usize {
    let view = engine.view().unwrap();
    let mut errors = 0;
    for ((table, key), value) in model {
        match view.get(*table, key) {
            Ok(found) => assert_eq!(found.as_deref(), Some(&value[..])),
            Err(Error::Corrupt { location, .. }) => {
                assert!(location.contains(".table") && view.damage().is_some());
                assert!(engine.damaged().iter().any(|range| contains(range, *table, key)));
                errors += 1;
            }
            Err(other) => panic!("{other}"),
        }
    }
    errors
}

#[test]
fn flipped_bits_give_no_wrong_answer_and_replacing_the_range_heals() {
    let (original, model) = filled();
    let mut rng = Rng::with_seed(1);
    let mut noticed = 0;
    let files = table_files(&original);
    let flips = cases(20, 300);
    for _ in 0..flips {
        let vfs = original.crashed_copy(CrashStyle::KeepAll, 0);
        let (path, bytes) = rng.choice(&files).unwrap();
        vfs.flip(path, rng.u64(..bytes), 1 << rng.u8(..8));
        let mut engine = open(&vfs).unwrap();
        // Half of the time it is compaction that meets the damage first.
        if rng.bool() {
            compact_until_idle(&mut engine);
        }
        check_all_keys(&engine, &model);
        let view = engine.view().unwrap();
        for _ in 0..3 {
            let outcome = probe(&*view, &model, &mut rng);
            assert!(matches!(outcome, Ok(()) | Err(Error::Corrupt { .. })), "{outcome:?}");
        }
        assert!(content(&*view).ok().is_none_or(|found| found == model));
        noticed += usize::from(!engine.damaged().is_empty());

        let damaged = engine.damaged();
        let mut writer = engine.ingest_writer();
        let mut table_pairs = model.iter();
        let is_damaged = |table, key: &[u8]| damaged.iter().any(|it| contains(it, table, key));
        while let Some(((table, key), value)) = table_pairs.find(|it| is_damaged(it.0.0, &it.0.1)) {
            writer.put(*table, key, value).unwrap();
        }
        engine.replace(&damaged, writer.finish().unwrap(), Batch::new()).unwrap();
        assert_eq!(engine.damaged(), []);
        assert_eq!(content(&*engine.view().unwrap()).unwrap(), model);
    }
    assert!(noticed > flips / 2, "{noticed}");
}

#[test]
fn unreadable_sector_is_damage_of_its_range() {
    let (original, model) = filled();
    let open_without = |path: &std::path::Path, offset| {
        let copy = Arc::new(original.crashed_copy(CrashStyle::KeepAll, 0));
        Lsm::open(Arc::new(BadSectorVfs::new(copy, path, offset)), dir(), LsmConfig::tiny())
    };
    let mut errors = 0;
    for (path, bytes) in table_files(&original) {
        let mut engine = open_without(&path, bytes / 2).unwrap();
        compact_until_idle(&mut engine);
        errors += check_all_keys(&engine, &model);
    }
    assert!(errors > 0);
    assert!(matches!(open_without(&dir().join("manifest"), 20), Err(Error::Corrupt { .. })));
}

#[test]
fn any_flipped_byte_of_the_manifest_stops_the_opening() {
    let (vfs, _) = filled();
    let path = dir().join("manifest");
    let files = vfs.files();
    for offset in 0..vfs.content(&path).unwrap().len() as u64 {
        vfs.flip(&path, offset, 1 << (offset % 8));
        assert!(open(&vfs).unwrap_err().to_string().starts_with("/lsm/manifest"), "{offset}");
        vfs.flip(&path, offset, 1 << (offset % 8));
    }
    assert_eq!(vfs.files(), files);
}

#[test]
fn compaction_goes_on_around_damage() {
    let vfs = MemoryVfs::new();
    write(&mut open(&vfs).unwrap(), 0..1_000, Some(b"the first value"));
    let (path, bytes) = table_files(&vfs).swap_remove(3);
    vfs.flip(&path, 20.min(bytes), 1);
    let mut engine = open(&vfs).unwrap();
    for _ in 0..3 {
        write(&mut engine, shuffled(500).into_iter().map(|n| 2 * n), Some(b"the second value"));
    }
    assert_eq!(engine.pressure(), 0);
    drop(engine);

    let mut engine = open(&vfs).unwrap();
    let [damaged] = &engine.damaged()[..] else { panic!("{:?}", engine.damaged()) };
    let view = engine.view().unwrap();
    assert!(view.damage().is_some());
    let mut lost = 0;
    for key in 0..1_000 {
        let expected: &[u8] = if key % 2 == 0 { b"the second value" } else { b"the first value" };
        if let Ok(found) = view.get(DATA, &number(key)) {
            assert_eq!(found.unwrap(), expected);
        } else {
            assert!(key % 2 == 1 && contains(damaged, DATA, &number(key)));
            lost += 1;
        }
    }
    assert!((1..10).contains(&lost), "{lost}");
    let below = (Bound::Unbounded, Bound::Excluded(&damaged.start[..]));
    let above = (Bound::Included(damaged.end.as_deref().unwrap()), Bound::Unbounded);
    for direction in [Direction::Forward, Direction::Reverse] {
        for range in [below, above] {
            view.scan(DATA, range, direction, &mut |_, _| ControlFlow::Continue(())).unwrap();
        }
    }
    // Deletions above the damage must stay, and must not keep compaction busy.
    write(&mut engine, 0..1_000, None);
    assert!(
        (0..1_000).all(|key| engine.view().unwrap().get(DATA, &number(key)).unwrap().is_none())
    );
    engine.replace(&[numbers(0, 1_000)], IngestFiles::default(), Batch::new()).unwrap();
    assert_eq!((engine.damaged(), engine.levels()), (vec![], vec![]));
}

#[test]
fn a_file_of_zeroes_is_quarantined_in_a_few_steps() {
    let vfs = MemoryVfs::new();
    write(&mut open(&vfs).unwrap(), shuffled(1_000), Some(b"the first value"));
    let (path, _) = table_files(&vfs).into_iter().max_by_key(|(_, bytes)| *bytes).unwrap();
    let mut content = vfs.content(&path).unwrap();
    let before_root = content.len() - 150;
    content[12..before_root].fill(0);
    vfs.put(&path, &content);
    let mut engine = open(&vfs).unwrap();
    write(&mut engine, shuffled(1_000), Some(b"the second value"));
    let quarantine = engine.levels().into_iter().find(|level| level.level == 7).unwrap();
    assert!(quarantine.runs <= 30, "{quarantine:?}");
    let pairs = (0..1_000).map(|key| ((DATA, number(key)), b"the second value".to_vec()));
    check_all_keys(&engine, &pairs.collect());
}

#[test]
fn missing_truncated_and_swapped_files_are_damage() {
    let (original, model) = filled();
    let mut files = table_files(&original);
    files.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
    let path = &files[0].0;
    let other = original.content(&files[1].0).unwrap();
    for content in [None, Some(&original.content(path).unwrap()[..100]), Some(&other[..])] {
        let vfs = original.crashed_copy(CrashStyle::KeepAll, 0);
        content.map_or_else(|| vfs.remove(path).unwrap(), |content| vfs.put(path, content));
        let mut engine = open(&vfs).unwrap();
        assert!(check_all_keys(&engine, &model) > 0);
        compact_until_idle(&mut engine);
        assert!(check_all_keys(&engine, &model) > 0);
    }
}

#[test]
fn a_misdirected_read_in_compaction_loses_nothing() {
    let (original, model) = filled();
    let mut quarantines = 0;
    let intact = original.crashed_copy(CrashStyle::KeepAll, 0);
    intact.set_faults(Faults { short_reads: true, ..Faults::default() });
    compact_until_idle(&mut open(&intact).unwrap());
    for read in (0..80).map(|nth| nth * intact.counts().reads / 80) {
        let vfs = original.crashed_copy(CrashStyle::KeepAll, 0);
        let mut engine = open(&vfs).unwrap();
        vfs.set_faults(Faults { misdirect_read: Some(read), short_reads: true, ..<_>::default() });
        compact_until_idle(&mut engine);
        vfs.set_faults(Faults::default());
        assert!(content(&*engine.view().unwrap()).unwrap() == model, "{read}");
        quarantines += usize::from(engine.levels().iter().any(|level| level.level == 7));
    }
    assert!(quarantines > 10, "{quarantines}");
}

#[test]
fn table_files_without_a_manifest_are_an_error() {
    let (vfs, _) = filled();
    vfs.remove(&dir().join("manifest")).unwrap();
    let files = vfs.files();
    assert!(open(&vfs).unwrap_err().to_string().contains("the manifest is missing"));
    assert_eq!(vfs.files(), files);
}

#[test]
fn an_old_manifest_removes_no_file() {
    let vfs = MemoryVfs::new();
    let mut engine = open(&vfs).unwrap();
    write(&mut engine, 0..20, Some(b"old"));
    let old = vfs.content(&dir().join("manifest")).unwrap();
    write(&mut engine, shuffled(300), Some(b"new"));
    drop(engine);
    vfs.put(&dir().join("manifest"), &old);
    let files = vfs.files();
    let damaged = TableRange { end: Some([number(19), vec![0]].concat()), ..numbers(0, 0) };
    assert_eq!(open(&vfs).unwrap().damaged(), [damaged]);
    assert_eq!(vfs.files(), files);
}
