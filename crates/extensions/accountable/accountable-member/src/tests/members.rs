//! Commands, calls and handshakes at whole members.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::SeqCst},
};

use prost::Message as _;
use quorate_accountable::{PeerAnomaly, RegistryChange};
use quorate_engine::{Batch, Durability, Engine, MemoryEngine, Table};
use quorate_etcd_api::backend::{Backend, MembersChange, ServerError};
use quorate_etcd_kv::{Command, MemberInfo, RequestError, Store};
use quorate_etcd_proto::etcdserverpb::{AlarmRequest, PutRequest, RequestOp, TxnRequest};
use quorate_etcd_server::{
    ServerConfig,
    testing::{self, Cluster, Internals, MS},
};
use quorate_node::{Admission, DirectoryId, PeerInfo};
use quorate_raft::NodeId;

use super::{account, in_mode, put};
use crate::{
    ACCOUNT_MODE, AccountHandle,
    screen::{commands::*, hearsay::STRANGERS_MAX},
};

pub(super) fn accountable(size: usize) -> (Cluster, usize) {
    let config = in_mode(ServerConfig::default());
    let mut cluster = Cluster::new(size, &config);
    let leader = cluster.leader();
    (cluster, leader)
}

pub(super) fn is_ignored<T>(reply: &Result<T, ServerError>) -> bool {
    matches!(reply, Err(ServerError::Request(RequestError::TooManyOps)))
}

#[test]
fn commands_beyond_fixed_limits_stay_out_of_the_log() {
    let txn = |count| {
        Command::Txn(TxnRequest {
            success: vec![RequestOp::default(); count],
            ..Default::default()
        })
    };
    let note = |bytes| {
        Command::MemberInfo(MemberInfo { peer_urls: vec!["x".repeat(bytes)], ..Default::default() })
    };
    let taken = |command: Command| version_of(&command.encode()).is_some();
    let bytes = SCREENED_COMMAND_BYTES_MAX;
    let operations = SCREENED_OPERATIONS_MAX;
    assert!(taken(put("k", bytes - 20)) && !taken(put("k", bytes)), "{bytes} bytes");
    assert!(taken(txn(operations)) && !taken(txn(operations + 1)), "{operations} operations");
    assert!(taken(note(MEMBER_NOTE_BYTES_MAX - 9)) && !taken(note(MEMBER_NOTE_BYTES_MAX)));
}

#[test]
fn records_of_members_and_alarms_are_bounded() {
    let info = |id| MemberInfo { id, is_gone: true, ..MemberInfo::default() };
    let alarm = |member_id| Command::Alarm(AlarmRequest { action: 1, member_id, alarm: 1 });
    let mut engine = MemoryEngine::new();
    let mut rows = Batch::new();
    for id in 1..=MEMBER_ROWS_MAX as u64 {
        rows.put(Table("member_info"), id.to_be_bytes(), info(id).encode_to_vec());
    }
    for id in 1..=ALARM_ROWS_MAX as u64 {
        rows.put(Table("alarm"), [&1_i32.to_be_bytes()[..], &id.to_be_bytes()].concat(), []);
    }
    engine.commit(rows, Durability::Relaxed).unwrap();
    let full = Store::open(Box::new(engine)).unwrap().reader();
    let empty = Store::open(Box::new(MemoryEngine::new())).unwrap().reader();
    for id in [0, 1] {
        for command in [Command::MemberInfo(info(id)), alarm(id)] {
            let guarded = Guarded::of(&command.encode()).unwrap();
            let allowed = [&empty, &full].map(|state| guarded.is_allowed(state, true).unwrap());
            assert_eq!(allowed, [true, id == 1], "{command:?}");
        }
    }
}

