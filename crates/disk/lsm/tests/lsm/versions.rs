//! Tables whose keys end in a version, and their filters of stems.

use std::{
    ops::{Bound, ControlFlow},
    sync::Arc,
};

use quorate_engine::{Batch, Durability, Engine, View};
use quorate_lsm::{Lsm, LsmConfig};
use quorate_vfs::{MemoryVfs, Vfs};

use crate::workload::{DATA, dir, number, settle};

fn key(stem: u32, version: u64) -> Vec<u8> {
    [number(stem), version.to_be_bytes().to_vec()].concat()
}

fn open(vfs: &MemoryVfs, config: LsmConfig) -> Lsm {
    vfs.create_dir_all(dir()).unwrap();
    let lock = vfs.lock(&dir().join("held")).unwrap();
    Lsm::open_locked(Arc::new(vfs.clone()), dir(), lock, config, &[DATA]).unwrap()
}

fn versions(view: &dyn View, stem: u32, first: u64) -> Vec<Vec<u8>> {
    let (low, high, mut found) = (key(stem, first), number(stem + 1), Vec::new());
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
    let (mut rng, mut model) = (fastrand::Rng::with_seed(1), std::collections::BTreeSet::new());
    let mut engine = open(&MemoryVfs::new(), LsmConfig::tiny());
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
            settle(&mut engine);
        }
        let view = engine.view().unwrap();
        for (stem, first) in (0..200).map(|stem| (stem, rng.u64(..3))).chain([(100, 1_000)]) {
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
