//! An operator puts an older copy of a member's own data directory back.

use std::{path::Path, sync::Arc};

use quorate_etcd_api::{
    Front, Settings,
    backend::{Backend, MembersChange},
    handle::kv,
};
use quorate_etcd_kv::Command;
use quorate_etcd_member::ServerConfig;
use quorate_etcd_proto::etcdserverpb::{PutRequest, RangeRequest};
use quorate_host::RecoveredIdentity;
use quorate_node::PeerMessage;
use quorate_raft::{EntryId, Index, Message, Term};
use quorate_vfs::{CrashStyle, MemoryVfs, Vfs, read_at_most};

use crate::{ReplacementStatus, SYSTEM_GROUP, fate, needs_replacement, testing::Cluster};

fn put(cluster: &mut Cluster, member: usize, keys: std::ops::Range<u8>) {
    for key in keys {
        let request = PutRequest { key: vec![key].into(), ..PutRequest::default() };
        cluster.propose(member, &Command::Put(request)).unwrap();
    }
    cluster.pass_ms(200);
}

/// A cluster, its leader, a follower, and a copy of that one's disk that lacks the last moments.
fn with_young_copy(config: &ServerConfig) -> (Cluster, usize, usize, MemoryVfs) {
    let mut cluster = Cluster::new(3, config);
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    put(&mut cluster, leader, 0..5);
    let older = cluster.copy_disk(follower);
    put(&mut cluster, leader, 5..20);
    take_files(&older, cluster.disk(follower), "generation");
    (cluster, leader, follower, older)
}

/// Replaces a file or a folder of the data directory by that of another disk.
fn take_files(disk: &MemoryVfs, from: &MemoryVfs, part: &str) {
    let is_part = |path: &Path| path.iter().any(|name| name == part);
    for (path, _) in disk.files().iter().filter(|it| is_part(&it.0)) {
        disk.remove(path).unwrap();
    }
    for (path, _) in from.files().iter().filter(|it| is_part(&it.0)) {
        disk.put(path, &read_at_most(from, path, usize::MAX).unwrap());
    }
}

/// Starts a member on an old copy, and returns the text with which it ends.
fn end_of(cluster: &mut Cluster, member: usize, copy: MemoryVfs) -> String {
    cluster.put_back(member, copy);
    cluster.may_end = Some(member);
    cluster.run_until(|cluster| cluster.ended.is_some());
    let error = cluster.ended.as_ref().unwrap();
    assert!(needs_replacement(error) && !cluster.handle(member).serves(), "{error:#}");
    error.to_string()
}

/// Starts a member on an old copy that nobody can replace, and returns why it has no vote.
fn stay_of(cluster: &mut Cluster, member: usize, copy: MemoryVfs) -> String {
    cluster.put_back(member, copy);
    cluster.run_until(|cluster| cluster.handle(member).0.old_copy.is_without_vote());
    cluster.pass_ms(4_000);
    let why = finding(cluster, member, "entries-lost").unwrap();
    assert!(why.contains("Its log ends at") && !cluster.handle(member).serves(), "{why}");
    why
}

fn finding(cluster: &Cluster, member: usize, code: &str) -> Option<String> {
    let report = cluster.handle(member).0.metrics.subsystems.examine();
    report.findings.into_iter().find(|it| it.code == code).map(|it| it.what)
}

/// Three members whose first two were put back to snapshots from long before that of the third.
/// Only that one has the keys 1 to 4.
fn with_two_old_snapshots() -> Cluster {
    let mut cluster = Cluster::new(3, &ServerConfig::default());
    let leader = cluster.leader();
    put(&mut cluster, leader, 0..1);
    let copies = [0, 1].map(|member| cluster.copy_disk(member));
    put(&mut cluster, leader, 1..5);
    cluster.pass_ms(4_500);
    for (member, copy) in copies.into_iter().enumerate() {
        cluster.put_back(member, copy);
    }
    cluster.crash_all();
    cluster
}