#[test]
fn small_command_cannot_rewrite_large_values_once_the_mode_is_fixed() {
    let (mut cluster, leader) = accountable(1);
    let handle = cluster.handle(leader);
    let bytes = usize::try_from(REWRITTEN_BYTES_MAX).unwrap();
    let keep =
        Command::Put(PutRequest { key: "k".into(), ignore_value: true, ..Default::default() });
    let fix = Command::Accountable(RegistryChange::Register(Vec::new()).encode().into());
    for command in [put("k", bytes + 1), keep.clone(), Command::RaiseLevel(3)] {
        cluster.propose(leader, &command).unwrap();
    }
    for command in [Command::RaiseLevel(4), fix, put("k", bytes), keep.clone()] {
        cluster.propose(leader, &command).unwrap();
    }
    // Both come in one batch: the second is judged on the state after the first.
    Internals(&handle).propose(&put("k", bytes + 1), drop);
    let reply = cluster.propose(leader, &keep);
    assert!(is_ignored(&reply), "{reply:?}");
}

#[test]
fn member_stops_only_on_the_word_of_a_majority() {
    let (cluster, _) = accountable(3);
    let handle = account(&cluster, 0);
    let id = |member| cluster.handle(member).membership().me;
    handle.is_removed(id(1));
    handle.is_removed(NodeId(99));
    handle.peer_connected(id(1));
    handle.is_removed(id(2));
    assert!(!handle.host().was_removed(), "{:?}", handle.take_anomalies());
    handle.is_removed(id(1));
    assert!(handle.host().was_removed(), "{:?}", handle.take_anomalies());
}

#[test]
fn old_copy_loses_its_vote_on_the_proof_of_one_peer() {
    let (mut cluster, leader) = accountable(3);
    let follower = (leader + 1) % 3;
    cluster.propose(leader, &put("k", 1)).unwrap();
    cluster.pass_ms(200);
    let copy = cluster.copy_disk(follower);
    cluster.propose(leader, &put("k", 2)).unwrap();
    cluster.pass_ms(4_700);
    cluster.cut.insert(leader);
    cluster.crash((leader + 2) % 3);
    cluster.put_back(follower, copy);
    let guard = quorate_host::OldCopyGuard::of(cluster.handle(follower).host());
    cluster.run_until(|_| guard.is_without_vote());
    cluster.cut.clear();
    cluster.may_end = Some(follower);
    cluster.run_until(|cluster| cluster.ended.is_some());
    let error = cluster.ended.unwrap().to_string();
    assert!(error.contains("has seen it in a later state"), "{error}");
}

#[test]
fn old_copy_does_not_return_on_the_logs_that_its_peers_claim() {
    let (mut cluster, leader) = accountable(2);
    let copy = cluster.copy_disk(1 - leader);
    cluster.propose(leader, &put("k", 1)).unwrap();
    cluster.pass_ms(4_700);
    cluster.put_back(1 - leader, copy);
    cluster.pass_ms(3_000);
    assert!(quorate_host::OldCopyGuard::of(cluster.handle(1 - leader).host()).is_without_vote());
}

#[test]
fn only_the_called_member_answers_a_call() {
    let (cluster, _) = accountable(3);
    let handle = account(&cluster, 0);
    let id = |member| cluster.handle(member).membership().me;
    let member = Internals(&handle);
    member.during_call(id(1), |call, reply| {
        handle.take_peer_message(id(2), reply.clone());
        assert_eq!(member.callee(call), Some(id(1)));
        handle.take_peer_message(id(1), reply);
        assert_eq!(member.callee(call), None);
    });
    assert_eq!(handle.take_anomalies(), [((id(2), PeerAnomaly::Hearsay), 1)].into());
}

#[test]
fn old_builds_and_ever_new_strangers_are_not_admitted() {
    let handle = accountable(1).0.handle(0);
    let admits = |peer, command_version| {
        let peer_info = PeerInfo { directory: DirectoryId(1), command_version };
        handle.admits(NodeId(peer), peer_info) == Admission::Admitted
    };
    assert!(!admits(1, 3), "a build without the mode is admitted");
    assert_eq!((1..100).filter(|peer| admits(*peer, 4)).count(), STRANGERS_MAX);
}

