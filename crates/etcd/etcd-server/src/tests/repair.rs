//! Members with bad blocks in their table files.

use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use quorate_duties::{HealthFinding, Severity};
use quorate_etcd_api::{
    backend::{Backend, MembersChange, ServerError},
    errors::status_of,
};
use quorate_etcd_kv::{
    Command, Reply,
    auth::AuthCommand,
    repair::{NoRows, RowsRequest},
};
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest, LeaseGrantRequest,
    LeaseRevokeRequest, PutRequest, RangeRequest, alarm_request::AlarmAction,
};
use quorate_host::oneshot::{Slot, Wait, WakeBatch};
use quorate_node::Scope;
use quorate_vfs::{CrashStyle, MemoryVfs};

use crate::messages::{Answer, Call};
use crate::testing::{Cluster, at_level};

const KEYS: usize = 60;
const LEASE: i64 = 0x4c45_4153_4544;

/// Blocks of 512 bytes without compression, and a log that is soon cut.
fn config() -> ServerConfig {
    ServerConfig {
        memtable_bytes: 8 << 10,
        snapshot_count: 10,
        snapshot_catchup_entries: 5,
        ..at_level(4)
    }
}

/// Keys differ from their first byte on, so that the index stores each in full.
fn key(nth: usize) -> Bytes {
    let [high, low] = [nth / 8, nth % 8].map(|it| char::from(b'a' + u8::try_from(it).unwrap()));
    format!("{high}{low}-key{nth:02}").into()
}

fn value(nth: usize) -> Bytes {
    format!("<value {nth}>{:600}", "").into()
}

/// Bytes that only the key's block of the index has.
fn in_index(nth: usize) -> Vec<u8> {
    format!("-key{nth:02}\0\0").into()
}

fn in_history(nth: usize) -> Vec<u8> {
    format!("<value {nth}>").into()
}

fn put(nth: usize) -> Command {
    Command::Put(PutRequest { key: key(nth), value: value(nth), ..PutRequest::default() })
}

fn filled(size: usize, config: &ServerConfig) -> Cluster {
    let mut cluster = Cluster::new(size, config);
    let leader = cluster.leader();
    cluster.pass_ms(1_000);
    let grant = LeaseGrantRequest { ttl: 6_000, id: LEASE };
    cluster.propose(leader, &Command::LeaseGrant(grant)).unwrap();
    for nth in 0..KEYS {
        cluster.propose(leader, &put(nth)).unwrap();
    }
    cluster.pass_ms(6_000);
    cluster
}

fn tables(disk: &MemoryVfs) -> Vec<(PathBuf, u64)> {
    let is_table = |path: &PathBuf| path.extension().is_some_and(|it| it == "table");
    disk.files().into_iter().filter(|(path, _)| is_table(path)).collect()
}

/// Restarts a member with a flipped bit in each table file that has `bytes`.
fn spoil(cluster: &mut Cluster, member: usize, bytes: &[u8]) {
    let disk = cluster.copy_disk(member);
    let spoilt = tables(&disk).into_iter().filter_map(|(path, _)| {
        let at = disk.content(&path)?.windows(bytes.len()).position(|it| it == bytes)?;
        disk.flip(&path, at as u64, 1);
        Some(())
    });
    assert!(spoilt.count() > 0, "{}", bytes.escape_ascii());
    cluster.put_back(member, disk);
    cluster.shake_hands();
}

fn get(cluster: &Cluster, member: usize, nth: usize) -> Result<Bytes, ServerError> {
    let request = RangeRequest { key: key(nth), ..RangeRequest::default() };
    Ok(cluster.handle(member).reader().range(&request)?.kvs.swap_remove(0).value)
}

fn finding(cluster: &Cluster, member: usize) -> Option<HealthFinding> {
    let findings = cluster.handle(member).0.metrics.subsystems.examine().findings;
    findings.into_iter().find(|it| it.code == "file-damaged")
}