/// Reports the connections between the members that are not cut off.
fn connect(cluster: &Cluster) {
    let up = || (0..3).filter(|it| !cluster.cut.contains(it)).map(|it| cluster.handle(it));
    for (one, other) in up().flat_map(|one| up().map(move |other| (one.clone(), other))) {
        if one.membership().me != other.membership().me {
            one.peer_connected(other.membership().me);
        }
    }
}

fn revisions(cluster: &Cluster) -> [i64; 3] {
    [0, 1, 2].map(|member| cluster.handle(member).reader().revision())
}

fn reports_lost_entries(cluster: &Cluster, member: usize) -> bool {
    finding(cluster, member, "entries-lost").is_some()
}

#[test]
fn old_copy_elects_no_leader_and_is_replaced_once_a_majority_is_back() {
    let mut cluster = Cluster::new(3, &ServerConfig::default());
    let leader = cluster.leader();
    let [old, behind] = [1, 2].map(|it| (leader + it) % 3);
    put(&mut cluster, leader, 0..1);
    let copy = cluster.copy_disk(old);
    cluster.crash(old);
    for (from, to) in [(old, behind), (behind, old)] {
        cluster.handle(from).peer_connected(cluster.handle(to).membership().me);
    }
    cluster.pass_ms(200);
    cluster.cut.insert(behind);
    put(&mut cluster, leader, 1..2);
    cluster.cut = [leader].into();
    cluster.crash(behind);
    assert!(stay_of(&mut cluster, old, copy).contains("has seen it in a later state"));
    assert_eq!(cluster.handle(behind).status().leader, None);
    assert!(reports_lost_entries(&cluster, behind));

    cluster.cut.clear();
    cluster.may_end = Some(old);
    cluster.run_until(|cluster| cluster.ended.is_some());
    assert!(needs_replacement(cluster.ended.as_ref().unwrap()));
    let leader = cluster.leader();
    put(&mut cluster, leader, 2..3);
    let config = cluster.config_mut(old).clone();
    let disk = Arc::new(cluster.copy_disk(old)) as _;
    let remains = RecoveredIdentity::find(&disk, &config.data_dir).unwrap();
    let status = |cluster: &Cluster| {
        let told = [cluster.handle(leader).roster()];
        fate(&remains, &config.initial_cluster[&config.name], &told).unwrap().0
    };
    cluster.handle(leader).replace(remains.identity.me, remains.directory);
    cluster.run_until(|it| matches!(status(it), ReplacementStatus::Replaced(_)));
    let ReplacementStatus::Replaced(successor) = status(&cluster) else { unreachable!() };
    cluster.go_on_as(old, successor);
    cluster.may_end = None;
    cluster.ended = None;
    cluster.shake_hands();
    cluster.run_until(|it| it.handle(old).reader().revision() == 4);
    assert!(!reports_lost_entries(&cluster, behind));
}

#[test]
fn leader_finds_a_copy_that_is_too_young_for_the_generations() {
    let (mut cluster, leader, follower, older) = with_young_copy(&ServerConfig::default());
    assert!(end_of(&mut cluster, follower, older).contains("lacks entries"));
    assert!(cluster.handle(follower).reader().revision() <= 6, "it took no further entry");
    assert!(reports_lost_entries(&cluster, leader));
}

#[test]
fn copy_of_a_running_member_is_found_without_its_leader() {
    let mut cluster = Cluster::new(3, &ServerConfig::default());
    let leader = cluster.leader();
    let follower = (leader + 1) % 3;
    put(&mut cluster, leader, 0..1);
    let copy = cluster.copy_disk(follower);
    put(&mut cluster, leader, 1..2);
    cluster.pass_ms(4_500);
    cluster.cut.insert(leader);
    cluster.crash((leader + 2) % 3);
    assert!(stay_of(&mut cluster, follower, copy).contains("has seen it in a later state"));
}

