//! Data directories of released versions open for ever, with all that was in them.
//!
//! `UPDATE_FIXTURES=1` writes the newest one anew. A released one is never changed: add a version
//! first.

use std::{fs, path::Path, path::PathBuf};

use quorate_etcd_api::backend::Backend;
use quorate_etcd_kv::Command;
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest,
};
use quorate_vfs::MemoryVfs;

use crate::testing::{Cluster, at_level};

/// Each with its feature level; `docs/formats/README.md` says which formats they hold.
const VERSIONS: [(&str, u8); 4] = [("v1", 2), ("v2", 2), ("v3", 3), ("v4", 4)];

const LEASE: i64 = 77;

fn fixture(version: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(version)
}

fn config() -> ServerConfig {
    ServerConfig { wal_segment_bytes: Some(16 << 10), ..at_level(2) }
}

fn put(key: &'static str, value: &'static str, lease: i64) -> Command {
    let key = key.into();
    let value = value.into();
    Command::Put(PutRequest { key, value, lease, ..PutRequest::default() })
}

/// The disk of a lone member that died: some of what it had acknowledged is in its state, the rest
/// in its log only.
fn written(level: u8) -> MemoryVfs {
    let mut cluster = Cluster::new(1, &config());
    cluster.leader();
    let handle = cluster.handle(0);
    cluster.wait(handle.raise_level(None, level.into())).unwrap();
    let before = [
        Command::LeaseGrant(LeaseGrantRequest { id: LEASE, ttl: 3_600 }),
        put("a", "1", 0),
        put("b", "1", 0),
        put("held", "by a lease", LEASE),
        put("a", "2", 0),
        Command::Compaction(CompactionRequest { revision: 4, physical: false }),
    ];
    let delete = DeleteRangeRequest { key: "b".into(), ..DeleteRangeRequest::default() };
    let after = [put("a", "3", 0), Command::DeleteRange(delete)];
    for command in before {
        cluster.propose(0, &command).unwrap();
    }
    // A checkpoint comes every few seconds.
    cluster.pass_ms(6_000);
    for command in after {
        cluster.propose(0, &command).unwrap();
    }
    cluster.copy_disk(0)
}

fn write(version: &str, level: u8) {
    let vfs = written(level);
    let data_dir = config().data_dir;
    for (path, _) in vfs.files() {
        let kept = fixture(version).join(path.strip_prefix(&data_dir).unwrap());
        fs::create_dir_all(kept.parent().unwrap()).unwrap();
        fs::write(kept, vfs.content(&path).unwrap()).unwrap();
    }
}

/// Puts the files of a directory, and of those in it, on a disk.
fn copy(from: &Path, vfs: &MemoryVfs, to: &Path) {
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), vfs, &to);
        } else {
            vfs.put(&to, &fs::read(entry.path()).unwrap());
        }
    }
}

#[test]
fn a_directory_of_every_version_is_served_again() {
    if std::env::var_os("UPDATE_FIXTURES").is_some() {
        let [.., (version, level)] = VERSIONS;
        write(version, level);
    }
    for (version, level) in VERSIONS {
        let disk = MemoryVfs::new();
        copy(&fixture(version), &disk, &config().data_dir);
        let mut cluster = Cluster::new(1, &config());
        cluster.put_back(0, disk);
        cluster.leader();
        cluster.pass_ms(100);
        let reader = cluster.handle(0).reader();
        assert_eq!((reader.revision(), reader.compact_revision()), (7, 4), "{version}");
        assert_eq!(reader.feature_level().unwrap(), level, "{version}");
        let values = |revision| {
            let key = "a".into();
            let range_end = "z".into();
            let all = RangeRequest { key, range_end, revision, ..RangeRequest::default() };
            let kvs = reader.range(&all).unwrap().kvs;
            let told = kvs.iter().map(|kv| (kv.key.clone(), kv.value.clone(), kv.lease));
            told.collect::<Vec<_>>()
        };
        let held = ("held".into(), "by a lease".into(), LEASE);
        assert_eq!(values(0), [("a".into(), "3".into(), 0), held.clone()], "{version}");
        let earlier = [("a".into(), "2".into(), 0), ("b".into(), "1".into(), 0), held];
        assert_eq!(values(5), earlier, "{version}");
        let lease = reader.lease(LEASE).unwrap().unwrap();
        assert_eq!(lease.ttl, 3_600, "{version}");
    }
}
