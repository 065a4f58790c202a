//! A member's snapshot becomes members again.

use std::{path::Path, sync::Arc};

use quorate_engine::MemoryEngine;
use quorate_etcd_api::{
    backend::{Admitted, Backend, MembersChange, ServerError},
    layers::BackendLayers,
};
use quorate_etcd_disk::backup::{Database, NewMember, Restored, Stage, StoppedMember, restore};
use quorate_etcd_kv::{
    COMMAND_VERSION, Command, HashKv, UnfinishedRestore,
    auth::{Caller, ROOT},
};
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::{
    AlarmRequest, AlarmType, LeaseGrantRequest, PutRequest, RangeRequest,
    alarm_request::AlarmAction,
};
use quorate_test_support::sweep;
use quorate_vfs::{CrashStyle, Faults, MemoryVfs, Vfs};

use crate::identity;
use crate::testing::{Cluster, try_start};

fn small() -> ServerConfig {
    ServerConfig { wal_segment_bytes: Some(64 << 10), ..ServerConfig::default() }
}

fn put(cluster: &mut Cluster, key: u8) {
    let request = PutRequest { key: vec![key].into(), ..PutRequest::default() };
    let leader = cluster.leader();
    cluster.propose(leader, &Command::Put(request)).unwrap();
}

fn hash(cluster: &Cluster, number: usize) -> HashKv {
    cluster.handle(number).reader().hash_kv(0).unwrap()
}

/// The snapshot of a member that has one key, and its hash.
fn backup(key: u8) -> (Database, HashKv) {
    let mut cluster = Cluster::new(1, &small());
    put(&mut cluster, key);
    snapshot(&cluster)
}

fn snapshot(cluster: &Cluster) -> (Database, HashKv) {
    let chunks = cluster.handle(0).snapshot().unwrap().chunks;
    let vfs = MemoryVfs::new();
    let path = Path::new("backup");
    vfs.put(path, &chunks.flat_map(|chunk| chunk.unwrap().0).collect::<Vec<u8>>());
    (Database::open(&vfs, path).unwrap(), hash(cluster, 0))
}

fn restored(
    disk: &MemoryVfs,
    config: &ServerConfig,
    backup: &Database,
    bump_revisions: u64,
) -> anyhow::Result<Restored> {
    let member =
        NewMember { bump_revisions, raises_term: true, ..NewMember::new(identity(config)?) };
    let load = |engine| backup.load(engine);
    Ok(restore(&(Arc::new(disk.clone()) as _), &config.data_dir, member, load, &mut |_| {})?)
}

fn started(disk: &MemoryVfs) -> anyhow::Result<crate::start::Started> {
    try_start(Arc::new(disk.clone()), &Arc::default(), small())
}

#[test]
fn restored_lease_gets_its_whole_time_once_clients_are_let_in() {
    let mut cluster = Cluster::new(1, &small());
    let leader = cluster.leader();
    cluster.propose(leader, &Command::LeaseGrant(LeaseGrantRequest { ttl: 5, id: 7 })).unwrap();
    let (backup, _) = snapshot(&cluster);
    let config = cluster.handle(0).0.config.clone();
    let identity = identity(&config).unwrap();
    let member =
        NewMember { others_join: true, loader: Some(identity.me), ..NewMember::new(identity) };
    let disk = MemoryVfs::new();
    let load = |engine| backup.load(engine);
    restore(&(Arc::new(disk.clone()) as _), &config.data_dir, member, load, &mut |_| {}).unwrap();
    cluster.put_back(0, disk);
    cluster.leader();
    cluster.pass_ms(20_000);

    let handle = cluster.handle(0);
    // A command that passes the gate is stopped at its admission.
    let propose = |cluster: &mut Cluster, command: &Command| {
        cluster.wait(handle.propose(command, async { Err::<Admitted, _>(ServerError::Stopped) }))
    };
    let step = |next| Command::Setting(handle.reader().restore_step(next).unwrap());
    let fact = handle.unfinished_restore();
    let write = Command::Put(PutRequest { key: "k".into(), ..PutRequest::default() });
    assert!(matches!(propose(&mut cluster, &write), Err(ServerError::RestoreUnfinished(_))));
    assert!(matches!(handle.admit_read(true), Err(ServerError::RestoreUnfinished(_))));
    let skipped = propose(&mut cluster, &step(UnfinishedRestore::default()));
    assert!(matches!(skipped, Err(ServerError::Refused(_))));
    let given_up = step(fact.without_loader());
    assert!(matches!(propose(&mut cluster, &given_up), Err(ServerError::Stopped)));
    cluster.propose(0, &given_up).unwrap();
    cluster.run_until(|_| !handle.unfinished_restore().stands());
    assert!(matches!(propose(&mut cluster, &step(fact)), Err(ServerError::Refused(_))));
    cluster.pass_ms(4_000);
    assert!(handle.reader().lease(7).unwrap().is_some());
    cluster.run_until(|_| handle.reader().lease(7).unwrap().is_none());
}

