//! Built-in roles, rates, deleted users and the owners of leases.

use quorate_etcd_kv::{
    Command, Committed, FEATURE_LEVEL_TENANTS, RequestError, Store,
    auth::{AuthChange, AuthError, Caller, Privilege, ROOT, Right},
    lessor::lease_owner,
};
use quorate_etcd_proto::{
    authpb::{Permission, User},
    etcdserverpb as pb,
    inspect::Rate,
};

use crate::{
    quotas::{at_level, quota, restored},
    world::{World, put},
};

fn with_users(level: u8) -> World {
    let mut world = at_level(level);
    for name in ["ann", "bob"] {
        let user = User { name: name.into(), ..User::default() };
        world.apply(&AuthChange::UserAdd(user).into()).unwrap();
    }
    while let Some(change) = world.reader().auth().next_to_enable() {
        world.apply(&change.into()).unwrap();
    }
    world
}

fn by(world: &mut World, user: &str, command: Command) -> Result<(), RequestError> {
    world.apply(&Command::By(Caller::certified(user), command.into())).map(drop)
}

fn change(world: &mut World, change: AuthChange) -> Result<(), RequestError> {
    let change = world.reader().auth().proposed_form(change);
    by(world, ROOT, change.into())
}

fn grant(user: &str, privilege: Privilege) -> AuthChange {
    let request = pb::AuthUserGrantRoleRequest { user: user.into(), role: privilege.role().into() };
    AuthChange::UserGrantRole(request)
}

fn privileges(store: &Store, user: &str) -> [bool; 3] {
    let reader = store.reader();
    let access = reader.access(Some(&Caller::certified(user))).unwrap();
    assert!(access.root().is_err());
    Privilege::ALL.map(|privilege| access.privilege(privilege).is_ok())
}

#[test]
fn built_in_role_gives_its_own_privilege_and_monitoring() {
    let expected = [[true, false, true], [false, true, true], [false, false, true]];
    for (privilege, expected) in Privilege::ALL.into_iter().zip(expected) {
        let mut world = with_users(FEATURE_LEVEL_TENANTS);
        change(&mut world, grant("ann", privilege)).unwrap();
        assert_eq!(privileges(&world.store, "ann"), expected);
        assert_eq!(privileges(&world.store, "bob"), [false; 3]);
        let compaction =
            Command::Compaction(pb::CompactionRequest { revision: 1, physical: false });
        let alarm = Command::Alarm(pb::AlarmRequest { action: 2, member_id: 1, alarm: 1 });
        for command in [compaction, alarm] {
            assert_eq!(by(&mut world, "ann", command).is_ok(), privilege == Privilege::Maintenance);
        }
        for command in [quota("a/", 1, 1), Command::Put(put("a", ""))] {
            assert_eq!(by(&mut world, "ann", command), Err(AuthError::PermissionDenied.into()));
        }
    }
}

#[test]
fn earlier_role_with_a_built_in_name_gains_nothing() {
    let mut world = with_users(FEATURE_LEVEL_TENANTS - 1);
    let backup = grant("ann", Privilege::Backup);
    assert_eq!(change(&mut world, backup.clone()), Err(AuthError::RoleNotFound.into()));
    change(&mut world, AuthChange::RoleAdd(Privilege::Backup.role().into())).unwrap();
    change(&mut world, backup).unwrap();
    world.apply(&Command::RaiseLevel(FEATURE_LEVEL_TENANTS)).unwrap();
    assert_eq!(privileges(&world.store, "ann"), [false; 3]);
    let request = pb::AuthUserGrantRoleRequest { user: "ann".into(), role: "missing".into() };
    let refusal = change(&mut world, AuthChange::UserGrantBuiltIn(request));
    assert_eq!(refusal, Err(AuthError::RoleNotFound.into()));
}

