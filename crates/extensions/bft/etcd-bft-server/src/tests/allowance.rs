//! The cost of one member's requests to the others.

use std::{ops::ControlFlow, sync::Arc};

use bytes::Bytes;
use quorate_bft as bft;
use quorate_engine::{ALL_KEYS, Direction, Engine};
use quorate_etcd_api::backend::ServerError;
use quorate_etcd_kv::{
    Command, WorkKind,
    auth::{AuthChange, Caller},
};
use quorate_etcd_proto::{authpb, etcdserverpb as pb};
use quorate_vfs::MemoryVfs;

use super::{apply, empty_machine, put, request};
use crate::{
    liar::{HOSTILE_KINDS, hostile},
    request::Request,
    state::{
        BLOCK_OPERATIONS_MAX, BftDirectory, BlockOutput, CHECKPOINT_KEPT_BYTES_MAX,
        COMMAND_STEPS_MAX, Layers, Machine, Outcome, StateFiles, tables,
    },
};

const LARGE: usize = 2 << 20;

fn txn(compare: Vec<pb::Compare>, success: Vec<pb::request_op::Request>) -> Command {
    let success = success.into_iter().map(|it| pb::RequestOp { request: Some(it) }).collect();
    Command::Txn(pb::TxnRequest { compare, success, failure: Vec::new() })
}

/// Compares the value of `k` so many times. The first fails, so applying it is quick.
fn compares(count: usize) -> Request {
    let target = pb::compare::CompareTarget::Value.into();
    request(&txn(
        vec![pb::Compare { key: "k".into(), target, ..Default::default() }; count],
        vec![],
    ))
}

fn outcomes(output: &BlockOutput) -> Vec<&'static str> {
    let name = |(_, answer): &(u64, _)| match answer {
        Ok(Outcome::Deferred) => "deferred",
        Ok(_) => "done",
        Err(ServerError::TxnTooHeavy(COMMAND_STEPS_MAX)) => "heavy",
        Err(ServerError::Refused(why)) if why.contains("ignore_value") => "kept",
        Err(ServerError::Internal(_)) => "malformed",
        Err(other) => panic!("{other}"),
    };
    output.answers.iter().map(name).collect()
}

#[test]
fn a_block_takes_a_limited_number_of_operations_from_each_member() {
    let mut machine = empty_machine();
    let full = Request::Renew(vec![7; BLOCK_OPERATIONS_MAX]);
    let batch = |origin, requests: &[Request]| bft::Batch {
        origin,
        own: true,
        requests: requests.iter().map(|it| it.encode(1)).collect(),
    };
    let batches = vec![batch(1, &[full, put("a", "", 0)]), batch(2, &[put("b", "", 0)])];
    let block = bft::Commit { height: 1, time_ms: 0, batches, next_members: None };
    let output = machine.apply(&block, 4, |_| 0).unwrap();
    assert_eq!((outcomes(&output), machine.keys), (vec!["done", "deferred", "done"], 1));

    let empty =
        pb::TxnRequest { success: vec![pb::RequestOp::default(); 4_096], ..Default::default() };
    let nested = txn(vec![], vec![pb::request_op::Request::RequestTxn(empty); 2]);
    assert_eq!(Command::operations(&nested.encode()), BLOCK_OPERATIONS_MAX + 2);
    let long_name = AuthChange::RoleAdd("r".repeat(4 * BLOCK_OPERATIONS_MAX + 4)).into();
    for command in [nested, long_name] {
        assert_eq!(outcomes(&apply(&mut machine, 1, 0, &[request(&command)])), ["malformed"]);
    }
}

/// The decoder builds a field that is longer than its message, and only then refuses it.
#[test]
fn fields_that_overrun_their_message_are_counted() {
    // A transaction in a transaction's operation, and a user in a change of users.
    let in_txn = [0x32, 8, 0x12, 0x84, 0x80, 4, 0x22];
    let in_change = [0xd2, 0xea, 0x30, 4, 0x1a];
    for (head, item) in [(&in_txn[..], [0x12, 0]), (&in_change[..], [0x1a, 0])] {
        let bytes = [&[1], head, &[0x80, 0x80, 4], &item.repeat(1 << 15)].concat();
        let error = Command::decode(&bytes).unwrap_err().to_string();
        assert!(error.contains("delimited length exceeded"), "{error}");
        let operations = Command::operations(&bytes);
        assert!(operations > BLOCK_OPERATIONS_MAX, "{operations} for {head:x?}");
    }
}

#[test]
fn users_and_roles_are_never_too_many_to_be_removed() {
    let reader = empty_machine().reader().unwrap();
    let removal = AuthChange::UserDelete("u".into());
    let work = reader.work(&removal.into(), 50).unwrap();
    assert!(work.steps > 50 && !work.is_excessive, "{work:?}");
}

#[test]
fn costly_requests_wait_until_their_member_has_paid_also_after_a_restart() {
    let mut machine = empty_machine();
    // The value is queued in the same block.
    let output =
        apply(&mut machine, 1, 0, &[put("k", vec![1; LARGE], 0), compares(600), compares(1)]);
    assert_eq!(outcomes(&output), ["done", "heavy", "deferred"]);
    assert_eq!(outcomes(&apply(&mut machine, 1, 0, &[put("other", "", 0)])), ["done"]);
    assert_eq!(outcomes(&apply(&mut machine, 2, 0, &[compares(400)])), ["done"]);
    machine.checkpoint(3).unwrap();
    let mut restarted = Machine::open(machine.layers, Arc::default()).unwrap();
    let at = |second: u64| outcomes(&apply(&mut restarted, 1, second * 1_000, &[compares(1)]))[0];
    assert_eq!([1, 2, 3, 4].map(at), ["deferred", "deferred", "deferred", "done"]);
}

