//! The replay of changes, also of objects that pass their checksums but do not restore to the
//! recorded state, as after a bug in their writer or a change in what a command does.

use prost::Message;
use quorate_etcd_kv::{
    Command, FEATURE_LEVEL_TENANTS,
    auth::{AuthChange, Caller, ROOT},
    feed::FeedBatch,
    lessor::lease_owner,
};
use quorate_etcd_proto::{authpb::User, etcdserverpb as pb};

use super::world::{World, restored};
use crate::{
    Error, Goal,
    object::{self, Object},
};

/// The error of a restore after `change` was made to the last segment, which leads to revision 3.
fn refusal(change: impl FnOnce(&mut FeedBatch)) -> Error {
    let mut world = World::begun();
    world.archive_puts(2);
    let name = world.target.names("/changes/").pop().unwrap();
    let segment = Object::get(&*world.target, &name).unwrap();
    let mut batch = FeedBatch::decode(segment.plaintext(None).unwrap()).unwrap();
    change(&mut batch);
    object::put(&*world.target, None, segment.head, &batch.encode_to_vec()).unwrap();
    world.restore(Goal::Latest).unwrap_err()
}

#[test]
fn change_that_fails_or_leads_to_another_revision_stops_the_restore() {
    let put = pb::PutRequest { key: "k".into(), lease: 404, ..Default::default() };
    let delete = pb::DeleteRangeRequest { key: "absent".into(), ..Default::default() };
    for (command, words) in
        [(Command::Put(put), "a change fails"), (Command::DeleteRange(delete), "revision 2, not 3")]
    {
        let error = refusal(|batch| batch.entries[0].command = command.encode());
        assert!(
            matches!(&error, Error::Mismatch { revision: 2, what, .. } if what.contains(words)),
            "{error}"
        );
    }
}

#[test]
fn segment_without_its_change_stops_the_restore() {
    let error = refusal(|batch| batch.entries.clear()).to_string();
    assert!(error.contains("do not lead to the recorded revision"), "{error}");
}

#[test]
fn base_with_another_hash_stops_the_restore() {
    let world = World::begun();
    let name = world.target.names("/bases/").pop().unwrap();
    let mut head = Object::get(&*world.target, &name).unwrap().head;
    head.hash ^= 1;
    object::put(&*world.target, None, head, &[]).unwrap();
    let error = world.restore(Goal::Latest).unwrap_err().to_string();
    assert!(error.contains("does not restore to its recorded hash"), "{error}");
}

#[test]
fn lease_has_its_owner_after_a_replay() {
    let mut world = World::begun();
    world.commit(Some(&Command::RaiseLevel(FEATURE_LEVEL_TENANTS)));
    let grant = Command::LeaseGrant(pb::LeaseGrantRequest { ttl: 9, id: 1 });
    world.commit(Some(&Command::By(Caller::certified("ann"), grant.into())));
    world.archive_put();
    let (_, state) = restored(&*world.target, &world.catalog(), Goal::Latest, None).unwrap();
    assert_eq!(state.lease(1).unwrap().unwrap().owner, lease_owner("ann"));
}

/// Tries every order of three steps among changes of roles, full copies and compactions. The
/// callers keep their first tokens.
#[test]
fn whatever_a_caller_was_allowed_is_replayed() {
    for order in 0..27 {
        let mut world = World::begun();
        let by = |caller, command: Command| Command::By(caller, command.into());
        let change = |world: &mut World, change: AuthChange| {
            world.commit(Some(&by(Caller::certified(ROOT), change.into())));
        };
        world.commit(Some(&Command::RaiseLevel(FEATURE_LEVEL_TENANTS)));
        change(&mut world, AuthChange::RoleAdd(ROOT.into()));
        for name in [ROOT, "ann"] {
            change(&mut world, AuthChange::UserAdd(User { name: name.into(), ..<_>::default() }));
        }
        let grant = |user: &str, role: &str| pb::AuthUserGrantRoleRequest {
            user: user.into(),
            role: role.into(),
        };
        change(&mut world, AuthChange::UserGrantRole(grant(ROOT, ROOT)));
        change(&mut world, AuthChange::UserGrantBuiltIn(grant("ann", "builtin:maintenance")));
        change(&mut world, AuthChange::Enable(true));
        let revision = world.store.reader().auth().revision();
        let token = |user: &str| Caller { user: user.into(), revision };
        for step in 0..4 {
            let put = pb::PutRequest { key: "k".into(), ..Default::default() };
            let revision = world.commit(Some(&by(token(ROOT), Command::Put(put))));
            assert_eq!(revision, i64::from(step) + 2, "the token is still valid");
            world.round().unwrap();
            world.restore(Goal::Latest).unwrap();
            match order / 3_u32.pow(step) % 3 {
                0 => change(&mut world, AuthChange::RoleAdd(step.to_string())),
                1 => world.base().unwrap(),
                _ => {
                    let compaction = pb::CompactionRequest { revision, physical: false };
                    world.commit(Some(&by(token("ann"), Command::Compaction(compaction))));
                }
            }
        }
    }
}