#[test]
fn three_are_restored_and_a_fourth_gets_the_data() {
    let (backup, expected) = backup(1);
    let mut cluster = Cluster::new(3, &small());
    for number in 0..3 {
        let disk = MemoryVfs::with_seed(number as u64);
        restored(&disk, &cluster.handle(number).0.config, &backup, 0).unwrap();
        cluster.put_back(number, disk);
        assert_eq!(hash(&cluster, number), expected);
        assert_eq!(cluster.handle(number).reader().feature_level().unwrap(), COMMAND_VERSION);
    }
    put(&mut cluster, 2);
    let leader = cluster.leader();
    let handle = cluster.handle(leader);
    let peer_urls = vec!["http://m3:2380".to_owned()];
    let add = MembersChange::Add { peer_urls, is_learner: false, is_witness: false };
    cluster.wait(handle.change_members(add)).unwrap();
    let new = cluster.join(leader);
    cluster.run_until(|cluster| hash(cluster, new) == hash(cluster, leader));
}

fn restored_three(config: &ServerConfig, backup: &Database, bump_revisions: u64) -> Cluster {
    let mut cluster = Cluster::new(3, config);
    for number in 0..3 {
        let disk = MemoryVfs::with_seed(number as u64);
        restored(&disk, &cluster.handle(number).0.config, backup, bump_revisions).unwrap();
        cluster.put_back(number, disk);
    }
    cluster
}

#[test]
fn a_restore_raises_the_term_above_that_of_the_backup() {
    let (backup, _) = backup(1);
    for (bump, rise) in [(0, 10_000), (2_000_000_000, 20_000), (1 << 60, 1 << 20)] {
        let mut cluster = restored_three(&small(), &backup, bump);
        put(&mut cluster, 2);
        let leader = cluster.leader();
        let term = cluster.handle(leader).reader().applied().term;
        assert!((rise + 2..rise + 100).contains(&term), "{term}");
    }
}

#[test]
fn initial_auth_is_on_before_a_restored_cluster_serves_whatever_its_users() {
    use quorate_etcd_kv::auth::{AuthChange, ROOT};
    use quorate_etcd_proto::authpb::User;

    let mut source = Cluster::new(1, &small());
    let leader = source.leader();
    for name in ["app", ROOT] {
        let user = AuthChange::UserAdd(User { name: name.into(), ..User::default() });
        source.propose(leader, &user.into()).unwrap();
        let config = ServerConfig { has_initial_auth: true, ..small() };
        for bump in [0, 1000] {
            let mut cluster = restored_three(&config, &snapshot(&source).0, bump);
            cluster.run_until(|cluster| {
                let serving = (0..3).map(|it| cluster.handle(it)).filter(crate::Handle::serves);
                serving.inspect(|it| assert!(it.reader().auth().is_enabled())).count() == 3
            });
        }
    }
}

