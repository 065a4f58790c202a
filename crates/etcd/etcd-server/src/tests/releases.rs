//! What the programs of releases wrote opens whole. `testdata/releases/write.py` tells the history.

use std::{fs, io::Read, path::Path, path::PathBuf, sync::Arc};

use quorate_engine::MemoryEngine;
use quorate_etcd_api::backend::{Backend, MembersChange};
use quorate_etcd_disk::backup::{Database, NewMember, StoppedMember, restore};
use quorate_etcd_kv::{Command, Reader};
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::{PutRequest, RangeRequest};
use quorate_host::is_damage;
use quorate_storage::{EngineConfig, RedbEngine};
use quorate_test_support::cases;
use quorate_vfs::{CrashStyle, Faults, MemoryVfs, Vfs};

use crate::identity;
use crate::start::Started;
use crate::testing::{Cluster, try_start};

/// Identity 1, wal 1, state 1, and a backup of `QSN1` chunks.
const FIRST: &str = "6742364";
/// Identity 2, members 1, wal 4, state 2, and a backup in etcd's format.
const SECOND: &str = "91dd2a3";
const RELEASES: [&str; 2] = [FIRST, SECOND];

fn fixture(release: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/releases").join(release).join(name)
}

fn unpacked(path: &Path) -> Vec<u8> {
    let mut content = Vec::new();
    flate2::read::GzDecoder::new(fs::File::open(path).unwrap()).read_to_end(&mut content).unwrap();
    content
}

fn unpack(from: &Path, vfs: &MemoryVfs, to: &Path) {
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let to = to.join(path.file_stem().unwrap());
        if path.is_dir() { unpack(&path, vfs, &to) } else { vfs.put(&to, &unpacked(&path)) }
    }
}

/// That of the member `lone`.
fn config() -> ServerConfig {
    ServerConfig {
        name: "m0".into(),
        initial_cluster: [("m0".into(), vec!["http://m0:2380".into()])].into(),
        wal_segment_bytes: Some(16 << 10),
        ..ServerConfig::default()
    }
}

fn disk(release: &str, member: &str) -> MemoryVfs {
    let vfs = MemoryVfs::with_seed(member.bytes().map(u64::from).sum());
    unpack(&fixture(release, member), &vfs, &config().data_dir);
    vfs
}

fn shared(disk: &MemoryVfs) -> Arc<dyn Vfs> {
    Arc::new(disk.clone())
}

fn start(disk: &MemoryVfs, config: ServerConfig) -> anyhow::Result<Started> {
    try_start(shared(disk), &Arc::default(), config)
}

fn contents(disk: &MemoryVfs) -> Vec<(Option<Vec<u8>>, PathBuf)> {
    disk.files().into_iter().map(|(path, _)| (disk.content(&path), path)).collect()
}

fn hash_line(reader: &Reader) -> String {
    let hash = reader.hash_kv(0).unwrap();
    format!("{} {} {}\n", reader.revision(), hash.compact_revision, hash.hash)
}

/// The history is the one that the release hashed, with its leases.
#[track_caller]
fn assert_whole(reader: &Reader, release: &str, hash_file: &str) {
    assert_eq!(hash_line(reader), fs::read_to_string(fixture(release, hash_file)).unwrap());
    let values = |revision| {
        let key = "a".into();
        let range_end = "z".into();
        let all = RangeRequest { key, range_end, revision, ..RangeRequest::default() };
        reader.range(&all).unwrap().kvs.into_iter().map(|kv| kv.value).collect::<Vec<_>>()
    };
    assert_eq!(values(0), ["3", "by a lease", "last"], "{release}");
    assert_eq!(values(10), ["1", "1", "by a lease", "5"], "{release}");
    let [(id, lease)] = reader.leases().unwrap()[..] else { panic!("{release}: not one lease") };
    assert_eq!((lease.ttl, reader.lease_keys(id).unwrap()), (3_600, vec!["held".into()]));
}

/// A lone member on this disk, with its log applied.
fn served(disk: MemoryVfs) -> Cluster {
    let mut cluster = Cluster::new(1, &config());
    cluster.put_back(0, disk);
    cluster.leader();
    cluster.pass_ms(20);
    cluster
}

fn put(cluster: &mut Cluster) {
    let request = PutRequest { key: "new".into(), ..PutRequest::default() };
    let leader = cluster.leader();
    cluster.propose(leader, &Command::Put(request)).unwrap();
}

