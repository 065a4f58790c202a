//! A sample key space with a little of everything, and shared test helpers.

mod cluster_facts;
mod etcd_logs;
mod etcd_members;
mod files;
mod power_cuts;
mod stages;
mod stopped;
mod streams;

use std::path::Path;

use quorate_engine::{Durability, MemoryEngine};
use quorate_etcd_kv::{Command, Committed, Reader, Store};
use quorate_etcd_proto::etcdserverpb as pb;
use quorate_vfs::MemoryVfs;

use crate::backup::{Database, Export, Provenance};

const FILE: &str = "backup.db";

fn apply(store: &mut Store, command: &Command) {
    let index = store.applied().index + 1;
    let bytes = command.encode();
    let entry = Committed { index, term: 2, command: Some(&bytes), reply_bytes_max: 0 };
    store.apply(&[entry], Durability::Relaxed).unwrap().replies.remove(0).unwrap();
}

fn put(key: &str, value_bytes: usize, lease: i64) -> Command {
    let key = key.to_owned().into();
    let value = vec![7; value_bytes].into();
    Command::Put(pb::PutRequest { key, value, lease, ..Default::default() })
}

/// Compacted at a deletion, and not purged.
fn sample() -> Store {
    let delete = |key: &'static str| {
        Command::DeleteRange(pb::DeleteRangeRequest { key: key.into(), ..Default::default() })
    };
    let grant = |id| Command::LeaseGrant(pb::LeaseGrantRequest { ttl: 60, id });
    let compact = Command::Compaction(pb::CompactionRequest { revision: 7, physical: false });
    let early = [grant(5), grant(-5), put("a", 1, 5), put("a", 2, -5), put("b", 3, 5), delete("b")];
    let late = [put("c", 4, 0), delete("c"), put("d\0", 12_000, 5), put("e", 900, 0), compact];
    let mut store = Store::open(Box::new(MemoryEngine::new())).unwrap();
    early.iter().chain(&late).for_each(|command| apply(&mut store, command));
    store
}

/// A disk with a backup of a cluster whose members have the ids from 1 to `members`.
fn saved(reader: Reader, members: u64) -> MemoryVfs {
    let member =
        |id| pb::Member { id, peer_ur_ls: vec![format!("http://m{id}:1")], ..Default::default() };
    let provenance =
        Provenance { members: (1..=members).map(member).collect(), ..Default::default() };
    let vfs = MemoryVfs::new();
    vfs.put(Path::new(FILE), &[]);
    Export::new(reader, provenance).save(&vfs, Path::new(FILE)).unwrap();
    vfs
}

fn loaded(vfs: &MemoryVfs) -> Result<Store, crate::backup::Error> {
    Database::open(vfs, Path::new(FILE))?.load(Box::new(MemoryEngine::new()))
}

#[track_caller]
pub(crate) fn assert_refused<T, E: Into<anyhow::Error>>(outcome: Result<T, E>, words: &str) {
    let text = format!("{:#}", outcome.map(drop).map_err(E::into).unwrap_err());
    assert!(text.contains(words), "{text}");
}
