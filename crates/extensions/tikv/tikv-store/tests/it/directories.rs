//! Opening directories that are incomplete, damaged, another store's, or of format 1.

use std::{fs, path::Path};

use quorate_tikv_region::{RegionId, StoreId};
use quorate_tikv_store::{RegionOrder, StoreError};
use quorate_vfs::{CrashStyle, Faults, MemoryVfs};

use crate::rig::{Rig, STEP};

/// A stopped store with one write.
fn written() -> Rig {
    let mut rig = Rig::new(1, &[]).started(1);
    rig.put(2, "a", "1");
    rig.stop(1);
    rig
}

/// A disk with the log of one and the engine of another.
fn joined(log: &MemoryVfs, engine: &MemoryVfs) -> MemoryVfs {
    let disk = MemoryVfs::new();
    for (from, dir) in [(log, "/s/wal"), (engine, "/s/engine")] {
        for (path, _) in from.files().into_iter().filter(|(path, _)| path.starts_with(dir)) {
            disk.put(&path, &from.content(&path).unwrap());
        }
    }
    disk
}

fn refusal(rig: &mut Rig, id: u32, disk: MemoryVfs) -> String {
    rig.disks.insert(id, disk);
    rig.start(id).unwrap_err().to_string()
}

/// Runs store 3 from a copy that lacks a write which it has acknowledged, up to its first error.
fn run_old_copy(accepts_old_copy: bool, level: u8) -> Result<(), StoreError> {
    let mut rig = Rig::new(3, &[]).started(3);
    rig.order(2, RegionOrder::TransferLeader(StoreId(1))).unwrap();
    rig.run(500);
    let copy = rig.disks[&3].crashed_copy(CrashStyle::LoseAll, 0);
    rig.put(2, "a", "1");
    rig.run(100);
    rig.stop(3);
    rig.disks.insert(3, copy);
    rig.config.accepts_old_copy = accepts_old_copy;
    rig.start(3).unwrap();
    rig.handle(3).set_feature_level(level);
    for _ in 0..200 {
        let old = rig.running.get_mut(&3).unwrap();
        old.store.round(old.elapsed + STEP)?;
        rig.step(STEP);
    }
    Ok(())
}

#[test]
fn store_that_lacks_acknowledged_entries_stops_unless_it_is_forced() {
    assert!(matches!(run_old_copy(false, 5), Err(StoreError::OldCopy(RegionId(2)))));
    run_old_copy(true, 5).unwrap();
    run_old_copy(false, 4).unwrap();
}

#[test]
fn lost_log_is_refused() {
    let mut rig = written();
    let disk = joined(&MemoryVfs::new(), &rig.disks[&1]);
    for _ in 0..2 {
        assert_eq!(refusal(&mut rig, 1, disk.clone()), "/s: the store's log is missing");
    }
}

#[test]
fn lost_engine_is_refused_also_beside_a_log_without_regions() {
    let mut rig = written();
    rig.start(2).unwrap();
    rig.stop(2);
    for id in [1, 2] {
        let disk = joined(&rig.disks[&id], &MemoryVfs::new());
        for _ in 0..2 {
            assert_eq!(refusal(&mut rig, id, disk.clone()), "/s: the store's engine is missing");
        }
    }
}

#[test]
fn directory_of_another_store_or_cluster_is_refused() {
    let mut rig = written();
    let disk = rig.disks[&1].clone();
    let holds = "/s: it holds store 1 of cluster 1";
    assert_eq!(refusal(&mut rig, 2, disk.clone()), format!("{holds}, not store 2 of cluster 1"));
    rig.cluster = 9;
    assert_eq!(refusal(&mut rig, 1, disk), format!("{holds}, not store 1 of cluster 9"));
    rig.cluster = 1;
    rig.start(1).unwrap();
    assert_eq!(rig.get(2, "a"), Some("1".into()));
}

#[test]
fn log_and_engine_of_different_times_are_refused() {
    let mut rig = written();
    let old = rig.disks[&1].crashed_copy(CrashStyle::KeepAll, 0);
    rig.start(1).unwrap();
    rig.order(2, RegionOrder::Split(vec![("m".into(), RegionId(3))])).unwrap();
    rig.put(3, "b", "2");
    rig.stop(1);
    let new = rig.disks[&1].clone();
    for disk in [joined(&old, &new), joined(&new, &old)] {
        rig.disks.insert(1, disk);
        assert!(matches!(rig.start(1), Err(StoreError::Region { .. })));
    }
}

#[test]
fn bootstrap_survives_a_power_cut_at_every_call() {
    for call in 0.. {
        let mut rig = Rig::new(1, &[]);
        let disk = MemoryVfs::new();
        disk.set_faults(Faults { power_off_at_call: Some(call), ..Faults::default() });
        rig.disks.insert(1, disk.clone());
        let was_cut = rig.start(1).is_err();
        for style in CrashStyle::ALL {
            rig.disks.insert(1, disk.crashed_copy(style, call));
            rig.start(1).unwrap();
            assert_eq!(rig.regions_on(1), [1, 2]);
        }
        if !was_cut {
            return;
        }
    }
}

/// The fixture is store 1 alone. Region 2 was split at `g` and `p` into 3, 4 and 2, and 3 absorbed 4.
/// The value of `z` is only in the log.
#[test]
fn directory_of_format_1_opens() {
    let mut rig = Rig::new(1, &[]);
    let disk = MemoryVfs::new();
    for part in ["engine", "wal"] {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/v1").join(part);
        for file in fs::read_dir(dir).unwrap().map(Result::unwrap) {
            disk.put(
                &Path::new("/s").join(part).join(file.file_name()),
                &fs::read(file.path()).unwrap(),
            );
        }
    }
    rig.disks.insert(1, disk);
    rig.start(1).unwrap();
    assert_eq!(rig.regions_on(1), [1, 2, 3]);
    for (region, key) in [(3, "a"), (3, "h"), (2, "q"), (2, "z")] {
        assert_eq!(rig.get(region, key), Some(key.to_uppercase().into()));
    }
}
