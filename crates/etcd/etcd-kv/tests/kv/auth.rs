//! Authorization, as the state machine decides it. Advisories are listed in `docs/advisories.md`.

use bytes::Bytes;
use quorate_etcd_kv::{
    Command, KeyRange, Reader, RequestError,
    auth::{AUTH_BYTES_MAX, AuthChange, AuthError, Caller, ROOT, Right},
};
use quorate_etcd_proto::{
    authpb::{Permission, User, permission::Type},
    etcdserverpb::{self as pb, request_op::Request},
};

use crate::world::{
    World, bytes, delete_request, get, op_delete, op_get, op_put, op_txn, put, refused,
};

const DENIED: Result<(), RequestError> = Err(RequestError::Auth(AuthError::PermissionDenied));

fn by(world: &mut World, user: &str, command: impl Into<Command>) -> Result<(), RequestError> {
    world.apply(&Command::By(Caller::certified(user), Box::new(command.into()))).map(|_| ())
}

fn user(name: &str) -> User {
    User { name: bytes(name), ..User::default() }
}

/// Authentication is on, and `ann` has these permissions, spread round-robin over `roles` roles.
fn guarded(permissions: &[(Type, &str, &str)], roles: usize) -> World {
    let holds = |user: &str, role| {
        AuthChange::UserGrantRole(pb::AuthUserGrantRoleRequest { user: user.into(), role })
    };
    let mut changes = vec![
        AuthChange::UserAdd(user(ROOT)),
        holds(ROOT, ROOT.into()),
        AuthChange::UserAdd(user("ann")),
    ];
    changes.extend(
        (0..roles).flat_map(|role| {
            [AuthChange::RoleAdd(role.to_string()), holds("ann", role.to_string())]
        }),
    );
    changes.extend(permissions.iter().enumerate().map(|(at, (kind, key, end))| {
        let perm =
            Some(Permission { perm_type: (*kind).into(), key: bytes(key), range_end: bytes(end) });
        AuthChange::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest {
            name: (at % roles).to_string(),
            perm,
        })
    }));
    changes.push(AuthChange::Enable(true));
    let mut world = World::new();
    let output = world.apply_run(&changes.into_iter().map(Command::from).collect::<Vec<_>>());
    assert!(output.replies.iter().all(Result::is_ok));
    world.reopen()
}

#[test]
fn ghsa_xg4h_a_range_is_permitted_exactly_if_each_of_its_keys_is() {
    let bounds = ["\0", "a", "a\0", "a\0\0", "aa", "b", "b\0"];
    // One key of each class that these bounds can tell apart.
    let keys: Vec<String> =
        bounds.iter().flat_map(|key| [(*key).to_owned(), format!("{key}\0")]).collect();
    let holds = |(start, end): (&str, &str), key: &str| {
        KeyRange::new(start.as_bytes(), end.as_bytes()).contains(key.as_bytes())
    };
    let all = bounds
        .into_iter()
        .flat_map(|start| bounds.into_iter().chain([""]).map(move |end| (start, end)));
    let ranges: Vec<_> = all.filter(|range| holds(*range, range.0)).collect();
    // A set of keys has one bit for each.
    let keys_of = |range| keys.iter().fold(0, |set, key| set << 1 | u32::from(holds(range, key)));
    let questions: Vec<_> = ranges.iter().map(|range| (*range, keys_of(*range))).collect();
    for (one, two) in ranges.iter().flat_map(|one| ranges.iter().map(move |two| (*one, *two))) {
        let writable = keys_of(two);
        let readable = keys_of(one) | writable;
        // Five roles are merged.
        for roles in [1, 2, 5] {
            let reader =
                guarded(&[(Type::Read, one.0, one.1), (Type::Readwrite, two.0, two.1)], roles)
                    .reader();
            let access = reader.access(Some(&Caller::certified("ann"))).unwrap();
            for (asked, named) in &questions {
                let may =
                    |right| access.keys(right, asked.0.as_bytes(), asked.1.as_bytes()).is_ok();
                let expected = (named & !readable == 0, named & !writable == 0);
                assert_eq!(
                    (may(Right::Read), may(Right::Write)),
                    expected,
                    "{asked:?} of {one:?}, {two:?}"
                );
            }
        }
    }
}