#[test]
fn first_member_believes_a_caller_that_joined_after_the_copy() {
    let mut cluster = Cluster::new(1, &ServerConfig::default());
    cluster.leader();
    put(&mut cluster, 0, 0..1);
    let copy = cluster.copy_disk(0);
    let peer_urls = vec!["http://m1:2380".to_owned()];
    let first = cluster.handle(0);
    let change = MembersChange::Add { peer_urls, is_learner: true, is_witness: false };
    cluster.wait(first.change_members_for(None, change)).unwrap();
    let second = cluster.join(0);
    cluster.pass_ms(4_500);
    cluster.cut.insert(second);
    cluster.put_back(0, copy);
    cluster.may_end = Some(0);
    let caller = cluster.handle(second);
    let evidence = caller.evidence_for(first.membership().me).unwrap();
    cluster.handle(0).take_evidence(caller.membership().me, &evidence, "m1:2380");
    cluster.run_until(|cluster| cluster.ended.is_some());
    assert!(needs_replacement(&cluster.start_without(0, &[]).unwrap_err()));
    assert!(needs_replacement(&cluster.ended.unwrap()));
}

#[test]
fn only_voter_yields_to_its_learner_only_if_that_was_promoted_since() {
    for is_promoted in [false, true] {
        let mut cluster = Cluster::new(1, &ServerConfig::default());
        cluster.leader();
        let peer_urls = vec!["http://m1:2380".to_owned()];
        let first = cluster.handle(0);
        let change = MembersChange::Add { peer_urls, is_learner: true, is_witness: false };
        cluster.wait(first.change_members_for(None, change)).unwrap();
        let second = cluster.join(0);
        cluster.run_until(|it| it.handle(second).serves());
        let copy = cluster.copy_disk(0);
        if is_promoted {
            let change = MembersChange::Promote(cluster.handle(second).membership().me.0);
            cluster.wait(first.change_members_for(None, change)).unwrap();
        }
        put(&mut cluster, 0, 0..1);
        cluster.pass_ms(4_500);
        cluster.cut.insert(second);
        cluster.put_back(0, copy);
        cluster.run_until(|it| it.handle(0).serves());
        cluster.cut.clear();
        cluster.may_end = Some(0);
        cluster.handle(0).peer_connected(cluster.handle(second).membership().me);
        cluster.pass_ms(1_000);
        assert_eq!(cluster.ended.is_some(), is_promoted);
    }
}

#[test]
fn copy_of_the_only_voter_answers_no_call_that_a_follower_passes_on() {
    let mut cluster = Cluster::new(1, &ServerConfig::default());
    cluster.leader();
    let peer_urls = vec!["http://m1:2380".to_owned()];
    let first = cluster.handle(0);
    let change = MembersChange::Add { peer_urls, is_learner: true, is_witness: false };
    cluster.wait(first.change_members_for(None, change)).unwrap();
    let copy = cluster.copy_disk(0);
    let second = cluster.join(0);
    let follower = cluster.handle(second);
    cluster.run_until(|_| follower.serves());
    cluster.wait(follower.lease_time_to_live(1)).unwrap();
    cluster.pass_ms(4_500);
    cluster.cut.insert(second);
    cluster.put_back(0, copy);
    cluster.run_until(|it| it.handle(0).serves());
    cluster.shake_hands();
    cluster.cut.clear();
    assert_eq!(follower.status().leader, Some(first.membership().me.0));
    assert!(cluster.wait(follower.lease_time_to_live(1)).is_err());
}

#[test]
fn snapshots_of_different_times_serve_the_newest_data_once_all_voters_run() {
    let mut cluster = with_two_old_snapshots();
    cluster.cut = [1].into();
    connect(&cluster);
    cluster.pass_ms(4_000);
    assert!(cluster.handle(0).0.old_copy.is_without_vote());
    assert_eq!(cluster.handle(2).status().leader, None);
    cluster.crash(0);
    cluster.cut.clear();
    connect(&cluster);
    cluster.run_until(|it| {
        (0..3).map(|n| it.handle(n)).all(|it| it.serves() && !it.0.old_copy.is_old())
    });
    assert_eq!(revisions(&cluster), [6; 3]);
    cluster.pass_ms(200);
    assert!((0..3).all(|member| !reports_lost_entries(&cluster, member)));

    cluster.crash_all();
    cluster.cut = [1].into();
    connect(&cluster);
    cluster.run_until(|it| it.handle(0).serves());
}