fn is_stalled(cluster: &Cluster, member: usize) -> bool {
    cluster.handle(member).0.damage.is_stalled.load(Relaxed)
}

fn is_stuck(cluster: &Cluster, member: usize) -> bool {
    cluster.handle(member).0.damage.is_stuck.load(Relaxed)
}

/// Waits until all members can read all, serve, and have the same state.
fn heal(cluster: &mut Cluster) {
    let state = |cluster: &Cluster, member| {
        let handle = cluster.handle(member);
        let reader = handle.reader();
        let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), ..<_>::default() };
        let state = (reader.applied(), reader.hash().ok()?, reader.range(&all).ok()?);
        (reader.damage().is_none() && handle.serves()).then_some(state)
    };
    for _ in 0..300 {
        let first = state(cluster, 0);
        if first.is_some() && (1..cluster.members.len()).all(|it| state(cluster, it) == first) {
            return;
        }
        cluster.pass_ms(100);
    }
    let findings: Vec<_> = (0..cluster.members.len()).map(|it| finding(cluster, it)).collect();
    panic!("not healed: {findings:#?}");
}

/// Commits a command, whichever members can apply it.
fn submit(cluster: &mut Cluster, command: &Command) {
    let leader = cluster.leader();
    let leader = cluster.handle(leader);
    cluster.pass_ms(5);
    let commit = leader.0.replica.status.commit();
    leader.0.propose(command, Scope::Anywhere, None);
    cluster.run_until(|_| leader.0.replica.status.commit() > commit);
}

#[test]
fn every_member_has_a_bad_block_and_all_heal() {
    let mut cluster = filled(3, &config());
    for member in 0..3 {
        spoil(&mut cluster, member, &in_history(10 * member));
    }
    for member in 0..3 {
        let refused = get(&cluster, member, 10 * member).unwrap_err();
        assert!(matches!(&refused, ServerError::Damaged(why) if why.contains(".table")));
        assert_eq!(format!("{:?}", status_of(&refused).code()), "Unavailable");
        let mut chunks = cluster.handle(member).snapshot().unwrap().chunks;
        assert!(matches!(chunks.find_map(Result::err), Some(ServerError::Damaged(_))));
        assert_eq!(get(&cluster, member, 10 * member + 5).unwrap(), value(10 * member + 5));
        assert_eq!(finding(&cluster, member).unwrap().severity, Severity::Warning);
    }
    heal(&mut cluster);
    cluster.pass_ms(400);
    assert_eq!(finding(&cluster, 0).unwrap().severity, Severity::Note);
    assert_eq!(cluster.snapshots_begun, 0);
    cluster.crash_all();
    assert!((0..3).all(|member| cluster.handle(member).reader().hash().is_ok()));
}

#[test]
fn all_members_stall_in_one_command_and_heal() {
    let mut cluster = filled(3, &config());
    for member in 0..3 {
        spoil(&mut cluster, member, &in_index(25 * member));
    }
    let all = DeleteRangeRequest { key: "a".into(), range_end: "z".into(), prev_kv: false };
    let leader = cluster.leader();
    let reply = cluster.propose(leader, &Command::DeleteRange(all)).unwrap();
    assert!(matches!(reply, Reply::DeleteRange(it) if it.deleted == 60));
    heal(&mut cluster);
    assert_eq!(cluster.snapshots_begun, 0);
}

#[test]
fn stalled_member_votes_stores_entries_and_hands_over() {
    let mut cluster = filled(3, &config());
    // Without the history, it cannot rebuild the index either.
    spoil(&mut cluster, 0, b"-key30");
    cluster.drops_repairs = true;
    let leader = cluster.leader();
    let me = cluster.handle(0).membership().me;
    cluster.handle(leader).0.replica.transfer_leader(me);
    cluster.run_until(|cluster| cluster.handle(0).0.replica.status.leads().is_some());
    submit(&mut cluster, &put(30));
    cluster.run_until(|cluster| cluster.handle(0).0.replica.status.leads().is_none());
    let leader = cluster.leader();
    cluster.cut.insert(3 - leader);
    cluster.propose(leader, &put(31)).unwrap();
    assert!(is_stalled(&cluster, 0));
    cluster.cut.clear();
    cluster.drops_repairs = false;
    heal(&mut cluster);
    assert!(!is_stalled(&cluster, 0));
}

