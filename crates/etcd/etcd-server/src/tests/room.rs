//! Full disks: who pauses, and when the cluster refuses growth.

use std::{
    pin::Pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Context, Waker},
};

use bytes::Bytes;
use quorate_duties::{FULL_DISKS_ALARM_ID, ProcessHealth};
use quorate_etcd_api::{
    Front, Settings,
    backend::{Backend, MembersChange, ServerError},
    handle::{kv, watch::WatchSession},
};
use quorate_etcd_kv::{Command, RequestError};
use quorate_etcd_member::{DiskSettings, ServerConfig};
use quorate_etcd_proto::etcdserverpb::{
    AlarmRequest, CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, WatchRequest,
};
use quorate_host::{
    Waiter,
    oneshot::{Slot, Wait},
};
use quorate_node::PeerMessage;
use quorate_raft::NodeId;
use tokio_stream::Stream;

use crate::SYSTEM_GROUP;
use crate::messages::Answer;
use crate::testing::Cluster;

const RESERVE: u64 = 80_000;
/// Free bytes.
const AMPLE: u64 = 1 << 40;
const LOW: u64 = RESERVE + RESERVE / 2;
pub(super) const FULL: u64 = RESERVE - 1;
const EXHAUSTED: u64 = RESERVE / 4;
const SPENT: u64 = 0;

/// Connected members that serve, each with a disk of its own. The leader is the first in the list.
pub(super) fn serving<const N: usize>(config: &ServerConfig) -> (Cluster, [usize; N]) {
    let mut cluster = Cluster::new(N, config);
    for number in 0..N {
        cluster.config_mut(number).disk = DiskSettings::default();
    }
    cluster.crash_all();
    connect(&cluster);
    cluster.run_until(|cluster| (0..N).all(|it| cluster.handle(it).serves()));
    let leader = cluster.leader();
    (cluster, std::array::from_fn(|nth| (leader + nth) % N))
}

fn connect(cluster: &Cluster) {
    cluster.shake_hands();
    let all = 0..cluster.members.len();
    for (one, other) in all.clone().flat_map(|one| all.clone().map(move |other| (one, other))) {
        if one != other {
            cluster.handle(one).peer_connected(id(cluster, other));
        }
    }
}

pub(super) fn id(cluster: &Cluster, number: usize) -> NodeId {
    cluster.handle(number).membership().me
}

/// Has the member measure so many free bytes.
fn leave(cluster: &Cluster, number: usize, free_bytes: u64) {
    let handle = cluster.handle(number);
    handle.0.config.disk.keys.observe(free_bytes, RESERVE);
    handle.note_call();
    handle.disk_measured(false);
}

fn is_paused(cluster: &Cluster, number: usize) -> bool {
    cluster.handle(number).0.replica.is_paused()
}

/// Leaves the member so many free bytes, and waits for its pause.
pub(super) fn pause(cluster: &mut Cluster, number: usize, free_bytes: u64) {
    leave(cluster, number, free_bytes);
    cluster.run_until(|cluster| is_paused(cluster, number));
}

fn alarms(cluster: &Cluster, number: usize) -> Vec<u64> {
    cluster.handle(number).reader().alarms().unwrap().iter().map(|it| it.member_id).collect()
}

fn await_alarms(cluster: &mut Cluster, number: usize, expected: &[u64]) {
    cluster.run_until(|cluster| alarms(cluster, number) == expected);
}

pub(super) fn put(cluster: &mut Cluster, number: usize, key: u8) -> Result<(), ServerError> {
    let value = vec![key; 1_000].into();
    let request = PutRequest { key: vec![b'k', key].into(), value, ..PutRequest::default() };
    cluster.propose(number, &Command::Put(request)).map(drop)
}

/// Puts for three seconds, none of which may fail.
fn keep_putting(cluster: &mut Cluster, number: usize) {
    for key in 0..60 {
        put(cluster, number, key).unwrap();
        cluster.pass_ms(50);
    }
}

/// Deletes all keys, and compacts the history.
fn delete_all(cluster: &mut Cluster, number: usize) {
    let all = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
    cluster.propose(number, &Command::DeleteRange(all)).unwrap();
    let revision = cluster.handle(number).reader().revision();
    let compaction = CompactionRequest { revision, physical: false };
    cluster.propose(number, &Command::Compaction(compaction)).unwrap();
}