#[test]
fn members_with_other_data_are_of_other_clusters() {
    let mut config = small();
    config.initial_cluster.insert("other".into(), vec!["http://other:2380".into()]);
    let id = |(key, bump)| {
        restored(&MemoryVfs::new(), &config, &backup(key).0, bump).unwrap().identity.cluster_id
    };
    let [first, same, other, bumped] = [(1, 0), (1, 0), (2, 0), (1, 5)].map(id);
    assert_eq!(first, same);
    assert!(![other, bumped, identity(&config).unwrap().cluster_id].contains(&first));
}

#[test]
fn members_restored_at_different_levels_are_of_different_clusters() {
    let mut config = small();
    config.initial_cluster.insert("other".into(), vec!["http://other:2380".into()]);
    let (backup, _) = backup(1);
    let id = |feature_level| {
        let member = NewMember { feature_level, ..NewMember::new(identity(&config).unwrap()) };
        let disk = Arc::new(MemoryVfs::new()) as _;
        restore(&disk, &config.data_dir, member, |engine| backup.load(engine), &mut |_| {})
            .map(|restored| restored.identity.cluster_id)
    };
    assert_ne!(id(COMMAND_VERSION).unwrap(), id(COMMAND_VERSION - 1).unwrap());
    id(COMMAND_VERSION + 1).unwrap_err();
}

#[test]
fn a_bump_compacts_and_shows_no_key_and_no_member_is_restored_over() {
    let disk = MemoryVfs::new();
    let config = small();
    let (backup, _) = backup(1);
    restored(&disk, &config, &backup, u64::MAX).unwrap_err();
    restored(&disk, &config, &backup, 100).unwrap();
    assert!(restored(&disk, &config, &backup, 0).unwrap_err().to_string().contains("not empty"));
    let server = started(&disk).unwrap();
    let reader = server.handle.reader();
    assert_eq!((reader.revision(), reader.compact_revision()), (102, 102));
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..RangeRequest::default() };
    assert_eq!(reader.range(&all).unwrap().count, 1);
}

#[test]
fn a_power_cut_at_any_call_of_a_restore_leaves_nothing_a_refusal_or_the_member() {
    let config = small();
    let (backup, expected) = backup(1);
    for (call, style) in sweep(0.., 13).zip(CrashStyle::ALL.into_iter().cycle()) {
        let disk = MemoryVfs::new();
        disk.set_faults(Faults { power_off_at_call: Some(call), ..Faults::default() });
        let is_done = restored(&disk, &config, &backup, 0).is_ok();
        disk.crash(if is_done { CrashStyle::LoseAll } else { style }, call);
        if disk.files().is_empty() && !is_done {
            continue;
        }
        let server = started(&disk).unwrap_or_else(|refusal| {
            assert!(
                !is_done && refusal.to_string().contains("run it again"),
                "call {call}: {refusal:#}"
            );
            restored(&disk, &config, &backup, 0).unwrap();
            started(&disk).unwrap()
        });
        assert_eq!(server.handle.reader().hash_kv(0).unwrap(), expected, "call {call}");
        if is_done {
            return;
        }
    }
}

#[test]
fn a_member_that_was_killed_is_exported_with_what_only_its_log_has() {
    let config = small();
    let mut cluster = Cluster::new(1, &config);
    // The move into table files ends with a checkpoint, which must come before the writes.
    cluster.leader();
    cluster.pass_ms(500);
    (1..5).for_each(|key| put(&mut cluster, key));
    let disk: Arc<dyn Vfs> = Arc::new(cluster.copy_disk(0));
    let member = StoppedMember::open(&disk, &config.data_dir).unwrap();
    let mut told = Vec::new();
    let store = member.newest(Box::new(MemoryEngine::new()), &mut |it| told.push(it)).unwrap();
    let first = told[0];
    let last = told[told.len() - 1];
    assert_eq!((first.stage, last.stage), (Stage::Copy, Stage::Replay));
    assert!(last.done == last.total && last.total >= 4, "{told:?}");
    assert_eq!(store.reader().hash_kv(0).unwrap(), hash(&cluster, 0));
    let server = try_start(disk, &Arc::default(), config).unwrap();
    assert_eq!(server.handle.reader().revision(), 1, "its own state is as it was");
}

