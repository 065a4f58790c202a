//! The scrub finds damage that no read has met.

use fastrand::Rng;
use quorate_engine::{Batch, Engine};
use quorate_lsm::{IngestFiles, LsmMonitor, Scrub};
use quorate_vfs::{CrashStyle, MemoryVfs};

use crate::workload::{content, dir, monitored, open, shuffled, table_bytes, table_files, write};

fn filled() -> MemoryVfs {
    let vfs = MemoryVfs::new();
    let mut engine = open(&vfs).unwrap();
    engine.upgrade_format();
    write(&mut engine, shuffled(500), Some(b"a value that is repeated"));
    engine.begin_full_compaction();
    write(&mut engine, 500..510, Some(b"more"));
    vfs
}

/// Runs a pass in small steps, and returns the bytes read.
fn pass(monitor: &LsmMonitor, mut scrub: Scrub) -> u64 {
    let mut read = 0;
    while scrub.passes() == 0 {
        read += monitor.scrub(&mut scrub, 300).unwrap();
    }
    read
}

#[test]
fn the_scrub_finds_any_flipped_bit_behind_the_cache() {
    let original = filled();
    let mut rng = Rng::with_seed(1);
    let files = table_files(&original);
    for _ in 0..150 {
        let vfs = original.crashed_copy(CrashStyle::KeepAll, 0);
        let (mut engine, monitor) = monitored(&vfs);
        content(&*engine.view().unwrap()).unwrap();
        let (path, bytes) = rng.choice(&files).unwrap();
        vfs.flip(path, rng.u64(..bytes), 1 << rng.u8(..8));
        pass(&monitor, Scrub::default());
        let damage = engine.view().unwrap().damage().unwrap().to_string();
        assert!(damage.starts_with(path.to_str().unwrap()), "{damage}");
        engine.replace_nowait(&engine.damaged(), IngestFiles::default(), Batch::new()).unwrap();
        assert!(engine.damaged().is_empty() && engine.view().unwrap().damage().is_none());
    }
}

#[test]
fn a_pass_reads_each_file_about_once_and_caches_nothing() {
    let vfs = filled();
    let (engine, monitor) = monitored(&vfs);
    let read = pass(&monitor, Scrub::default());
    assert!((95..130).contains(&(100 * read / table_bytes(&vfs))), "{read}");
    assert!(pass(&monitor, Scrub::starting_at(500)) < read * 3 / 4);
    assert_eq!((engine.damaged(), engine.cached_bytes()), (vec![], 0));
    drop(engine);
    assert_eq!(monitor.stats(), None);
}

#[test]
fn the_scrub_rewrites_a_damaged_manifest_or_base() {
    let original = filled();
    let base =
        original.files().into_iter().find(|it| it.0.extension() == Some("manifest".as_ref()));
    for path in [dir().join("manifest"), base.unwrap().0] {
        let vfs = original.crashed_copy(CrashStyle::KeepAll, 0);
        let (engine, monitor) = monitored(&vfs);
        vfs.flip(&path, 15, 1);
        let refusal = open(&vfs.crashed_copy(CrashStyle::KeepAll, 0)).unwrap_err().to_string();
        assert!(refusal.starts_with(path.to_str().unwrap()), "{refusal}");
        let report = monitor.scrub(&mut Scrub::default(), u64::MAX).unwrap_err().to_string();
        assert!(report.contains(&refusal) && report.ends_with("from memory"), "{report}");
        pass(&monitor, Scrub::default());
        drop(engine);
        assert_eq!(content(&*open(&vfs).unwrap().view().unwrap()).unwrap().len(), 510);
    }
}