fn catch_up(cluster: &mut Cluster, number: usize, with: usize) {
    let revision = cluster.handle(with).reader().revision();
    cluster.run_until(|cluster| cluster.handle(number).serves());
    assert_eq!(cluster.handle(number).reader().revision(), revision);
}

fn codes(cluster: &Cluster, number: usize) -> Vec<String> {
    let findings = cluster.handle(number).0.metrics.subsystems.examine().findings;
    findings.into_iter().map(|it| it.code).collect()
}

fn last_index(cluster: &Cluster, number: usize) -> u64 {
    cluster.members[number].raft.view(SYSTEM_GROUP).unwrap().last.index.0
}

#[test]
fn full_follower_pauses_and_catches_up_by_a_snapshot() {
    let config =
        ServerConfig { snapshot_count: 20, snapshot_catchup_entries: 5, ..ServerConfig::default() };
    let (mut cluster, [leader, sound, full]) = serving(&config);
    pause(&mut cluster, full, FULL);
    let paused_at = last_index(&cluster, full);
    for _ in 0..4 {
        keep_putting(&mut cluster, sound);
    }
    let view = cluster.members[leader].raft.view(SYSTEM_GROUP).unwrap();
    assert!(view.compacted.index.0 > paused_at, "the leader keeps its log");
    assert_eq!(cluster.handle(leader).0.replica.snapshots_sent(), 0);
    assert_eq!(last_index(&cluster, full), paused_at);
    let found = codes(&cluster, full);
    let has = |code: &str| found.iter().any(|it| it == code);
    assert!(has("member-paused") && !has("no-leader") && !has("catching-up"), "{found:?}");

    leave(&cluster, full, AMPLE);
    assert!(!cluster.handle(full).serves());
    catch_up(&mut cluster, full, sound);
    assert!(!codes(&cluster, full).contains(&"member-paused".to_owned()));
    cluster.run_until(|it| it.members.iter().all(|it| it.handle.0.room.lock().exchange.is_none()));
}

#[test]
fn full_leader_hands_over_to_a_member_with_room() {
    let (mut cluster, [leader, first, sound, _, last]) = serving(&ServerConfig::default());
    pause(&mut cluster, last, FULL);
    let began_ms = cluster.now_ms();
    leave(&cluster, leader, SPENT);
    cluster
        .run_until(|it| it.handle(sound).status().leader.is_some_and(|at| at != id(it, leader).0));
    assert!(cluster.now_ms() - began_ms < 50);
    keep_putting(&mut cluster, first);
    assert!(is_paused(&cluster, leader) && is_paused(&cluster, last));
    assert!(cluster.handle(leader).0.replica.holds_checkpoints());
    assert!(!cluster.handle(last).0.replica.holds_checkpoints());
    leave(&cluster, leader, AMPLE);
    catch_up(&mut cluster, leader, first);
    assert!(!cluster.handle(leader).0.replica.holds_checkpoints());
}

#[test]
fn paused_member_keeps_no_client_waiting() {
    let (mut cluster, [_, _, full]) = serving(&ServerConfig::default());
    let handle = cluster.handle(full);
    let front = Arc::new(Front::new(handle.clone(), Settings::default(), Arc::default()));
    let requests = tokio_stream::pending::<Result<WatchRequest, ServerError>>();
    let mut watch = WatchSession::new(&front, requests);
    let mut cx = Context::from_waker(Waker::noop());
    assert!(Pin::new(&mut watch).poll_next(&mut cx).is_pending());
    pause(&mut cluster, full, FULL);
    let began_ms = cluster.now_ms();
    let get = RangeRequest { key: "k".into(), ..RangeRequest::default() };
    let is_refused = |error| matches!(error, ServerError::CatchingUp(why) if why.contains("full"));
    assert!(handle.catching_up().is_some());
    cluster.wait(kv::range(&front, RangeRequest { serializable: true, ..get.clone() })).unwrap();
    cluster.wait(handle.ready()).unwrap();
    assert!(is_refused(cluster.wait(kv::range(&front, get)).unwrap_err()));
    let request = PutRequest { key: "k".into(), ..PutRequest::default() };
    assert!(is_refused(cluster.wait(kv::put(&front, request)).unwrap_err()));
    assert!(is_refused(cluster.wait(handle.leases_renew(vec![1])).unwrap_err()));
    let ended = cluster.wait(std::future::poll_fn(|cx| Pin::new(&mut watch).poll_next(cx)));
    assert!(is_refused(ended.unwrap().unwrap_err()));
    assert_eq!(cluster.now_ms(), began_ms);
    // These two had been admitted before the pause.
    let read = Slot::here();
    handle.0.replica.read(Waiter::Task(Arc::clone(&read)));
    cluster.wait(Wait(read)).unwrap_err();
    assert!(matches!(put(&mut cluster, full, 1), Err(ServerError::Timeout)));
    assert!(cluster.now_ms() - began_ms < 500);
}