#[test]
fn stalled_member_that_the_others_have_left_behind_gets_a_snapshot() {
    // Few entries are handed over at a time, so the snapshot ends far behind them.
    let mut cluster = filled(3, &ServerConfig { apply_bytes_max: Some(2_000), ..config() });
    spoil(&mut cluster, 0, b"-key30");
    cluster.drops_repairs = true;
    submit(&mut cluster, &put(30));
    cluster.run_until(|cluster| is_stalled(cluster, 0));
    cluster.run_until(|cluster| cluster.handle(0).0.replica.status.leads().is_none());
    let leader = cluster.leader();
    for nth in 0..KEYS {
        cluster.propose(leader, &put(nth)).unwrap();
    }
    let revision = cluster.handle(leader).reader().revision();
    let compaction = CompactionRequest { revision, physical: false };
    cluster.propose(leader, &Command::Compaction(compaction)).unwrap();
    cluster.drops_repairs = false;
    heal(&mut cluster);
    assert_eq!(cluster.snapshots_begun, 1);
    cluster.propose(0, &put(1)).unwrap();
    cluster.pass_ms(6_000);
    cluster.crash(0);
    heal(&mut cluster);
}

#[test]
fn purge_waits_for_the_repair() {
    let mut cluster = filled(3, &config());
    spoil(&mut cluster, 0, &in_history(30));
    let leader = cluster.leader();
    cluster.propose(leader, &put(30)).unwrap();
    let revision = cluster.handle(leader).reader().revision();
    let compaction = CompactionRequest { revision, physical: false };
    cluster.propose(leader, &Command::Compaction(compaction)).unwrap();
    heal(&mut cluster);
    let live = |cluster: &Cluster, member| cluster.handle(member).0.state.sizes.live.load(Relaxed);
    cluster.run_until(|cluster| live(cluster, 0) == live(cluster, 1));
    assert_eq!(cluster.snapshots_begun, 0);
}

#[test]
fn sender_of_a_snapshot_repairs_itself_and_sends_again() {
    let mut cluster = filled(2, &config());
    spoil(&mut cluster, 0, &in_history(10));
    spoil(&mut cluster, 1, &in_history(40));
    let leader = cluster.leader();
    cluster.pass_ms(1_000);
    let peer_urls = vec!["http://m2:2380".to_owned()];
    let add = MembersChange::Add { peer_urls, is_learner: true, is_witness: false };
    let handle = cluster.handle(leader);
    cluster.wait(handle.change_members(add)).unwrap();
    let joiner = cluster.join(leader);
    cluster.run_until(|cluster| cluster.handle(joiner).reader().revision() > 1);
    assert!(finding(&cluster, leader).is_some());
    heal(&mut cluster);
}

#[test]
fn lone_member_serves_the_rest_and_names_the_way_out() {
    let mut cluster = filled(1, &config());
    spoil(&mut cluster, 0, &in_history(30));
    get(&cluster, 0, 30).unwrap_err();
    cluster.run_until(|cluster| is_stuck(cluster, 0));
    let found = finding(&cluster, 0).unwrap();
    assert!(
        found.severity == Severity::Critical && format!("{found:?}").contains("backup restore")
    );
    cluster.propose(0, &put(30)).unwrap();
    assert!((0..KEYS).all(|nth| get(&cluster, 0, nth).unwrap() == value(nth)));
}