#[test]
fn witness_is_refused_by_name() {
    let (mut cluster, leader) = accountable(3);
    let peer_urls = vec!["http://w:2380".to_owned()];
    let change = MembersChange::Add { peer_urls, is_learner: false, is_witness: true };
    let error = cluster.wait(cluster.handle(leader).change_members(change)).unwrap_err();
    assert!(error.to_string().contains("--consensus accountable"), "{error}");
}

/// Adds the site `s`.
fn add_site() -> Command {
    let mut bytes = vec![4];
    prost::encoding::bytes::encode(100_020, &vec![0x12, 5, 0x0a, 1, b's', 0x10, 1], &mut bytes);
    Command::decode(&bytes).unwrap()
}

#[test]
fn commands_of_sites_stay_out_of_the_log() {
    assert_eq!(version_of(&add_site().encode()), None);
    let (mut cluster, leader) = accountable(1);
    let error = cluster.wait(cluster.handle(leader).propose_for_sites(&add_site())).unwrap_err();
    assert!(error.to_string().contains("--consensus accountable"), "{error}");
}

/// A member whose rules store each command of sites as a row.
fn with_sites() -> ServerConfig {
    const RULES: &quorate_etcd_kv::sites::SiteRules = &quorate_etcd_kv::sites::SiteRules {
        version_of: |command| Command::version_with_sites(command, |_| true),
        apply: |mut writer, content| {
            writer.put_row(b"site", content);
            Ok("".into())
        },
        admit: |_, _| Ok(()),
        capture: |_, _| Ok(()),
    };
    ServerConfig { site_rules: Some(RULES), ..ServerConfig::default() }
}

#[test]
fn cluster_whose_sites_are_only_in_its_log_is_not_converted() {
    let mut cluster = Cluster::new(1, &with_sites());
    let leader = cluster.leader();
    for command in [Command::RaiseLevel(3), Command::RaiseLevel(4), add_site()] {
        cluster.propose(leader, &command).unwrap();
    }
    let disk = Arc::new(cluster.copy_disk(leader));
    let now = Arc::new(AtomicU64::new(1));
    let config = in_mode(with_sites());
    let mut server = testing::started(&disk, &now, config);
    let handle = AccountHandle::of(&server.handle).unwrap();
    for _ in 0..3_000 {
        now.fetch_add(MS, SeqCst);
        server.turn().unwrap();
        if now.load(SeqCst) / MS == 2_900 {
            assert!(Internals(&handle).leads(), "it does not lead");
            handle.change_key_registry(&RegistryChange::Register(Vec::new()));
        }
    }
    let error = (0..100).find_map(|_| server.apply.round().err()).unwrap();
    assert!(format!("{error:#}").contains("a parent of sites"), "{error:#}");
    drop((server, handle));
    // The attempt has not fixed the mode.
    let mut server = testing::started(&disk, &now, with_sites());
    for _ in 0..3_000 {
        now.fetch_add(MS, SeqCst);
        server.turn().unwrap();
        server.apply.round().unwrap();
    }
    assert!(server.handle.has_sites(), "the site is lost");
}

#[test]
fn plain_member_stops_before_the_entry_that_fixes_the_mode() {
    let config = ServerConfig { account_mode: Some(ACCOUNT_MODE), ..ServerConfig::default() };
    let mut cluster = Cluster::new(1, &config);
    cluster.leader();
    // Content that is no change of the registry has no effect.
    let junk = Command::Accountable("junk".into());
    for command in [Command::RaiseLevel(3), Command::RaiseLevel(4), junk] {
        cluster.propose(0, &command).unwrap();
    }
    cluster.hung.insert(0);
    cluster.handle(0).propose_for_account(RegistryChange::Register(Vec::new()).encode());
    cluster.pass_ms(100);
    let error = (0..100).find_map(|_| cluster.members[0].apply.round().err()).unwrap();
    assert!(format!("{error:#}").contains("started with --consensus raft"), "{error:#}");

    // The entry is still to be applied, so the chain begins with it.
    *cluster.config_mut(0) = in_mode(cluster.config_mut(0).clone());
    cluster.put_back(0, cluster.copy_disk(0));
    cluster.hung.clear();
    cluster.run_until(|cluster| account(cluster, 0).key_registry().is_some());
}