#[test]
fn a_restore_leaves_the_space_alarm_behind_and_no_other() {
    let mut cluster = Cluster::new(1, &small());
    let disk = MemoryVfs::new();
    cluster.leader();
    for alarm in [AlarmType::Nospace, AlarmType::Corrupt].map(i32::from) {
        let raise = AlarmRequest { action: AlarmAction::Activate.into(), member_id: 7, alarm };
        cluster.propose(0, &Command::Alarm(raise)).unwrap();
    }
    restored(&disk, &small(), &snapshot(&cluster).0, 0).unwrap();
    let reader = started(&disk).unwrap().handle.reader();
    assert!(!reader.is_out_of_space() && reader.is_corrupt());
}

#[test]
fn a_bump_ends_the_tokens_from_after_the_backup() {
    let (mut cluster, _) = super::auth::guarded();
    let disk = MemoryVfs::new();
    cluster.run_until(|cluster| cluster.handle(0).reader().auth().is_enabled());
    restored(&disk, &small(), &snapshot(&cluster).0, 100).unwrap();
    let reader = started(&disk).unwrap().handle.reader();
    let holds = |revision| reader.access(Some(&Caller { user: ROOT.into(), revision })).is_ok();
    assert!(!holds(cluster.handle(0).reader().auth().revision() + 5));
    assert!(holds(reader.auth().revision()));
}

fn finalize(cluster: &mut Cluster, leader: usize) {
    cluster.pass_ms(1_000);
    let handle = cluster.handle(leader);
    cluster.wait(handle.raise_level(None, COMMAND_VERSION.into())).unwrap();
}

#[test]
fn forced_cluster_carries_each_kind_of_row_as_declared() {
    use quorate_etcd_kv::{REPLICATED, SettingChange, auth::AuthChange};
    use quorate_etcd_proto::{authpb::User, etcdserverpb::LeaseGrantRequest};

    let mut cluster = Cluster::new(3, &small());
    let leader = cluster.leader();
    for other in [1, 2].map(|offset| cluster.handle((leader + offset) % 3)) {
        cluster.handle(leader).admits(other.membership().me, other.peer_info());
    }
    finalize(&mut cluster, leader);
    let action = AlarmAction::Activate.into();
    for command in [
        Command::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 600 }),
        Command::Setting(SettingChange { name: "a".into(), version: 0, value: "b".into() }),
        Command::Put(PutRequest { key: "k".into(), lease: 7, ..PutRequest::default() }),
        AuthChange::RoleAdd("role".into()).into(),
        AuthChange::UserAdd(User { name: "user".into(), ..User::default() }).into(),
        AuthChange::TikvAuth(true).into(),
        Command::Alarm(AlarmRequest { action, member_id: 0, alarm: AlarmType::Corrupt.into() }),
    ] {
        cluster.propose(leader, &command).unwrap();
    }
    let survivor = cluster.handle(leader);
    let before = survivor.reader();
    let config =
        ServerConfig { forces_new_cluster: true, ..ServerConfig::clone(&survivor.0.config) };
    let now = Arc::default();
    let mut forced = try_start(Arc::new(cluster.copy_disk(leader)), &now, config).unwrap();
    let handle = forced.handle.clone();
    while !handle.serves() {
        let now_ns = now.fetch_add(1_000_000, std::sync::atomic::Ordering::SeqCst);
        assert!(now_ns < 10_000_000_000, "the forced member does not serve");
        forced.turn().unwrap();
        forced.apply.round().unwrap();
    }
    assert_eq!(handle.members().len(), 1);
    let after = handle.reader();
    let unchecked = quorate_engine::assert_carried(
        REPLICATED,
        |it| it.recovery,
        &**before.view(),
        &**after.view(),
    );
    let of_features =
        ["STORES_ROW", "STANDBY_ROW", "CHAIN_ROW", "REGISTRY_ROW", "INHERITED_ROWS", "SITE_ROWS"];
    assert_eq!(unchecked.unwrap(), of_features);
}

