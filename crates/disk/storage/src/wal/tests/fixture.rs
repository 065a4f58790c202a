//! Logs of released versions always open, and this version writes its fixture byte for byte.
//!
//! `UPDATE_FIXTURES=1` rewrites the fixture, after `THIS` has become a new version. A released one
//! is never changed.

use std::{fs, path::PathBuf};

use super::*;

const THIS: &str = "v4";

fn fixture(version: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(version)
}

/// A log with every kind of record, over two segments.
fn written() -> (MemoryVfs, Groups) {
    let vfs = MemoryVfs::new();
    let mut model = MemoryLogStore::new();
    let (mut wal, _) = open(&vfs).unwrap();
    let install = Step::Install { group: 2, hard_state: hard_state(4, Some(1)), base: base(30, 3) };
    let vote = Some(hard_state(2, Some(3)));
    let rounds = [
        vec![save(0, 1, vec![entry(1, 0, 0), entry(1, 1, 700), entry(1, 2, 700)]), install],
        vec![
            save(0, 3, vec![entry(2, 3, 900)]),
            save(2, 31, vec![entry(4, 4, 20)]),
            save(3, 1, vec![entry(5, 8, 30)]),
        ],
        vec![Step::Save { group: 1, hard_state: vote, first: 1, entries: vec![entry(2, 5, 1000)] }],
        vec![Step::Compacted { group: 0, base: base(2, 1) }, Step::Removed { group: 3 }],
        vec![save(1, 2, vec![entry(2, 6, 1200)])],
        vec![save(0, 4, vec![entry(2, 7, 100)])],
    ];
    for steps in &rounds {
        append(&mut wal, steps).unwrap();
        append(&mut model, steps).unwrap();
        wal.sync().unwrap();
    }
    assert_eq!(wal.stats().segments, 2);
    (vfs, all_of(&model, 3))
}

#[test]
fn this_version_writes_its_fixture() {
    let (vfs, _) = written();
    for (path, _) in vfs.files() {
        let content = vfs.content(&path).unwrap();
        let kept = fixture(THIS).join(path.file_name().unwrap());
        if std::env::var_os("UPDATE_FIXTURES").is_some() {
            fs::create_dir_all(fixture(THIS)).unwrap();
            fs::write(&kept, &content).unwrap();
        }
        assert!(fs::read(&kept).unwrap() == content, "{} differs", kept.display());
    }
}

fn kept(version: &str) -> MemoryVfs {
    let vfs = MemoryVfs::new();
    for file in fs::read_dir(fixture(version)).unwrap() {
        let file = file.unwrap();
        vfs.put(&dir().join(file.file_name()), &fs::read(file.path()).unwrap());
    }
    vfs
}

/// Groups 0 to 2 are the same in all of them.
#[test]
fn a_log_of_any_version_opens() {
    for version in ["v1", "v2", "v3", THIS] {
        let (_, groups) = open(&kept(version)).unwrap();
        assert_eq!(groups, written().1, "{version}");
    }
}

/// An older release must report an unknown version, not corruption.
#[test]
fn a_segment_of_an_older_version_gets_nothing_new() {
    for version in ["v1", "v2"] {
        gets_nothing_new(&kept(version));
    }
}

fn gets_nothing_new(vfs: &MemoryVfs) {
    let newest = dir().join("0000000000000002.wal");
    let before = vfs.content(&newest).unwrap();
    let (mut wal, _) = open(vfs).unwrap();
    append(&mut wal, &[Step::Removed { group: 0 }]).unwrap();
    wal.sync().unwrap();
    drop(wal);
    assert!(vfs.content(&newest).is_none_or(|content| content == before));
    let (_, groups) = open(vfs).unwrap();
    assert!(!groups.contains_key(&GroupId(0)) && groups.len() == 2);
}

#[test]
fn damage_to_a_log_of_version_1_is_harmless_or_reported() {
    let whole = kept("v1");
    let expected = written().1;
    let mut reported = 0;
    for (path, bytes) in whole.files() {
        for offset in (0..64).chain((4096..bytes).step_by(7)) {
            let vfs = whole.crashed_copy(quorate_vfs::CrashStyle::KeepAll, 0);
            vfs.flip(&path, offset, 1 << (offset % 8));
            match open(&vfs) {
                Ok((_, groups)) => assert!(groups == expected, "{} at {offset}", path.display()),
                Err(_) => reported += 1,
            }
        }
    }
    assert!(reported > 500, "{reported}");
}