#[test]
fn every_change_of_many_roles_holds_at_once_and_only_in_later_states() {
    let spans = [("a", "b"), ("b", "c"), ("c", "d"), ("d", "e"), ("e", "f"), ("f", "g")];
    let permissions = spans.map(|(key, end)| (Type::Read, key, end));
    let may_read = |reader: &Reader| {
        let access = reader.access(Some(&Caller::certified("ann"))).unwrap();
        access.keys(Right::Read, b"a", b"g").is_ok()
    };
    let changes = [
        AuthChange::RoleDelete("2".into()),
        AuthChange::UserRevokeRole(pb::AuthUserRevokeRoleRequest {
            name: "ann".into(),
            role: "2".into(),
        }),
        AuthChange::RoleRevokePermission(pb::AuthRoleRevokePermissionRequest {
            role: "2".into(),
            key: bytes("c"),
            range_end: bytes("d"),
        }),
    ];
    // A state that no reader holds is changed in place.
    for (change, is_held) in changes.iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut world = guarded(&permissions, permissions.len());
        assert!(may_read(&world.reader()));
        let earlier = is_held.then(|| world.reader());
        by(&mut world, ROOT, change.clone()).unwrap();
        assert!(earlier.as_ref().is_none_or(may_read));
        assert!(!may_read(&world.reader()), "{is_held}");
    }
}

/// The operation in every branch, up to three deep.
fn wherever(operation: pb::RequestOp) -> Vec<pb::TxnRequest> {
    let mut level = vec![operation];
    let mut all = Vec::new();
    for _ in 0..3 {
        let around = |inner: pb::RequestOp| {
            [
                pb::TxnRequest { success: vec![inner.clone()], ..Default::default() },
                pb::TxnRequest { failure: vec![inner], ..Default::default() },
            ]
        };
        let txns: Vec<_> = level.into_iter().flat_map(around).collect();
        level = txns.iter().cloned().map(op_txn).collect();
        all.extend(txns);
    }
    all
}

#[test]
fn cve_2026_33343_nested_transactions_are_checked_in_every_branch() {
    let mut world = guarded(&[(Type::Readwrite, "mine", "")], 1);
    for (key, expected) in [("mine", Ok(())), ("theirs", DENIED)] {
        let compare = vec![pb::Compare { key: bytes(key), ..Default::default() }];
        let compares = op_txn(pb::TxnRequest { compare, ..Default::default() });
        for txn in [op_get(get(key)), op_put(key, "v"), op_delete(key, ""), compares]
            .into_iter()
            .flat_map(wherever)
        {
            assert_eq!(by(&mut world, "ann", Command::Txn(txn.clone())), expected, "{txn:?}");
        }
    }
    assert_eq!(world.get("theirs"), None);
}

#[test]
fn cve_2026_44283_old_values_and_leases_need_their_own_permission() {
    let mut world = guarded(&[(Type::Write, "a", "c"), (Type::Write, "x", "z")], 1);
    let leased = |key, lease| pb::PutRequest { lease, ..put(key, "v") };
    for (id, keys) in [(1, ["a", "b", "y"]), (2, ["a1", "c", "y1"])] {
        by(&mut world, "ann", Command::LeaseGrant(pb::LeaseGrantRequest { id, ttl: 9 })).unwrap();
        for key in keys {
            by(&mut world, ROOT, Command::Put(leased(key, id))).unwrap();
        }
    }
    for (request, expected) in [
        (Request::RequestPut(leased("a", 1)), Ok(())),
        (Request::RequestPut(leased("a", 2)), DENIED),
        (Request::RequestPut(pb::PutRequest { prev_kv: true, ..put("a", "v") }), DENIED),
        (
            Request::RequestDeleteRange(pb::DeleteRangeRequest {
                prev_kv: true,
                ..delete_request("a", "")
            }),
            DENIED,
        ),
    ] {
        for txn in wherever(pb::RequestOp { request: Some(request) }) {
            assert_eq!(by(&mut world, "ann", Command::Txn(txn.clone())), expected, "{txn:?}");
        }
    }
    let revoked =
        [1, 2].map(|id| by(&mut world, "ann", Command::LeaseRevoke(pb::LeaseRevokeRequest { id })));
    assert_eq!(revoked, [Ok(()), DENIED]);
}

