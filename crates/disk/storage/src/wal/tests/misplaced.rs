//! Intact segments in the wrong place, as after a careless copy, and a segment that is cut short.

use std::path::PathBuf;

use quorate_vfs::Open;

use super::*;

/// A closed log with one entry of `fill` in each of its segments.
fn log_of(fill: u8, segments: u64) -> MemoryVfs {
    let vfs = MemoryVfs::with_seed(fill.into());
    let (mut wal, _) = open(&vfs).unwrap();
    for index in 1..=segments {
        append(&mut wal, &[save(0, index, vec![entry(1, fill, 2700)])]).unwrap();
        wal.sync().unwrap();
    }
    vfs
}

fn segment(number: u64) -> PathBuf {
    dir().join(format!("{number:016x}.wal"))
}

#[track_caller]
fn assert_corrupt<T>(outcome: Result<T, LogError>, words: &str) {
    let error = outcome.map(drop).unwrap_err();
    assert!(matches!(&error, LogError::Corrupt { what, .. } if what.contains(words)), "{error}");
}

#[test]
fn segment_of_another_log_is_refused() {
    for (segments, replaced, words) in [
        (3, 1, "the next segment does not follow"),
        (3, 3, "the next segment does not follow"),
        (1, 1, "another batch than the acknowledged one"),
    ] {
        let vfs = log_of(1, segments);
        let other = log_of(2, segments);
        vfs.put(&segment(replaced), &other.content(&segment(replaced)).unwrap());
        assert_corrupt(open(&vfs), words);
    }
}

#[test]
fn segment_under_another_number_is_refused() {
    for replaced in [2, 3] {
        let vfs = log_of(1, 3);
        vfs.put(&segment(replaced), &vfs.content(&segment(1)).unwrap());
        assert_corrupt(open(&vfs), "header of another segment");
    }
}

#[test]
fn segment_that_is_cut_short_while_open_is_corrupt() {
    let vfs = log_of(1, 3);
    let (mut wal, _) = Wal::open(Arc::new(vfs.clone()), dir(), small()).unwrap();
    vfs.open(&segment(1), Open::Existing).unwrap().set_len(5000).unwrap();
    let read = wal.read(GroupId(0), EntryRange { first: Index(1), last: Index(1) }, u64::MAX);
    assert_corrupt(read, "the file ends before its records");
}