#[test]
fn write_whose_reply_cannot_be_read_is_applied_without_it() {
    let mut cluster = filled(1, &config());
    spoil(&mut cluster, 0, &in_history(30));
    cluster.run_until(|cluster| cluster.handle(0).serves());
    let front =
        Arc::new(quorate_etcd_api::Front::new(cluster.handle(0), <_>::default(), Arc::default()));
    let request = PutRequest { key: key(30), value: "new".into(), prev_kv: true, ..<_>::default() };
    let begun_ms = cluster.now_ms();
    let outcome = cluster.wait(quorate_etcd_api::handle::kv::put(&front, request));
    assert!(matches!(outcome, Err(ServerError::Timeout)), "{outcome:?}");
    cluster.run_until(|cluster| get(cluster, 0, 30).is_ok_and(|it| it == "new"));
    assert!(cluster.now_ms() - begun_ms < 2_000);
}

#[test]
fn lone_member_rebuilds_its_index_from_the_history() {
    let mut cluster = filled(1, &config());
    let hash = cluster.handle(0).reader().hash().unwrap();
    spoil(&mut cluster, 0, &in_index(30));
    get(&cluster, 0, 30).unwrap_err();
    heal(&mut cluster);
    assert_eq!(cluster.handle(0).reader().hash().unwrap(), hash);
    assert_eq!(get(&cluster, 0, 30).unwrap(), value(30));
}

#[test]
#[should_panic(expected = "corrupt at offset")]
fn member_among_earlier_releases_ends_to_be_replaced() {
    let mut cluster = filled(3, &config());
    cluster.earlier_releases.extend([1, 2]);
    spoil(&mut cluster, 0, &in_history(30));
    get(&cluster, 0, 30).unwrap_err();
    cluster.pass_ms(3_000);
}

#[test]
fn one_peer_of_this_release_is_enough() {
    let mut cluster = filled(3, &config());
    cluster.earlier_releases.insert(1);
    spoil(&mut cluster, 0, &in_history(30));
    heal(&mut cluster);
}

#[test]
fn no_rows_go_to_another_cluster_or_come_from_a_state_that_differs() {
    let mut cluster = filled(1, &config());
    let handle = cluster.handle(0);
    let own_id = handle.membership().cluster_id;
    let ask = |cluster: &mut Cluster, cluster_id| {
        let request = Box::new(RowsRequest { table: "lease".into(), ..RowsRequest::default() });
        let slot = Slot::here();
        let filled = Arc::clone(&slot);
        let done = move |answer| filled.fill(answer, &mut WakeBatch::default());
        Call::Rows(cluster_id, request).serve(&handle.0, done);
        cluster.wait(Wait(slot))
    };
    assert!(matches!(ask(&mut cluster, own_id), Answer::Rows(page) if page.rows.len() == 1));
    assert_eq!(ask(&mut cluster, !own_id), Answer::NoRows(NoRows::Foreign));
    let alarm = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: handle.membership().me.0,
        alarm: AlarmType::Corrupt.into(),
    };
    cluster.propose(0, &Command::Alarm(alarm)).unwrap();
    assert_eq!(ask(&mut cluster, own_id), Answer::NoRows(NoRows::Unreadable));
}

#[test]
fn member_that_stalls_between_the_parts_of_a_revocation_gets_a_snapshot() {
    let mut config = config();
    config.store_limits.deletion_part_bytes = 200;
    let mut cluster = filled(3, &config);
    let leader = cluster.leader();
    for nth in 0..KEYS {
        let put = PutRequest { key: key(nth), lease: LEASE, ..PutRequest::default() };
        cluster.propose(leader, &Command::Put(put)).unwrap();
    }
    let follower = (leader + 1) % 3;
    cluster.pass_ms(6_000);
    spoil(&mut cluster, follower, &in_index(50));
    cluster.drops_repairs = true;
    submit(&mut cluster, &Command::LeaseRevoke(LeaseRevokeRequest { id: LEASE }));
    cluster.run_until(|cluster| is_stalled(cluster, follower));
    // No checkpoint may keep half of the revocation.
    cluster.pass_ms(6_000);
    cluster.crash(follower);
    cluster.shake_hands();
    assert_eq!(get(&cluster, follower, 0).unwrap(), "");
    cluster.drops_repairs = false;
    heal(&mut cluster);
    assert_eq!(cluster.snapshots_begun, 1);
}