#[test]
fn deleted_user_is_recorded_and_loses_its_rate() {
    let mut world = with_users(FEATURE_LEVEL_TENANTS);
    let rate = |user: &str, requests_per_second| {
        AuthChange::RateSet(Rate { user: user.into(), requests_per_second, bytes_per_second: 0 })
    };
    assert_eq!(change(&mut world, rate(ROOT, 5)), Err(AuthError::RootHasNoRate.into()));
    assert_eq!(change(&mut world, rate("eve", 5)), Err(AuthError::UserNotFound.into()));
    for step in [rate("ann", 5), rate("bob", 5), rate("bob", 0)] {
        change(&mut world, step).unwrap();
    }
    world = world.reopen();
    assert_eq!(world.reader().auth().tenants().paces().count(), 1);
    change(&mut world, AuthChange::UserDelete("ann".into())).unwrap();
    world = world.reopen();
    let auth = world.reader().auth().clone();
    assert_eq!(["ann", "bob", "eve"].map(|name| auth.is_retired(name)), [true, false, false]);
    assert_eq!(auth.tenants().paces().count(), 0);
    for level in [FEATURE_LEVEL_TENANTS - 1, FEATURE_LEVEL_TENANTS] {
        let reader = restored(&world.store, level).reader();
        let is_served =
            |name| reader.access(Some(&Caller::certified(name))).unwrap().not_retired(name).is_ok();
        assert_eq!(
            ["ann", "bob", "eve"].map(is_served),
            [level < FEATURE_LEVEL_TENANTS, true, true]
        );
    }
    change(&mut world, AuthChange::UserAdd(User { name: "ann".into(), ..<_>::default() })).unwrap();
    assert_eq!(world.reopen().reader().auth().tenants().retired_names().unwrap().count(), 0);
}

#[test]
fn rate_follows_its_user_through_changes_and_equal_hashes() {
    let mut world = with_users(FEATURE_LEVEL_TENANTS);
    let rate_of = |world: &World, user| {
        let reader = world.reader();
        Some(reader.auth().pace_of(&Caller::certified(user))?.rate().requests_per_second)
    };
    // The three names have one hash.
    for (requests_per_second, user) in [(1, "AaAa"), (2, "BBBB")] {
        assert_eq!(rate_of(&world, user), None);
        change(&mut world, AuthChange::UserAdd(User { name: user.into(), ..<_>::default() }))
            .unwrap();
        let rate = Rate { user: user.into(), requests_per_second, bytes_per_second: 0 };
        change(&mut world, AuthChange::RateSet(rate)).unwrap();
    }
    assert_eq!(
        ["AaAa", "BBBB", "AaBB"].map(|user| rate_of(&world, user)),
        [Some(1), Some(2), None]
    );
}

/// A member of release 0.4.0 may apply the same log.
#[test]
fn restored_records_count_only_from_their_level() {
    let mut world = with_users(FEATURE_LEVEL_TENANTS);
    by(&mut world, ROOT, quota("a/", 1, 0)).unwrap();
    change(&mut world, grant("ann", Privilege::Maintenance)).unwrap();
    world.store = restored(&world.store, FEATURE_LEVEL_TENANTS - 1);
    let owner = |world: &mut World, id| {
        by(world, "ann", Command::LeaseGrant(pb::LeaseGrantRequest { ttl: 9, id })).unwrap();
        world.reader().lease(id).unwrap().unwrap().owner
    };
    assert!(world.reader().auth().tenants().is_dormant());
    assert_eq!(privileges(&world.store, "ann"), [false; 3]);
    assert_eq!(owner(&mut world, 1), 0);
    by(&mut world, ROOT, Command::Put(put("a/1", ""))).unwrap();

    world.apply(&Command::RaiseLevel(FEATURE_LEVEL_TENANTS)).unwrap();
    assert_eq!(privileges(&world.store, "ann"), [false, true, true]);
    assert_eq!(owner(&mut world, 2), lease_owner("ann"));
    assert_eq!(by(&mut world, ROOT, Command::Put(put("a/1", ""))), Err(RequestError::NoSpace));
}