#[test]
fn values_that_are_written_again_are_limited_between_checkpoints() {
    let mut machine = empty_machine();
    let mut second = 0;
    apply(&mut machine, 1, 0, &[put("k", vec![1; LARGE], 0)]);
    let again = pb::PutRequest { key: "k".into(), ignore_value: true, ..Default::default() };
    let again = [request(&Command::Put(again))];
    let mut write = |machine: &mut Machine, origin| {
        second += 1;
        outcomes(&apply(machine, origin, second * 1_000, &again))[0]
    };
    let done = (0..100).take_while(|_| write(&mut machine, 1) == "done").count() as u64;
    assert_eq!(done, CHECKPOINT_KEPT_BYTES_MAX / LARGE as u64 - 1);
    assert_eq!([write(&mut machine, 1), write(&mut machine, 2)], ["kept", "done"]);
    machine.checkpoint(1).unwrap();
    assert_eq!(write(&mut machine, 1), "done");
}

#[test]
fn one_deletion_is_never_too_large_and_many_permissions_are_paid_for() {
    let mut machine = empty_machine();
    let grant = |at: usize| {
        let key = format!("k{at:03}").into();
        let range_end = format!("k{:03}", at + 1).into();
        let perm = Some(authpb::Permission { perm_type: 2, key, range_end });
        let name = ["even", "odd"][at % 2].into();
        AuthChange::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name, perm })
    };
    let user = |name: &'static str, roles: &[&str]| {
        let roles = roles.iter().map(ToString::to_string).collect();
        AuthChange::UserAdd(authpb::User { name: name.into(), roles, ..Default::default() })
    };
    let changes = [AuthChange::RoleAdd("even".into()), AuthChange::RoleAdd("odd".into())];
    let users = [user("root", &["root"]), user("ann", &["even", "odd"]), AuthChange::Enable(true)];
    let puts = (0..100).map(|at| put(&format!("k{at:03}"), "", 0));
    let changes = changes.into_iter().chain((0..100).map(grant)).chain(users);
    let requests: Vec<_> = puts.chain(changes.map(|it| request(&it.into()))).collect();
    assert_eq!(outcomes(&apply(&mut machine, 1, 0, &requests)), ["done"; 205]);

    let reader = machine.reader().unwrap();
    let all =
        pb::DeleteRangeRequest { key: "k000".into(), range_end: "k100".into(), prev_kv: false };
    let deletions =
        |count| txn(vec![], vec![pb::request_op::Request::RequestDeleteRange(all.clone()); count]);
    let is_excessive = |command: &Command| reader.work(command, 50).unwrap().is_excessive;
    let by = |user, command| Command::By(Caller::certified(user), Box::new(command));
    assert_eq!([1, 2].map(|count| is_excessive(&by("root", deletions(count)))), [false, true]);
    assert!(is_excessive(&by("ann", deletions(1))), "her check passes 100 spans");
    let put = || Command::Put(pb::PutRequest { key: "k000".into(), ..Default::default() });
    let kinds = ["root", "ann"].map(|user| reader.work_kind(&by(user, put())));
    assert_eq!(kinds, [WorkKind::Fixed, WorkKind::State]);
}

/// One member keeps everything in memory. The other stores each block, and starts anew from it.
#[test]
fn members_with_different_files_skip_the_same_hostile_requests() {
    let directory = BftDirectory::open(Arc::new(MemoryVfs::new()), "/member".as_ref()).unwrap();
    let (files, _) = StateFiles::start(directory).unwrap();
    let mut one = empty_machine();
    let mut other = empty_machine();
    let mut reasons = Vec::new();
    // Scans follow the compaction, which leaves removals behind.
    for (height, number) in (1..).zip((0..HOSTILE_KINDS).chain([5, 6])) {
        let mut requests = hostile(number, one.reader().unwrap().revision());
        requests.truncate(if number == 2 { 2 } else { 300 });
        let batches = vec![bft::Batch { origin: height % 3, own: false, requests }];
        let block = bft::Commit { height, time_ms: height * 1_000, batches, next_members: None };
        let [first, second] = [&mut one, &mut other].map(|it| it.apply(&block, 4, |_| 0).unwrap());
        assert_eq!(first.skipped, second.skipped, "batch {number}");
        reasons.extend(first.skipped.into_keys().map(|(_, reason)| reason));
        assert_eq!(one.checkpoint(height).unwrap(), other.checkpoint(height).unwrap(), "{number}");

        let digest = other.layers.changes_up_to(height).unwrap().1;
        let view = other.layers.view();
        let view = view.unwrap();
        let mut writer = files.ingest_writer();
        for table in tables() {
            let mut copy = |key: &[u8], value: &[u8]| {
                writer.put(table, key, value).unwrap();
                ControlFlow::Continue(())
            };
            view.scan(table, ALL_KEYS, Direction::Forward, &mut copy).unwrap();
        }
        let stored = files.install(height, &Bytes::new(), &digest, writer.finish().unwrap());
        other = Machine::open(Layers::new(stored.unwrap().view, digest), Arc::default()).unwrap();
    }
    assert!(["request", "deferred", "cost"].iter().all(|it| reasons.contains(it)), "{reasons:?}");
}