#[test]
fn full_member_takes_no_backlog_after_a_restart() {
    let (mut cluster, [leader, _, full]) = serving(&ServerConfig::default());
    pause(&mut cluster, full, FULL);
    keep_putting(&mut cluster, leader);
    cluster.crash(full);
    let recovered = last_index(&cluster, full);
    leave(&cluster, full, FULL);
    keep_putting(&mut cluster, leader);
    assert_eq!(last_index(&cluster, full), recovered);
    // Its state may be older than its start.
    let handle = cluster.handle(full);
    let asked_ms = cluster.now_ms();
    assert!(matches!(cluster.wait(handle.ready()), Err(ServerError::CatchingUp(_))));
    assert_eq!(cluster.now_ms(), asked_ms);
    leave(&cluster, full, AMPLE);
    catch_up(&mut cluster, full, leader);
}

#[test]
fn paused_member_returns_when_another_fails() {
    for fails in 0..2 {
        let (mut cluster, members) = serving::<3>(&ServerConfig::default());
        let [down, sound, full] = [members[fails], members[1 - fails], members[2]];
        pause(&mut cluster, full, EXHAUSTED);
        keep_putting(&mut cluster, sound);
        cluster.cut.insert(down);
        await_alarms(&mut cluster, sound, &[FULL_DISKS_ALARM_ID]);
        let refused = put(&mut cluster, sound, 1);
        assert!(matches!(refused, Err(ServerError::Request(RequestError::NoSpace))), "{refused:?}");
        delete_all(&mut cluster, full);
        cluster.cut.clear();
        await_alarms(&mut cluster, sound, &[]);
        cluster.run_until(|cluster| is_paused(cluster, full));
        keep_putting(&mut cluster, sound);
    }
}

#[test]
fn member_that_stands_in_uses_half_of_its_reserve_before_the_alarm() {
    let (mut cluster, [leader, down, full]) = serving(&ServerConfig::default());
    pause(&mut cluster, full, FULL);
    cluster.cut.insert(down);
    cluster.run_until(|cluster| cluster.handle(full).serves());
    keep_putting(&mut cluster, leader);
    keep_putting(&mut cluster, full);
    leave(&cluster, full, EXHAUSTED);
    await_alarms(&mut cluster, leader, &[FULL_DISKS_ALARM_ID]);
    leave(&cluster, full, FULL);
    cluster.pass_ms(1_000);
    assert_eq!(alarms(&cluster, leader), [FULL_DISKS_ALARM_ID], "the alarm flaps");
}

#[test]
fn member_redirects_from_the_moment_of_its_pause() {
    let (mut cluster, [_, _, full]) = serving(&ServerConfig::default());
    let handle = cluster.handle(full);
    handle.0.redirect.has_port.store(true, Relaxed);
    leave(&cluster, full, FULL);
    cluster.run_until(|_| !handle.serves());
    assert!(handle.redirects());
    leave(&cluster, full, AMPLE);
    cluster.run_until(|_| !handle.redirects());
    assert!(handle.serves());
}

#[test]
fn member_that_resumes_without_a_majority_still_answers_from_its_state() {
    let (mut cluster, [leader, other, full]) = serving(&ServerConfig::default());
    pause(&mut cluster, full, FULL);
    cluster.cut.insert(leader);
    cluster.run_until(|cluster| !is_paused(cluster, full));
    cluster.cut.insert(other);
    let handle = cluster.handle(full);
    cluster.run_until(|_| handle.status().leader.is_none());
    cluster.wait(handle.ready()).unwrap();
    assert!(!handle.serves());
}

#[test]
fn member_that_is_behind_on_a_spent_disk_stays_paused() {
    let (mut cluster, [leader, down, full]) = serving(&ServerConfig::default());
    pause(&mut cluster, full, SPENT);
    cluster.cut.insert(down);
    cluster.pass_ms(5_000);
    assert!(is_paused(&cluster, full));
    cluster.cut.clear();
    cluster.pass_ms(3_000);
    keep_putting(&mut cluster, leader);
}