/// The commands of version 7, as this release writes them to logs and archives.
#[test]
fn commands_of_version_seven_keep_their_bytes() {
    let rate = Rate { user: "u".into(), requests_per_second: 1, bytes_per_second: 2 };
    let role = pb::AuthUserGrantRoleRequest { user: "u".into(), role: "r".into() };
    let fixtures: [(Command, &[u8]); 6] = [
        (quota("p", 1, 2), b"\x62\x07\x0a\x01p\x10\x01\x18\x02"),
        (AuthChange::QuotaRemove("p".into()).into(), b"\x6a\x01p"),
        (AuthChange::RateSet(rate).into(), b"\x72\x07\x0a\x01u\x10\x01\x18\x02"),
        (AuthChange::TikvAuth(true).into(), b"\x78\x01"),
        (AuthChange::UserRetire("u".into()).into(), b"\x82\x01\x01u"),
        (AuthChange::UserGrantBuiltIn(role).into(), b"\x8a\x01\x06\x0a\x01u\x12\x01r"),
    ];
    for (command, change) in fixtures {
        let bytes =
            [b"\x07\xd2\xea\x30", &[u8::try_from(change.len()).unwrap()][..], change].concat();
        assert_eq!(command.encode(), bytes);
        assert_eq!(Command::decode(&bytes).unwrap(), command);
    }
}

#[test]
fn lease_without_keys_belongs_to_its_user_once_tenants_have_limits() {
    let mut world = with_users(FEATURE_LEVEL_TENANTS);
    let perm = Some(Permission { perm_type: 2, key: "a".into(), range_end: "b".into() });
    let permit = pb::AuthRoleGrantPermissionRequest { name: "shared".into(), perm };
    change(&mut world, AuthChange::RoleAdd("shared".into())).unwrap();
    change(&mut world, AuthChange::RoleGrantPermission(permit)).unwrap();
    for (id, user) in (1..).zip(["ann", "bob", ROOT]) {
        let role = pb::AuthUserGrantRoleRequest { user: user.into(), role: "shared".into() };
        change(&mut world, AuthChange::UserGrantRole(role)).unwrap();
        by(&mut world, user, Command::LeaseGrant(pb::LeaseGrantRequest { ttl: 9, id })).unwrap();
    }
    let may = |world: &World, right| {
        let reader = world.reader();
        let access = reader.access(Some(&Caller::certified("bob"))).unwrap();
        [1, 2, 3, 4].map(|id| access.lease(right, id).is_ok())
    };
    assert_eq!(may(&world, Right::Write), [true; 4], "as in etcd");
    by(&mut world, ROOT, quota("z/", 0, 0)).unwrap();
    assert_eq!(may(&world, Right::Write), [false, true, true, true]);
    assert_eq!(may(&world, Right::Read), [true; 4]);
    let attach = Command::Put(pb::PutRequest { lease: 1, ..put("a", "") });
    for command in [attach.clone(), Command::LeaseRevoke(pb::LeaseRevokeRequest { id: 1 })] {
        assert_eq!(by(&mut world, "bob", command), Err(AuthError::PermissionDenied.into()));
    }
    by(&mut world, "ann", attach).unwrap();
    assert_eq!(may(&world, Right::Write), [true; 4], "its keys decide from now on");
}

#[test]
fn owner_of_a_lease_survives_a_restore_and_a_replay() {
    let grant = |id| Command::LeaseGrant(pb::LeaseGrantRequest { ttl: 9, id });
    let owners = |world: &World| [1, 2].map(|id| world.reader().lease(id).unwrap().unwrap().owner);
    let checkpoints = vec![pb::LeaseCheckpoint { id: 1, remaining_ttl: 5 }];
    let checkpoint = Command::LeaseCheckpoint(pb::LeaseCheckpointRequest { checkpoints });
    for level in [FEATURE_LEVEL_TENANTS - 1, FEATURE_LEVEL_TENANTS] {
        let mut world = with_users(FEATURE_LEVEL_TENANTS);
        by(&mut world, "ann", grant(1)).unwrap();
        world.store = restored(&world.store, level);
        let command = Command::By(Caller::certified("bob"), grant(2).into()).encode();
        let entry = Committed { index: 2, term: 1, command: Some(&command), reply_bytes_max: 0 };
        world.store.replay(&[entry]).unwrap();
        let refused = by(&mut world, "bob", Command::Put(put("a", "")));
        assert_eq!(refused, Err(AuthError::PermissionDenied.into()), "callers are checked again");
        assert_eq!(owners(&world), ["ann", "bob"].map(lease_owner));
        // Below the level, the result must be that of release 0.4.0.
        by(&mut world, ROOT, checkpoint.clone()).unwrap();
        assert_eq!(owners(&world)[0] != 0, level == FEATURE_LEVEL_TENANTS);
    }
}