/// A member whose log has puts that its state lacks, and its revision with them.
fn forced_with_bump(revisions: Option<u64>) -> (Cluster, i64) {
    let mut cluster = Cluster::new(1, &small());
    (1..=5).for_each(|key| put(&mut cluster, key));
    let revision = cluster.handle(0).reader().revision();
    let config = cluster.config_mut(0);
    (config.forces_new_cluster, config.forced_bump_revisions) = (true, revisions);
    (cluster, revision)
}

#[test]
fn forced_cluster_bumps_once_and_later_members_agree() {
    let (mut cluster, revision) = forced_with_bump(Some(1_000));
    // The flags stay for a second start.
    for _ in 0..2 {
        cluster.crash(0);
        cluster.run_until(|cluster| cluster.handle(0).serves());
        let reader = cluster.handle(0).reader();
        assert_eq!([reader.revision(), reader.compact_revision()], [revision + 1_000; 2]);
        assert_eq!(count_keys(&reader), 5);
    }
    put(&mut cluster, 6);
    let peer_urls = vec!["http://m1:2380".to_owned()];
    let add = MembersChange::Add { peer_urls, is_learner: true, is_witness: false };
    cluster.wait(cluster.handle(0).change_members(add)).unwrap();
    let joined = cluster.join(0);
    cluster.run_until(|cluster| cluster.handle(joined).serves());
    assert_eq!(cluster.handle(joined).reader().revision(), revision + 1_001);
    assert_eq!(hash(&cluster, joined), hash(&cluster, 0));
}

#[test]
fn survivor_that_is_forced_later_begins_above_the_first() {
    let (mut cluster, _) = forced_with_bump(None);
    let config = cluster.config_mut(0).clone();
    let [first, second] = [0, 60_000].map(|later_ms| {
        let config = ServerConfig { started_at_ms: 1_800_000_000_000 + later_ms, ..config.clone() };
        let started = try_start(Arc::new(cluster.copy_disk(0)), &Arc::default(), config);
        started.unwrap().handle.reader().revision()
    });
    assert_eq!(second - first, 600_000);
}

#[test]
fn forced_cluster_keeps_its_revisions_with_a_bump_of_zero() {
    let (mut cluster, revision) = forced_with_bump(Some(0));
    cluster.crash(0);
    cluster.run_until(|cluster| cluster.handle(0).serves());
    let reader = cluster.handle(0).reader();
    assert!(reader.revision() == revision && reader.compact_revision() <= 0);
}

fn count_keys(reader: &quorate_etcd_kv::Reader) -> i64 {
    let key = "\0".into();
    let range_end = "\0".into();
    reader.range(&RangeRequest { key, range_end, ..RangeRequest::default() }).unwrap().count
}

#[test]
fn power_cut_during_a_bump_loses_no_write_and_no_bump() {
    let (mut cluster, revision) = forced_with_bump(None);
    let config = cluster.config_mut(0).clone();
    for cut in sweep(0.., 7) {
        let disk = Arc::new(cluster.copy_disk(0));
        disk.set_faults(Faults { power_off_at_call: Some(cut), ..Faults::default() });
        let now = Arc::default();
        let is_done = try_start(Arc::clone(&disk) as _, &now, config.clone()).is_ok();
        disk.crash(CrashStyle::LoseAll, cut);
        let reader =
            try_start(Arc::clone(&disk) as _, &now, config.clone()).unwrap().handle.reader();
        assert!(reader.revision() >= revision + 1_000_000_000, "cut at call {cut}");
        let aside = config.data_dir.join(format!("before-forcing/{revision}.db"));
        assert!(disk.content(&aside).is_some_and(|it| !it.is_empty()), "cut at call {cut}");
        assert_eq!(count_keys(&reader), 5, "cut at call {cut}");
        if is_done {
            return;
        }
    }
}