fn add_role(name: &str) -> Command {
    Command::Auth(AuthCommand {
        change: Some(quorate_etcd_kv::auth::AuthChange::RoleAdd(name.into())),
    })
}

#[test]
fn members_that_cannot_read_their_records_at_the_start_heal_each_other() {
    let mut cluster = filled(3, &config());
    let leader = cluster.leader();
    cluster.propose(leader, &add_role("<a role>")).unwrap();
    cluster.pass_ms(6_000);
    spoil(&mut cluster, 0, b"<a role>");
    spoil(&mut cluster, 1, b"LEASED");
    spoil(&mut cluster, 2, b"authRevision");
    cluster.drops_repairs = true;
    cluster.pass_ms(5_000);
    assert!((0..3).all(|member| is_stalled(&cluster, member) && !cluster.handle(member).serves()));
    cluster.drops_repairs = false;
    heal(&mut cluster);
    assert_eq!((cluster.handle(1).0.lessor.lock().len(), cluster.snapshots_begun), (1, 0));
}

#[test]
fn any_table_file_of_a_member_may_be_lost() {
    for (path, _) in quorate_test_support::sweep(&tables(filled(3, &config()).disk(0)), 5) {
        let mut cluster = filled(3, &config());
        let disk = cluster.copy_disk(0);
        disk.put(path, b"");
        cluster.put_back(0, disk);
        cluster.shake_hands();
        submit(&mut cluster, &Command::LeaseRevoke(LeaseRevokeRequest { id: LEASE }));
        heal(&mut cluster);
    }
}

/// One member at a time gets bad blocks anywhere, among writes, compactions and crashes.
#[test]
fn random_damage_heals_under_load() {
    for seed in 0..quorate_test_support::cases(4, 300_u64) {
        let mut state = seed;
        let mut below = |bound: usize| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            usize::try_from(state >> 33).unwrap() % bound
        };
        let mut cluster = filled(3, &config());
        // Member 2 stays sound, so it has the state that the others must reach.
        for _ in 0..4 {
            let member = below(2);
            let disk = cluster.disk(member).crashed_copy(CrashStyle::LoseAll, 0);
            let files = tables(&disk);
            for _ in 0..=below(4) {
                let (path, bytes) = &files[below(files.len())];
                disk.flip(path, below(usize::try_from(*bytes).unwrap()) as u64, 1 << below(8));
            }
            cluster.put_back(member, disk);
            cluster.shake_hands();
            cluster.leader();
            for _ in 0..60 {
                let nth = below(KEYS);
                let id = LEASE + i64::try_from(below(3)).unwrap();
                let revision = cluster.handle(2).reader().revision() - 3;
                let command = match below(20) {
                    0 => Command::Compaction(CompactionRequest { revision, physical: false }),
                    1 | 2 => Command::LeaseGrant(LeaseGrantRequest { ttl: 6_000, id }),
                    3 => Command::LeaseRevoke(LeaseRevokeRequest { id }),
                    4..8 => {
                        Command::DeleteRange(DeleteRangeRequest { key: key(nth), ..<_>::default() })
                    }
                    8..12 => {
                        Command::Put(PutRequest { key: key(nth), lease: id, ..<_>::default() })
                    }
                    _ => put(nth),
                };
                cluster.handle(2).0.propose(&command, Scope::Anywhere, None);
                cluster.pass_ms(below(30) as u64);
                if below(40) == 0 {
                    cluster.crash(member);
                    cluster.shake_hands();
                }
            }
            heal(&mut cluster);
        }
    }
}