#[test]
fn what_a_member_proposed_before_it_heard_of_authentication_is_refused() {
    let mut world = guarded(&[], 1);
    let revoke = Command::LeaseRevoke(pb::LeaseRevokeRequest { id: 1 });
    let compact = Command::Compaction(pb::CompactionRequest { revision: 1, physical: false });
    for command in [Command::Put(put("k", "v")), revoke, compact, AuthChange::Enable(false).into()]
    {
        assert_eq!(world.apply(&command), Err(AuthError::UserEmpty.into()));
    }
}

#[test]
fn a_token_ends_with_its_password_and_with_nothing_else() {
    let delete = || AuthChange::UserDelete("ann".into());
    for (changes, holds) in [
        (
            vec![AuthChange::RoleAdd("more".into()), AuthChange::UserChangePassword(user(ROOT))],
            true,
        ),
        (vec![AuthChange::UserChangePassword(user("ann"))], false),
        (vec![delete()], false),
        (vec![delete(), AuthChange::UserAdd(user("ann"))], false),
        (vec![AuthChange::Enable(false), AuthChange::Enable(true)], false),
    ] {
        let mut world = guarded(&[], 1);
        let caller = Caller { user: "ann".into(), revision: world.reader().auth().revision() };
        for change in &changes {
            by(&mut world, ROOT, change.clone()).unwrap();
        }
        for reader in [world.reader(), world.reopen().reader()] {
            let expected = (!holds).then_some(AuthError::InvalidToken.into());
            assert_eq!(refused(reader.access(Some(&caller))).err(), expected, "{changes:?}");
        }
    }
}

#[test]
fn users_and_roles_take_bounded_room() {
    let mut world = guarded(&[], 1);
    let password = Bytes::from(vec![0; AUTH_BYTES_MAX]);
    by(&mut world, ROOT, AuthChange::UserAdd(User { password, ..user("large") })).unwrap();
    assert_eq!(
        by(&mut world, ROOT, AuthChange::RoleAdd("more".into())),
        Err(AuthError::Full.into())
    );
    by(&mut world, ROOT, AuthChange::UserDelete("large".into())).unwrap();
    by(&mut world, ROOT, AuthChange::RoleAdd("more".into())).unwrap();
}

#[test]
fn user_without_root_reads_its_own_records_and_writes_its_own_keys() {
    let reader = guarded(&[(Type::Readwrite, "a", "")], 1).reader();
    let ann = Caller::certified("ann");
    let access = reader.access(Some(&ann)).unwrap();
    assert!(access.user("ann").is_ok() && access.role("0").is_ok());
    assert!(access.root().is_err() && access.user(ROOT).is_err() && access.role(ROOT).is_err());
    for (key, action, is_permitted) in [("a", 0, true), ("b", 1, false)] {
        for command in [
            Command::Put(put(key, "")),
            Command::DeleteRange(delete_request(key, "")),
            Command::Alarm(pb::AlarmRequest { action, ..Default::default() }),
            Command::By(ann.clone(), Box::new(Command::Put(put(key, "")))),
        ] {
            assert_eq!(access.command(&command).is_ok(), is_permitted, "{command:?}");
        }
        let txn = pb::TxnRequest { failure: vec![op_put(key, "")], ..Default::default() };
        assert_eq!(access.denied_keys(&txn), (!is_permitted).then_some((&bytes(key), None)));
    }
}

#[test]
fn each_checked_key_counts_as_work() {
    const ROLES: u64 = 3;
    let reader = guarded(&[(Type::Readwrite, "a", "c")], 3).reader();
    let success = vec![op_put("a", ""), op_put("b", "")];
    let txn = Command::Txn(pb::TxnRequest { success, ..Default::default() });
    let checked = Command::By(Caller::certified("ann"), Box::new(txn.clone()));
    let steps = |command| reader.work(command, 10_000).unwrap().steps;
    assert_eq!(steps(&checked) - steps(&txn), 2 * (8 + ROLES) + ROLES);
}