#[test]
fn disks_that_fill_one_after_another_all_get_the_deletions() {
    let (mut cluster, all @ [first, second, third]) = serving(&ServerConfig::default());
    pause(&mut cluster, first, FULL);
    keep_putting(&mut cluster, third);
    leave(&cluster, second, FULL);
    leave(&cluster, third, FULL);
    await_alarms(&mut cluster, first, &[FULL_DISKS_ALARM_ID]);
    // No start finds them waiting for each other.
    cluster.crash_all();
    for number in all {
        leave(&cluster, number, EXHAUSTED);
    }
    cluster.run_until(|cluster| all.iter().all(|it| cluster.handle(*it).serves()));
    delete_all(&mut cluster, first);
    cluster.pass_ms(3_000);
    for number in all {
        catch_up(&mut cluster, number, first);
        assert_eq!(alarms(&cluster, number), [FULL_DISKS_ALARM_ID]);
    }
    for number in all {
        leave(&cluster, number, AMPLE);
    }
    await_alarms(&mut cluster, first, &[]);
}

#[test]
fn member_goes_on_for_a_while_if_the_other_disks_are_low_too() {
    let (mut cluster, [leader, other, full]) = serving(&ServerConfig::default());
    leave(&cluster, other, LOW);
    leave(&cluster, full, FULL);
    keep_putting(&mut cluster, leader);
    keep_putting(&mut cluster, full);
    catch_up(&mut cluster, full, leader);
    pause(&mut cluster, full, RESERVE / 2);
    keep_putting(&mut cluster, leader);
}

#[test]
fn paused_member_takes_the_deletions_that_free_its_disk() {
    let (mut cluster, [leader, _, full]) = serving(&ServerConfig::default());
    keep_putting(&mut cluster, leader);
    pause(&mut cluster, full, FULL);
    delete_all(&mut cluster, leader);
    let handle = cluster.handle(full);
    cluster.run_until(|_| handle.0.state.sizes.live.load(Relaxed) < RESERVE / 4);
}

#[test]
fn alarm_does_not_outlive_a_full_member() {
    let (mut cluster, [leader, _, full, second, third]) = serving(&ServerConfig::default());
    cluster.cut.extend([second, third]);
    leave(&cluster, full, EXHAUSTED);
    await_alarms(&mut cluster, leader, &[FULL_DISKS_ALARM_ID]);
    // The members that return have never heard of it.
    cluster.crash_all();
    cluster.cut = [full].into();
    await_alarms(&mut cluster, leader, &[FULL_DISKS_ALARM_ID]);
    await_alarms(&mut cluster, leader, &[]);
    keep_putting(&mut cluster, leader);
}

#[test]
fn paused_member_can_be_removed() {
    let (mut cluster, [leader, sound, full]) = serving(&ServerConfig::default());
    pause(&mut cluster, full, FULL);
    keep_putting(&mut cluster, sound);
    keep_putting(&mut cluster, sound);
    let handle = cluster.handle(leader);
    let removal = MembersChange::Remove(id(&cluster, full).0);
    cluster.wait(handle.change_members(removal)).unwrap();
    keep_putting(&mut cluster, sound);
}

/// Adds a member, whose disk then fills.
fn add_full(cluster: &mut Cluster, is_learner: bool, is_witness: bool) -> usize {
    let peer_urls = vec![format!("http://m{}:2380", cluster.members.len())];
    let leader = cluster.leader();
    let handle = cluster.handle(leader);
    cluster.pass_ms(6_000);
    let change = MembersChange::Add { peer_urls, is_learner, is_witness };
    cluster.wait(handle.change_members(change)).unwrap();
    let added = cluster.join(leader);
    cluster.config_mut(added).disk = DiskSettings::default();
    cluster.crash(added);
    connect(cluster);
    let new = id(cluster, added);
    cluster.run_until(|it| it.handle(added).0.replica.members().is_voter(new) != is_learner);
    cluster.run_until(|it| it.handle(added).serves());
    leave(cluster, added, FULL);
    added
}

#[test]
fn full_learner_raises_no_alarm_and_keeps_half_of_its_reserve() {
    let (mut cluster, [voter]) = serving(&ServerConfig::default());
    let learner = add_full(&mut cluster, true, false);
    keep_putting(&mut cluster, voter);
    assert!(is_paused(&cluster, learner));
    leave(&cluster, voter, FULL);
    await_alarms(&mut cluster, learner, &[FULL_DISKS_ALARM_ID]);
    pause(&mut cluster, learner, EXHAUSTED);
}

