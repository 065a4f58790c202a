//! Backups of salted chunks, as 0.1.1 and 0.1.2 saved them. One of unsalted chunks is a fixture
//! of `quorate-etcd-server`.

use std::sync::Arc;

use quorate_engine::{Batch, Engine, Table};
use quorate_etcd_kv::{MemberDirectories, MemberDirectory, TABLES};
use quorate_storage::snapshot::{SnapshotHead, SnapshotWriter};

use super::*;

const CHUNK_HEADER_BYTES: usize = 40;

/// One chunk whose stream is of version 1, and zeroes after it.
fn stream(store: &Store, tables: &[Table]) -> MemoryVfs {
    let view = Arc::clone(store.reader().view());
    let head = SnapshotHead::default();
    let mut writer = SnapshotWriter::new(view, tables.to_vec(), head, 1 << 20, 77);
    let mut file = writer.next_chunk().unwrap().unwrap().bytes.to_vec();
    let length = file.len();
    file[CHUNK_HEADER_BYTES + 1] = 1;
    let sum = crc32c::crc32c(&file[CHUNK_HEADER_BYTES..length - 21]);
    file[length - 4..].copy_from_slice(&sum.to_le_bytes());
    let sum = crc32c::crc32c(&file[8..]);
    file[4..8].copy_from_slice(&sum.to_le_bytes());
    file.resize(length.next_multiple_of(512), 0);
    let vfs = MemoryVfs::new();
    vfs.put(Path::new(FILE), &file);
    vfs
}

#[test]
fn a_stream_is_loaded_without_the_old_directories() {
    let mut store = sample();
    let members = vec![MemberDirectory { member: 1, directory: 2 }];
    apply(&mut store, &Command::MemberDirectories(MemberDirectories { members }));
    let before = store.reader();
    let after = loaded(&stream(&store, &TABLES)).unwrap().reader();
    assert_eq!(after.hash_kv(0).unwrap(), before.hash_kv(0).unwrap());
    assert_eq!(after.leases().unwrap(), before.leases().unwrap());
    assert_eq!([before, after].map(|it| it.member_directories().unwrap().len()), [1, 0]);
}

#[test]
fn a_stream_with_damage_or_an_unknown_table_is_refused() {
    let vfs = stream(&sample(), &TABLES);
    vfs.flip(Path::new(FILE), 5_000, 1);
    assert_refused(loaded(&vfs), "its checksum is");

    let mut engine = MemoryEngine::new();
    let mut batch = Batch::new();
    batch.put(Table("other"), &b"key"[..], &b"value"[..]);
    engine.commit(batch, Durability::Relaxed).unwrap();
    let store = Store::open(Box::new(engine)).unwrap();
    assert_refused(loaded(&stream(&store, &[Table("other")])), "would be lost");
}