#[test]
fn a_killed_member_of_each_release_is_served() {
    for (release, level, users) in [(FIRST, 2, &[][..]), (SECOND, 3, &["alice"])] {
        let mut cluster = served(disk(release, "lone"));
        let reader = cluster.handle(0).reader();
        assert_whole(&reader, release, "hashkv.txt");
        assert_eq!(reader.feature_level().unwrap(), level);
        assert_eq!(reader.auth().user_names(), users);
        put(&mut cluster);
        // The state's file takes a checkpoint.
        cluster.pass_ms(6_000);
        let written = hash_line(&cluster.handle(0).reader());
        cluster.crash_all();
        assert_eq!(hash_line(&cluster.handle(0).reader()), written, "{release}");
    }
}

#[test]
fn three_members_of_each_release_restart_together_and_grow() {
    for release in RELEASES {
        let state = config().data_dir.join("state");
        let engine =
            RedbEngine::open(shared(&disk(release, "m2")), &state, EngineConfig::default());
        assert!(engine.unwrap().installed_snapshot().unwrap().is_some(), "{release}");

        let url = |number: usize| format!("http://127.0.0.1:{}", 23_411 + 2 * number);
        let mut cluster = Cluster::at(3, url, &config());
        for number in 0..3 {
            cluster.put_back(number, disk(release, &format!("m{number}")));
        }
        cluster.leader();
        cluster.pass_ms(500);
        for number in 0..3 {
            assert_whole(&cluster.handle(number).reader(), release, "hashkv-three.txt");
        }
        put(&mut cluster);
        cluster.crash_all();
        put(&mut cluster);
        let leader = cluster.leader();
        let handle = cluster.handle(leader);
        let peer_urls = vec!["http://m3:2380".to_owned()];
        let add = MembersChange::Add { peer_urls, is_learner: true, is_witness: false };
        cluster.pass_ms(6_000);
        cluster.wait(handle.change_members(add)).unwrap();
        cluster.join(leader);
        let expected = hash_line(&handle.reader());
        cluster.run_until(|all| (0..4).all(|it| hash_line(&all.handle(it).reader()) == expected));
    }
}

#[test]
fn a_migration_survives_a_power_cut_at_any_call() {
    let before = disk(FIRST, "lone");
    let mut reads = 0;
    for call in 0_u64.. {
        let disk = before.crashed_copy(CrashStyle::KeepAll, 0);
        disk.set_faults(Faults { power_off_at_call: Some(call), ..Faults::default() });
        let started = start(&disk, config());
        // A read leaves the disk as the next call finds it.
        if std::mem::replace(&mut reads, disk.counts().reads) < reads && started.is_err() {
            continue;
        }
        for style in CrashStyle::ALL {
            if !call.is_multiple_of(cases(7, 1)) && started.is_err() {
                break;
            }
            let cluster = served(disk.crashed_copy(style, call));
            assert_whole(&cluster.handle(0).reader(), FIRST, "hashkv.txt");
        }
        if started.is_ok() {
            let left = disk.crashed_copy(CrashStyle::LoseAll, 0);
            let identity = left.content(&config().data_dir.join("identity")).unwrap();
            assert!(call > 20 && identity.starts_with(b"quorate-identity 2\n"), "{call}");
            return;
        }
    }
}

#[test]
fn a_migration_needs_the_first_flags_and_all_files() {
    let other = ServerConfig { initial_cluster_token: "other".into(), ..config() };
    let disk = disk(FIRST, "lone");
    let before = contents(&disk);
    let refused = start(&disk, other.clone()).unwrap_err();
    assert!(refused.to_string().contains("of the last start"), "{refused:#}");
    assert_eq!(contents(&disk), before);

    let without_state = disk.crashed_copy(CrashStyle::KeepAll, 0);
    without_state.remove(&config().data_dir.join("state/state")).unwrap();
    let refused = start(&without_state, config()).unwrap_err();
    assert!(refused.to_string().contains("state/ in it is missing"), "{refused:#}");

    let me = start(&disk, config()).unwrap().handle.membership().me;
    disk.crash(CrashStyle::LoseAll, 0);
    assert_eq!(start(&disk, other).unwrap().handle.membership().me, me);
}

#[test]
fn a_new_cluster_is_forced_from_the_first_release() {
    let forced =
        ServerConfig { forces_new_cluster: true, forced_bump_revisions: Some(0), ..config() };
    let disk = disk(FIRST, "lone");
    let cluster_id = start(&disk, forced).unwrap().handle.membership().cluster_id;
    assert_ne!(cluster_id, identity(&config()).unwrap().cluster_id);
    let cluster = served(disk.crashed_copy(CrashStyle::LoseAll, 0));
    assert_eq!(cluster.handle(0).membership().cluster_id, cluster_id);
    assert_whole(&cluster.handle(0).reader(), FIRST, "hashkv.txt");
}

