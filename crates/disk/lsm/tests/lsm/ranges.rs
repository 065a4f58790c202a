//! Ingestion, sizes and split keys of ranges, and the size of a pair.

use std::sync::Arc;

use quorate_engine::{Batch, Durability, Engine};
use quorate_lsm::{IngestFiles, Lsm, LsmConfig, RangeSize, TableRange};
use quorate_vfs::{Faults, MemoryVfs, RealVfs};

use crate::workload::{
    DATA, TABLES, content, dir, number, numbers, open, shuffled, table_files, write,
};

fn files(engine: &Lsm, keys: impl IntoIterator<Item = u32>) -> IngestFiles {
    let mut writer = engine.ingest_writer();
    keys.into_iter().for_each(|key| writer.put(DATA, &number(key), b"ingested").unwrap());
    writer.finish().unwrap()
}

#[test]
fn unused_ingest_files_are_removed() {
    let vfs = MemoryVfs::new();
    let engine = open(&vfs).unwrap();
    let finished = files(&engine, 0..500);
    let mut writer = engine.ingest_writer();
    (0..500).for_each(|key| writer.put(DATA, &number(key), b"unfinished").unwrap());
    assert!(table_files(&vfs).len() > 4);
    drop((finished, writer));
    assert_eq!(table_files(&vfs), []);
}

#[test]
fn ingested_keys_must_ascend_table_by_table() {
    let engine = open(&MemoryVfs::new()).unwrap();
    // One of these counts ends a file.
    for (count, again) in (1..120).flat_map(|count| [(count, count - 1), (count, 0)]) {
        let mut writer = engine.ingest_writer();
        (0..count).for_each(|key| writer.put(DATA, &number(key), b"sixteen bytes...").unwrap());
        assert!(writer.put(DATA, &number(again), b"").unwrap_err().to_string().contains("ascend"));
        assert!(writer.finish().is_err());
    }
    let mut writer = engine.ingest_writer();
    writer.put(TABLES[1], b"a", b"").unwrap();
    writer.put(DATA, b"a", b"").unwrap();
    assert!(writer.put(TABLES[1], b"b", b"").is_err());
}

#[test]
fn files_outside_the_ranges_or_of_another_engine_change_nothing() {
    let mut engine = open(&MemoryVfs::new()).unwrap();
    write(&mut engine, 0..30, Some(b"old"));
    let before = content(&*engine.view().unwrap()).unwrap();
    let clear = [numbers(0, 10), numbers(20, 30)];
    let foreign = files(&open(&MemoryVfs::new()).unwrap(), [5]);
    for files in [files(&engine, [5, 15, 25]), files(&engine, [30]), foreign] {
        assert!(engine.replace(&clear, files, Batch::new()).is_err());
        assert_eq!(content(&*engine.view().unwrap()).unwrap(), before);
    }
    engine.replace(&clear, files(&engine, [5, 25]), Batch::new()).unwrap();
    assert_eq!(content(&*engine.view().unwrap()).unwrap().len(), 12);
}

#[test]
fn sizes_and_split_keys_need_no_scan() {
    let vfs = MemoryVfs::new();
    let sizes = LsmConfig { file_bytes: 64 << 10, memtable_bytes: 64 << 10, ..LsmConfig::tiny() };
    let open = || Lsm::open(Arc::new(vfs.clone()), dir(), sizes.clone()).unwrap();
    write(&mut open(), shuffled(3_000), Some(&[7; 96]));
    vfs.set_faults(Faults::default());
    let mut engine = open();
    assert_eq!(vfs.counts().reads, 1, "only the manifest is read");
    let mut batch = Batch::new();
    (3_000..3_010).for_each(|key| batch.put(DATA, number(key), [7; 9_996]));
    engine.commit(batch, Durability::Relaxed).unwrap();

    let size = engine.estimate(&numbers(1_000, 3_001)).unwrap();
    assert_eq!(size, RangeSize { bytes: 210_000, keys: 2_001 });
    assert!(vfs.counts().reads < 20, "{:?}", vfs.counts());
    for (range, middle) in [(numbers(500, 1_500), 1_000), (TableRange::all(DATA), 2_000)] {
        let key = engine.split_key(&range).unwrap().unwrap();
        let key = u32::from_be_bytes(key.try_into().unwrap());
        assert!(key.abs_diff(middle) < middle / 10, "{key}");
    }
    assert!(vfs.counts().reads < 300, "of 1,500 blocks: {:?}", vfs.counts());
    assert_eq!(engine.split_key(&numbers(7, 9)).unwrap(), Some(number(8)));
    assert_eq!(engine.split_key(&numbers(7, 8)).unwrap(), None);
    assert_eq!(engine.estimate(&numbers(9, 7)).unwrap(), RangeSize::default());
}

#[test]
fn large_pairs_are_stored_up_to_a_limit() {
    let dir = tempfile::tempdir().unwrap();
    let open = || Lsm::open(Arc::new(RealVfs), dir.path(), LsmConfig::default()).unwrap();
    let mut engine = open();
    let mut batch = Batch::new();
    let large = vec![7; 16 << 20];
    engine.upgrade_format();
    batch.put(DATA, "", "");
    batch.put(DATA, "large", &large);
    batch.put(DATA, &large[..100_000], "a long key");
    engine.commit(batch, Durability::Durable).unwrap();
    drop(engine);

    let mut engine = open();
    let mut batch = Batch::new();
    let view = engine.view().unwrap();
    assert!(view.get(DATA, b"large").unwrap().unwrap() == large);
    assert_eq!(view.get(DATA, &large[..100_000]).unwrap().unwrap(), "a long key");
    assert_eq!(view.get(DATA, b"").unwrap().unwrap(), "");
    batch.put(DATA, "k", vec![0; 128 << 20]);
    let error = engine.commit(batch, Durability::Relaxed).unwrap_err();
    assert!(error.to_string().contains("exceeds 128 MiB"), "{error}");
}

#[test]
fn an_invalid_setting_is_named() {
    let config = LsmConfig { open_files_max: 0, ..LsmConfig::default() };
    let error = Lsm::open(Arc::new(MemoryVfs::new()), dir(), config).unwrap_err();
    assert_eq!(error.to_string(), "/lsm: open_files_max must be above 0");
}

#[test]
fn changes_that_do_not_wait_leave_the_disk_alone_and_raise_the_pressure() {
    let vfs = MemoryVfs::new();
    let mut engine = open(&vfs).unwrap();
    write(&mut engine, 0..300, Some(b"old"));
    let ingested: Vec<_> = (0..128).map(|nth| (2 * nth, files(&engine, [2 * nth]))).collect();
    vfs.set_faults(Faults::default());
    for (key, files) in ingested {
        assert!(engine.pressure() < 1000);
        engine.replace_nowait(&[numbers(key, key + 2)], files, Batch::new()).unwrap();
    }
    assert!(engine.wants_flush() && engine.pressure() == 1000);
    let flush = engine.begin_flush().unwrap();
    for key in 1_000..1_010 {
        let mut batch = Batch::new();
        batch.put(DATA, number(key), [7; 1_000]);
        engine.commit_nowait(batch).unwrap();
    }
    assert_eq!((engine.pressure(), vfs.counts().total), (1000, 0));
    assert_eq!(content(&*engine.view().unwrap()).unwrap().len(), 300 - 128 + 10);
    assert_eq!(engine.estimate(&numbers(0, 256)).unwrap().keys, 128);
    flush();
    drop(engine);
    assert_eq!(content(&*open(&vfs).unwrap().view().unwrap()).unwrap().len(), 300 - 128);
}
