//! The files of formats 1 and 2, and the reader for offline tools.

use std::{path::Path, sync::Arc};

use quorate_engine::{Durability, Engine};
use quorate_lsm::{Lsm, LsmConfig};
use quorate_vfs::{Faults, MemoryVfs, RealVfs};

use crate::workload::{
    DATA, Model, TABLES, Workload, compact_until_idle, content, dir, number, open, table_files,
    write,
};

/// `testdata/v1` was written with `LsmConfig::tiny()`: keys 0 to 399 put and compacted; 100 to 149
/// replaced by a file with 120 to 129, and `meta` written; every tenth key from 300 deleted.
/// `testdata/v2` is that directory, upgraded, after keys 0 to 99 and 250 were put again.
fn fixture(version: &str) -> (MemoryVfs, Model) {
    let vfs = MemoryVfs::new();
    for entry in
        Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(version).read_dir().unwrap()
    {
        let entry = entry.unwrap();
        vfs.put(&dir().join(entry.file_name()), &std::fs::read(entry.path()).unwrap());
    }
    let value = |key| match key {
        120..130 => Some("ingested".to_owned()),
        100..150 => None,
        300.. if key % 10 == 0 => None,
        _ => Some("a value".to_owned()),
    };
    let pairs = (0..400).filter_map(|key| Some(((DATA, number(key)), value(key)?.into_bytes())));
    let meta = ((TABLES[2], b"a key of more than sixteen bytes".to_vec()), vec![7; 300]);
    (vfs, pairs.chain([meta]).collect())
}

#[test]
fn format_1_opens_and_goes_on() {
    assert_opens_and_goes_on("v1");
}

#[test]
fn format_2_opens_and_goes_on() {
    assert_opens_and_goes_on("v2");
}

#[test]
fn a_directory_keeps_its_format() {
    for (version, byte) in [("v1", 1), ("v2", 2)] {
        let (vfs, _) = fixture(version);
        write(&mut open(&vfs).unwrap(), 0..400, Some(b"new"));
        let newest = table_files(&vfs).pop().unwrap().0;
        assert!(
            [newest, dir().join("manifest")].iter().all(|it| vfs.content(it).unwrap()[8] == byte)
        );
    }
}

fn assert_opens_and_goes_on(version: &str) {
    let (vfs, model) = fixture(version);
    let mut load = Workload::new(open(&vfs).unwrap(), 1);
    let view = load.engine.view().unwrap();
    assert_eq!(content(&*view).unwrap(), model);
    for ((table, key), value) in &model {
        assert_eq!(view.get(*table, key).unwrap().unwrap(), value);
    }
    load.model = model;
    (0..5).for_each(|_| load.commit(Durability::Durable).unwrap());
    compact_until_idle(&mut load.engine);
    assert_eq!(content(&*load.engine.view().unwrap()).unwrap(), load.model);
}

#[test]
fn a_later_format_is_not_taken_for_damage() {
    let (vfs, _) = fixture("v1");
    vfs.flip(&dir().join("manifest"), 8, 2);
    let error = open(&vfs).unwrap_err().to_string();
    assert!(error.contains("written by a later version") && !error.contains("corrupt"), "{error}");
}

#[test]
fn the_offline_reader_writes_nothing() {
    let (vfs, model) = fixture("v1");
    vfs.put(&dir().join("00009999.table"), b"an orphan");
    vfs.set_faults(Faults::default());
    let files = vfs.files();
    let reader = Lsm::inspect(Arc::new(vfs.clone()), dir(), LsmConfig::default()).unwrap();
    assert_eq!((reader.tables(), reader.damaged()), (vec![DATA, TABLES[2]], vec![]));
    assert_eq!(content(&*reader.view()).unwrap(), model);
    drop(reader);
    let counts = vfs.counts();
    assert_eq!((counts.writes, counts.syncs, counts.dir_syncs, vfs.files()), (0, 0, 0, files));
    assert!(Lsm::inspect(Arc::new(MemoryVfs::new()), dir(), LsmConfig::default()).is_err());
}

#[test]
fn an_oversized_manifest_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::File::create(dir.path().join("manifest")).unwrap().set_len((1 << 30) + 1).unwrap();
    let error = Lsm::open(Arc::new(RealVfs), dir.path(), LsmConfig::default()).unwrap_err();
    assert!(error.to_string().contains("too large for a manifest"), "{error}");
}
