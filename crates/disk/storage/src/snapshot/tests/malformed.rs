//! Snapshots whose chunks pass their checksums, but which are incomplete or of a later release.

use quorate_vfs::Open;

use super::*;
use crate::{
    engine::OWN_TABLE,
    snapshot::record::{Encoder, VERSION},
};

const FILE: &str = "/snapshot";
/// The size of a pair's record in [`stream`], and of the end record.
const PAIR_BYTES: usize = 11;
const END_BYTES: usize = 21;

/// The records of a snapshot with two pairs.
fn stream(table: Table) -> Vec<u8> {
    let mut encoder = Encoder::default();
    encoder.head(&head());
    encoder.table(table.0);
    encoder.pair(b"a", b"1");
    encoder.pair(b"b", b"2");
    encoder.end();
    encoder.buffer.to_vec()
}

fn only_chunk(stream: &[u8]) -> Chunk {
    Chain::salted(SALT).append(true, stream)
}

fn disk(file: &[u8]) -> MemoryVfs {
    let vfs = MemoryVfs::new();
    vfs.put(Path::new(FILE), file);
    vfs
}

fn count_records(file: &[u8]) -> Result<usize, SnapshotError> {
    let mut reader = SnapshotReader::open(&disk(file), Path::new(FILE))?;
    let mut count = 0;
    while reader.next_record()?.is_some() {
        count += 1;
    }
    Ok(count)
}

#[track_caller]
fn assert_corrupt(file: &[u8], words: &str) {
    let error = count_records(file).unwrap_err();
    assert!(
        matches!(&error, SnapshotError::Corrupt { what, .. } if what.contains(words)),
        "{error}"
    );
}

#[test]
fn lost_or_changed_pair_is_detected_by_the_end_record() {
    let mut lost = stream(T);
    let mut changed = stream(T);
    let end = lost.len() - END_BYTES;
    lost.drain(end - PAIR_BYTES..end);
    changed[end - 1] ^= 1;
    for stream in [lost, changed] {
        assert_corrupt(&only_chunk(&stream).bytes, "but the end record says");
    }
}

#[test]
fn file_or_stream_that_is_cut_anywhere_is_corrupt() {
    let file = only_chunk(&stream(T)).bytes;
    let stream = stream(T);
    assert_eq!(count_records(&file).unwrap(), 5);
    for length in 0..file.len() {
        assert_corrupt(&file[..length], "the file ends inside a chunk");
    }
    for length in 0..stream.len() {
        assert_corrupt(&only_chunk(&stream[..length]).bytes, "the stream ends inside a record");
    }
}

#[test]
fn backup_of_a_later_format_is_not_called_corrupt() {
    let mut later = stream(T);
    later[1..5].copy_from_slice(&(VERSION + 1).to_le_bytes());
    let later_stream = only_chunk(&later).bytes.to_vec();
    assert_corrupt(&later_stream, &format!("snapshot format {}", VERSION + 1));
    let mut later_chunk = only_chunk(&stream(T)).bytes.to_vec();
    later_chunk[3] = b'9';
    for (file, version) in [(later_stream, VERSION + 1), (later_chunk, 9)] {
        let file = disk(&file).open(Path::new(FILE), Open::Read).unwrap();
        let error = SnapshotReader::of_backup(file.into(), Path::new(FILE)).unwrap_err();
        assert!(
            matches!(error, SnapshotError::UnknownVersion { found, .. } if found == version),
            "{error}"
        );
    }
}

#[test]
fn snapshot_with_the_engines_own_table_leaves_the_old_state() {
    let vfs = MemoryVfs::new();
    let (dir, mut engine) = open(&vfs);
    engine.commit(fill(1), Durability::Durable).unwrap();
    let before = content(&*engine.view().unwrap());
    let incoming = receive(&dir, &[only_chunk(&stream(OWN_TABLE))]).unwrap();
    let error = dir.install(incoming, None).unwrap_err().to_string();
    assert!(error.contains("the engine's own table"), "{error}");
    drop((engine, dir));
    assert_eq!(content(&*open(&vfs).1.view().unwrap()), before);
}