#[test]
fn late_member_ends_no_majority_and_keeps_its_own_writes() {
    for restarts in [false, true] {
        let mut cluster = with_two_old_snapshots();
        cluster.cut = [2].into();
        let leader = cluster.leader();
        put(&mut cluster, leader, 10..11);
        if restarts {
            cluster.pass_ms(2_200);
            cluster.crash_all();
        }
        cluster.cut.clear();
        connect(&cluster);
        cluster.pass_ms(3_000);
        let leader = cluster.leader();
        let late = cluster.handle(2);
        let log_end = |cluster: &Cluster| cluster.members[2].raft.view(SYSTEM_GROUP).unwrap().last;
        let before = log_end(&cluster);
        put(&mut cluster, leader, 11..12);
        assert_eq!((&revisions(&cluster)[..2], log_end(&cluster)), (&[4, 4][..], before));
        assert!(!late.serves() && !reports_lost_entries(&cluster, 2));
        let named = format!("Member {:x} has another log", late.membership().me.0);
        for member in 0..3 {
            assert!(finding(&cluster, member, "log-conflict").unwrap().starts_with(&named));
        }
    }
}

#[test]
fn copies_from_just_before_a_new_term_are_noticed() {
    let mut cluster = Cluster::new(3, &ServerConfig::default());
    let leader = cluster.leader();
    put(&mut cluster, leader, 0..1);
    cluster.pass_ms(4_500);
    // The periodic step is now two seconds away.
    put(&mut cluster, leader, 1..2);
    cluster.pass_ms(200);
    let newest = (leader + 1) % 3;
    let copies = [leader, (leader + 2) % 3].map(|member| (member, cluster.copy_disk(member)));
    cluster.handle(leader).0.replica.transfer_leader(cluster.handle(newest).membership().me);
    cluster.run_until(|it| it.handle(newest).0.replica.status.leads().is_some());
    put(&mut cluster, newest, 2..4);
    cluster.pass_ms(200);
    for (member, copy) in copies {
        cluster.put_back(member, copy);
    }
    cluster.crash_all();
    cluster.cut = [newest].into();
    let leader = cluster.leader();
    put(&mut cluster, leader, 10..20);
    cluster.cut.clear();
    connect(&cluster);
    cluster.pass_ms(2_000);
    assert!(finding(&cluster, newest, "log-conflict").unwrap().contains("has another log"));
    assert!(!cluster.handle(newest).serves());
}

#[test]
fn member_that_went_on_with_an_old_copy_ignores_the_newest_without_that_copy() {
    let mut cluster = Cluster::new(3, &ServerConfig::default());
    let newest = cluster.leader();
    let [old, behind] = [1, 2].map(|it| (newest + it) % 3);
    put(&mut cluster, newest, 0..1);
    cluster.pass_ms(4_500);
    let copy = cluster.copy_disk(old);
    cluster.cut = [behind].into();
    put(&mut cluster, newest, 1..5);
    cluster.pass_ms(4_500);
    cluster.put_back(old, copy);
    cluster.crash_all();
    cluster.cut = [newest].into();
    let leader = cluster.leader();
    // No step is stored before the crash.
    cluster.holds_jobs = true;
    put(&mut cluster, leader, 10..11);
    cluster.crash_all();
    cluster.holds_jobs = false;
    cluster.cut = [old].into();
    connect(&cluster);
    cluster.pass_ms(3_000);
    for member in [newest, behind] {
        assert!(finding(&cluster, member, "log-conflict").unwrap().contains("ignore each other"));
        assert_eq!(cluster.handle(member).status().leader, None);
    }
    cluster.cut.clear();
    connect(&cluster);
    cluster.run_until(|it| it.handle(behind).serves() && it.handle(old).serves());
    assert_eq!(revisions(&cluster)[behind], 3);
}