#[test]
fn full_witness_that_is_needed_raises_no_alarm() {
    let (mut cluster, [leader, other]) = serving(&ServerConfig::default());
    let witness = add_full(&mut cluster, false, true);
    cluster.run_until(|cluster| is_paused(cluster, witness));
    cluster.cut.insert(other);
    cluster.run_until(|cluster| cluster.handle(witness).serves());
    keep_putting(&mut cluster, leader);
}

#[test]
fn paused_member_votes_if_the_others_elect_no_leader() {
    let (mut cluster, [leader, sound, full]) = serving(&ServerConfig::default());
    pause(&mut cluster, full, FULL);
    // The two have room and go on reporting, but cannot lead.
    for number in [leader, sound] {
        cluster.handle(number).0.replica.pause();
    }
    cluster.run_until(|cluster| !is_paused(cluster, full));
}

/// Has `old`, which is cut off, answer the others as release 0.5.0 with these findings does.
fn answer_as_old_release(cluster: &mut Cluster, old: usize, codes: &[&str]) {
    let mut process = ProcessHealth::default();
    let finding =
        quorate_duties::codes::space::DISK_FULL.finding(quorate_duties::Severity::Note, "");
    process.health.findings = (codes.iter())
        .map(|code| quorate_duties::HealthFinding { code: (*code).to_owned(), ..finding.clone() })
        .collect();
    let findings = Answer::Inspected(Bytes::from(serde_json::to_vec(&process).unwrap()));
    for _ in 0..20 {
        cluster.pass_ms(200);
        for member in (0..3).filter(|it| *it != old) {
            for (call, answer) in [(u64::MAX - 1, &Answer::TryAgain), (u64::MAX - 2, &findings)] {
                let reply = PeerMessage::ServiceReply { id: call, body: answer.encode() };
                cluster.handle(member).take_peer_message(id(cluster, old), reply);
            }
        }
    }
}

#[test]
fn member_of_an_old_release_does_not_count_as_room() {
    let (mut cluster, [leader, full, old]) = serving(&ServerConfig::default());
    cluster.cut.insert(old);
    leave(&cluster, full, FULL);
    answer_as_old_release(&mut cluster, old, &[]);
    assert!(!is_paused(&cluster, full));
    assert_eq!(alarms(&cluster, leader), [FULL_DISKS_ALARM_ID]);
}

#[test]
fn alarm_with_a_members_id_ends_with_it_only_if_it_was_for_its_disk() {
    for (codes, stays) in
        [(&["disk-full"][..], false), (&[], true), (&["disk-full", "quota-low"], true)]
    {
        let (mut cluster, [leader, _, old]) = serving(&ServerConfig::default());
        cluster.pass_ms(400);
        cluster.cut.insert(old);
        let member_id = id(&cluster, old).0;
        let raise = Command::Alarm(AlarmRequest { action: 1, member_id, alarm: 1 });
        cluster.propose(leader, &raise).unwrap();
        answer_as_old_release(&mut cluster, old, codes);
        assert_eq!(alarms(&cluster, leader), [member_id]);
        if codes.is_empty() {
            // The disk fills after an operator has raised the alarm.
            answer_as_old_release(&mut cluster, old, &["disk-full"]);
        }
        cluster.pass_ms(5_000);
        assert_eq!(alarms(&cluster, leader).len(), usize::from(stays), "{codes:?}");
    }
}

#[test]
fn member_does_not_pause_before_it_has_cleared_its_old_alarm() {
    let (mut cluster, [leader, _, full]) = serving(&ServerConfig::default());
    let handle = cluster.handle(full);
    handle.0.config.disk.keys.observe(FULL, RESERVE);
    handle.disk_measured(true);
    keep_putting(&mut cluster, leader);
    assert!(!is_paused(&cluster, full));
    pause(&mut cluster, full, FULL);
}

#[test]
fn reports_of_strangers_are_bounded() {
    let (cluster, [only]) = serving(&ServerConfig::default());
    leave(&cluster, only, FULL);
    let handle = cluster.handle(only);
    for stranger in 1..2_000 {
        let reply = PeerMessage::ServiceReply { id: u64::MAX - 1, body: Bytes::new() };
        handle.take_peer_message(NodeId(stranger), reply);
    }
    assert_eq!(handle.0.room.lock().exchange.as_ref().unwrap().heard.len(), 1_024);
}