#[test]
fn an_export_changes_nothing_and_a_defragmentation_loses_nothing() {
    for release in RELEASES {
        for (member, hash_file) in [("lone", "hashkv.txt"), ("m2", "hashkv-three.txt")] {
            let disk = disk(release, member);
            let before = contents(&disk);
            let stopped =
                StoppedMember::open_read_only(&shared(&disk), &config().data_dir).unwrap();
            let store = stopped.newest(Box::new(MemoryEngine::new()), &mut |_| {}).unwrap();
            assert_whole(&store.reader(), release, hash_file);
            drop(store);
            assert!(contents(&disk) == before, "{release} {member}");
        }
        let disk = disk(release, "lone");
        let stopped = StoppedMember::open(&shared(&disk), &config().data_dir).unwrap();
        // Some were killed before their state had the compaction.
        let outcome = stopped.defragment(&mut |_| {});
        let is_unapplied =
            matches!(outcome, Err(quorate_etcd_disk::backup::Error::CompactionUnapplied));
        assert!(outcome.is_ok() || is_unapplied, "{release}: {outcome:?}");
        let state = disk.content(&config().data_dir.join("state/state")).unwrap();
        assert!(state.starts_with(b"QRSTATE\x02"), "{release}");
        assert_whole(&served(disk).handle(0).reader(), release, "hashkv.txt");
    }
}

fn open_backup(content: &[u8]) -> anyhow::Result<Database> {
    let vfs = MemoryVfs::new();
    let path = Path::new("backup.db");
    vfs.put(path, content);
    Ok(Database::open_backup(&vfs, path)?)
}

#[test]
fn a_backup_of_each_release_is_restored() {
    for release in RELEASES {
        let backup = open_backup(&unpacked(&fixture(release, "backup.db.gz"))).unwrap();
        let status = backup.status().unwrap();
        assert_eq!((status.revision, status.total_key), (19, 3), "{release}");
        let restored = |bump_revisions| {
            let disk = MemoryVfs::new();
            let identity = identity(&config()).unwrap();
            let member = NewMember { bump_revisions, ..NewMember::new(identity) };
            let load = |engine| backup.load(engine);
            restore(&shared(&disk), &config().data_dir, member, load, &mut |_| {}).unwrap();
            served(disk)
        };
        assert_whole(&restored(0).handle(0).reader(), release, "hashkv.txt");
        let mut bumped = restored(1_000);
        put(&mut bumped);
        assert_eq!(bumped.handle(0).reader().revision(), 1_020, "{release}");
    }
}

#[track_caller]
fn assert_unknown(error: &anyhow::Error) {
    let text = format!("{error:#}");
    assert!(text.contains("unknown version") && text.contains("says 9 at offset"), "{text}");
    assert!(!is_damage(error), "{text}");
}

/// No checksum is mended here: a later version may compute them otherwise.
#[test]
fn an_unknown_version_is_no_damage() {
    let segment = "wal/0000000000000001.wal";
    for (name, offsets, version) in [
        ("identity", &[17][..], b'9'),
        ("members", &[16], b'9'),
        (segment, &[12], 9),
        ("state/state", &[7, 4_103, 8_199, 12_295], 9),
    ] {
        let disk = disk(SECOND, "lone");
        let path = config().data_dir.join(name);
        let mut content = disk.content(&path).unwrap();
        for offset in offsets {
            content[*offset] = version;
        }
        if name == segment {
            // Its batches and marks may be of another layout, too.
            content[16..].fill(1);
            disk.put(&config().data_dir.join("wal/marks"), &[1; 64]);
        }
        disk.put(&path, &content);
        assert_unknown(
            &StoppedMember::open_read_only(&shared(&disk), &config().data_dir).unwrap_err().into(),
        );
        assert_unknown(&start(&disk, config()).unwrap_err());
        assert!(disk.content(&path) == Some(content), "{name}");
    }
    for (release, offset, version) in [(FIRST, 3, b'9'), (FIRST, 33, 9), (SECOND, 20, 9)] {
        let mut content = unpacked(&fixture(release, "backup.db.gz"));
        content[offset] = version;
        assert_unknown(&open_backup(&content).unwrap_err());
    }
}