#[test]
fn copies_of_all_members_from_one_moment_run() {
    let mut cluster = Cluster::new(3, &ServerConfig::default());
    let leader = cluster.leader();
    put(&mut cluster, leader, 0..5);
    cluster.pass_ms(2_100);
    let copies = [0, 1, 2].map(|member| cluster.copy_disk(member));
    cluster.crash_all();
    let leader = cluster.leader();
    put(&mut cluster, leader, 5..9);
    for (member, copy) in copies.into_iter().enumerate() {
        cluster.put_back(member, copy);
    }
    cluster.crash_all();
    cluster.run_until(|it| (0..3).all(|member| it.handle(member).serves()));
    assert_eq!(cluster.handle(0).reader().revision(), 6);
}

#[test]
fn state_that_is_newer_than_the_log_has_its_member_replaced() {
    let (mut cluster, _, follower, older) = with_young_copy(&ServerConfig::default());
    cluster.handle(follower).stop_apply();
    cluster.run_until(|it| !it.members[follower].apply.is_ready());
    let newer = cluster.disk(follower).crashed_copy(CrashStyle::KeepAll, 0);
    take_files(&newer, &older, "wal");
    let config = cluster.config_mut(follower).clone();
    let error = crate::testing::try_start(Arc::new(newer), &Arc::default(), config).unwrap_err();
    assert!(error.to_string().contains("don't belong together"), "{error:#}");
    assert!(needs_replacement(&error));
    let unmounted = cluster.start_without(follower, &["state"]).unwrap_err();
    assert!(!needs_replacement(&unmounted), "{unmounted:#}");
}

/// A power cut may cost such a member anything, so it gets the entries again.
#[test]
fn member_without_syncs_is_reported_and_catches_up() {
    let config = ServerConfig { unsafe_no_fsync: true, ..ServerConfig::default() };
    let (mut cluster, leader, follower, older) = with_young_copy(&config);
    cluster.put_back(follower, older);
    cluster.pass_ms(500);
    assert_eq!(cluster.leader(), leader, "the leader that it had acknowledged to still leads");
    let revisions = [leader, follower].map(|member| cluster.handle(member).reader().revision());
    assert_eq!(revisions, [21, 21]);
    for member in [leader, follower] {
        let status = cluster.handle(member).status();
        assert!(status.errors.is_empty(), "it serves: {:?}", status.errors);
        let expected = "an older copy of its data directory was put back";
        assert!(status.warnings.iter().any(|warning| warning.contains(expected)), "{member}");
    }
}

#[test]
fn member_with_a_conflict_answers_no_read() {
    let (mut cluster, leader, follower, _) = with_young_copy(&ServerConfig::default());
    let handle = cluster.handle(follower);
    cluster.wait(handle.read_barrier()).unwrap();
    let front = Front::new(handle.clone(), Settings::default(), Arc::default());
    let get = RangeRequest { key: "k".into(), serializable: true, ..RangeRequest::default() };
    cluster.wait(kv::range(&front, get.clone())).unwrap();
    // A leader of the next term has another second entry.
    let term = Term(handle.raft_term() + 1);
    let prev = EntryId { term, index: Index(2) };
    let message =
        Message::AppendEntries { term, prev, entries: Vec::new(), commit: Index(0), round: 0 };
    let from = cluster.handle(leader).membership().me;
    handle.take_peer_message(from, PeerMessage::Raft { group: SYSTEM_GROUP, message });
    cluster.pass_ms(11_000);
    let error = cluster.wait(handle.read_barrier()).unwrap_err();
    assert!(error.to_string().contains("its log conflicts"), "{error}");
    assert_eq!(cluster.wait(kv::range(&front, get)).unwrap_err().to_string(), error.to_string());
    assert!(handle.status().errors[0].contains("only copy"));
    cluster.wait(cluster.handle(leader).read_barrier()).unwrap();
}
