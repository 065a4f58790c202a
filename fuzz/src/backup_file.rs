//! Whatever is changed in a backup: it is refused, or loads to a state whose own backup loads to the same.
//!
//! The input is changes to a small backup, since no fuzzer guesses the checksum of a meta page: a page, an offset in it, and a byte.
#![no_main]

use std::{path::Path, sync::LazyLock};

use libfuzzer_sys::fuzz_target;
use quorate_engine::{Durability, MemoryEngine};
use quorate_etcd_disk::backup::{Database, Export, Provenance};
use quorate_etcd_kv::{Command, Committed, Store};
use quorate_etcd_proto::etcdserverpb::{LeaseGrantRequest, PutRequest};
use quorate_vfs::MemoryVfs;

static BACKUP: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let put = |bytes: usize| {
        let value = vec![7; bytes].into();
        Command::Put(PutRequest { key: "k".into(), value, lease: 1, ..PutRequest::default() })
    };
    let grant = Command::LeaseGrant(LeaseGrantRequest { ttl: 9, id: 1 });
    let mut store = Store::open(Box::new(MemoryEngine::new())).unwrap();
    for (index, command) in (1..).zip([grant, put(1), put(2), put(7800), put(900)]) {
        let bytes = command.encode();
        let entry = Committed { index, term: 1, command: Some(&bytes), reply_bytes_max: 0 };
        store.apply(&[entry], Durability::Relaxed).unwrap();
    }
    exported(&store)
});

fn exported(store: &Store) -> Vec<u8> {
    let chunks = Export::new(store.reader(), Provenance::default());
    chunks.map(Result::unwrap).collect::<Vec<_>>().concat()
}

fn loaded(content: &[u8]) -> anyhow::Result<Store> {
    let vfs = MemoryVfs::new();
    let path = Path::new("backup");
    vfs.put(path, content);
    let database = Database::open(&vfs, path)?;
    Ok(database.status().and(database.load(Box::new(MemoryEngine::new())))?)
}

fuzz_target!(|data: &[u8]| {
    let mut content = BACKUP.clone();
    for &[page, high, low, byte] in data.as_chunks::<4>().0 {
        let at = usize::from(page) * 4096 + usize::from(u16::from_be_bytes([high & 1, low]));
        content[at % BACKUP.len()] = byte;
    }
    if let Ok(store) = loaded(&content) {
        let again = exported(&store);
        assert!(exported(&loaded(&again).unwrap()) == again);
    }
});
