//! The usage of prefixes, and the writes that their quotas refuse.

use std::collections::BTreeMap;

use quorate_engine::MemoryEngine;
use quorate_etcd_kv::{
    Applied, Budget, Command, Committed, FEATURE_LEVEL_NET_QUOTAS, FEATURE_LEVEL_TENANTS,
    RequestError, Store, StoreLimits,
    auth::AuthChange,
    quota_bytes_with_history,
    transfer::{Dump, Loader},
};
use quorate_etcd_proto::{
    etcdserverpb::{self as pb, request_op::Request},
    inspect::Quota,
};
use quorate_test_support::cases;

use crate::world::{World, delete_request, put};

const PREFIXES: [&str; 3] = ["a/", "b\0", "c/"];

pub(crate) fn at_level(level: u8) -> World {
    // Deletions of ranges and leases then take several slices.
    let limits = StoreLimits { deletion_part_bytes: 400, ..StoreLimits::default() };
    let mut world = World::with_limits(limits);
    world.apply(&Command::RaiseLevel(level)).unwrap();
    world
}

pub(crate) fn quota(prefix: &str, bytes_max: u64, keys_max: u64) -> Command {
    AuthChange::QuotaSet(Quota { prefix: prefix.to_owned().into(), bytes_max, keys_max }).into()
}

fn op(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

fn txn(success: Vec<pb::RequestOp>) -> Command {
    Command::Txn(pb::TxnRequest { success, ..pb::TxnRequest::default() })
}

/// Keys, live bytes and bytes of history, once everything is counted.
fn usage(store: &mut Store, prefix: &str) -> Option<[u64; 3]> {
    while store.is_counting_usage() {
        store.count_usage_within(&mut Budget::new(7)).unwrap();
    }
    let usage = store.reader().auth().tenants().quota(prefix.as_bytes())?;
    assert!(usage.is_counted);
    Some([usage.keys, usage.live_bytes, usage.history_bytes])
}

/// The same figures from reads of the prefix at every revision that can still be read.
fn recount(store: &Store, prefix: &str) -> [u64; 3] {
    let reader = store.reader();
    let (key, range_end) = quorate_etcd_kv::KeyRange::of_prefix(prefix.as_bytes());
    let read = |revision| {
        let key = key.clone();
        let range_end = range_end.clone();
        let request = pb::RangeRequest { key, range_end, revision, ..<_>::default() };
        let pairs = reader.range(&request).unwrap().kvs.into_iter();
        pairs.map(|it| {
            ((it.key.clone(), it.mod_revision), (it.key.len() + it.value.len()) as u64 + 64)
        })
    };
    let revisions = reader.compact_revision().max(1)..=reader.revision();
    let all: BTreeMap<_, _> = revisions.flat_map(read).collect();
    let live_bytes: u64 = read(0).map(|(_, bytes)| bytes).sum();
    [read(0).count() as u64, live_bytes, all.values().sum::<u64>() - live_bytes]
}

pub(crate) fn restored(store: &Store, level: u8) -> Store {
    let mut loader = Loader::open(Box::new(MemoryEngine::new())).unwrap();
    let mut visit = |bucket, key: &[u8], value: &[u8]| loader.put(bucket, key, value).unwrap();
    assert!(Dump::new(store.reader()).advance(&mut Budget::unlimited(), &mut visit).unwrap());
    loader.compact(store.reader().compact_revision());
    loader.raise_level(level).unwrap();
    loader.finish(Applied { index: 1, term: 1 }).unwrap()
}

fn any_command(rng: &mut fastrand::Rng, revision: i64) -> Command {
    let key = |rng: &mut fastrand::Rng| {
        format!("{}{}", ["a/", "a0", "b\0", "c/"][rng.usize(..4)], rng.u8(..6))
    };
    let any_put = |rng: &mut fastrand::Rng| {
        let ignore_value = rng.u8(..8) == 0;
        let value = if ignore_value { String::new() } else { "v".repeat(rng.usize(..200)) };
        pb::PutRequest { ignore_value, ..put(&key(rng), &value) }
    };
    let any_delete = |rng: &mut fastrand::Rng| {
        let end = if rng.bool() { key(rng) } else { String::new() };
        delete_request(&key(rng), &end)
    };
    let prefix = PREFIXES[rng.usize(..3)];
    match rng.u8(..24) {
        0..=7 => Command::Put(any_put(rng)),
        8..=9 => Command::Put(pb::PutRequest { lease: rng.i64(1..3), ..any_put(rng) }),
        10..=11 => Command::DeleteRange(any_delete(rng)),
        12..=14 => {
            let inner = pb::TxnRequest {
                success: vec![op(Request::RequestPut(any_put(rng)))],
                ..<_>::default()
            };
            txn(vec![
                op(Request::RequestPut(any_put(rng))),
                op(Request::RequestDeleteRange(any_delete(rng))),
                op(Request::RequestTxn(inner)),
            ])
        }
        15..=16 => Command::LeaseGrant(pb::LeaseGrantRequest { ttl: 9, id: rng.i64(1..3) }),
        17 => Command::LeaseRevoke(pb::LeaseRevokeRequest { id: rng.i64(1..3) }),
        18..=19 => {
            let revision = revision - rng.i64(0..8);
            Command::Compaction(pb::CompactionRequest { revision, physical: false })
        }
        20 => AuthChange::QuotaRemove(prefix.into()).into(),
        21 => quota(prefix, 0, 0),
        _ => quota(prefix, rng.u64(..4) * 600, rng.u64(..5)),
    }
}

/// Whether the quotas allow a command, by the usage before it and after it in a copy of the store
/// that has no limits. `None` if it fails for another reason.
fn is_allowed(store: &Store, command: &Command) -> Option<bool> {
    let mut free = World::new();
    free.store = restored(store, FEATURE_LEVEL_TENANTS - 1);
    free.apply(command).ok()?;
    let is_within = |quota: Quota| {
        let prefix = str::from_utf8(&quota.prefix).unwrap();
        let measure = |store| {
            let [keys, live_bytes, history_bytes] = recount(store, prefix);
            [keys, live_bytes, live_bytes + history_bytes]
        };
        let limits = [quota.keys_max, quota.bytes_max, quota_bytes_with_history(quota.bytes_max)];
        let mut figures = measure(store).into_iter().zip(measure(&free.store)).zip(limits);
        figures.all(|((before, after), most)| most == 0 || after <= before.max(most))
    };
    Some(store.reader().auth().tenants().quotas().filter_map(|it| it.quota).all(is_within))
}

/// Applies a command, and compares its outcome with the model's and with the check before a
/// proposal.
fn apply_checked(world: &mut World, command: &Command, seed: u64) -> Option<RequestError> {
    let reader = world.reader();
    let is_modelled = reader.auth().tenants().judges_net_change()
        && matches!(command, Command::Put(_) | Command::Txn(_));
    let allowed = is_modelled.then(|| is_allowed(&world.store, command)).flatten();
    let is_foreseen =
        reader.auth().may_exceed_quota(command) && reader.exceeds_quota(command).unwrap();
    let is_counted = !world.store.is_counting_usage();
    let error = world.apply(command).err();
    let is_refused = error == Some(RequestError::NoSpace);
    assert_ne!(allowed, Some(is_refused), "seed {seed}: {command:?}");
    let is_plain = matches!(command, Command::Put(put) if !put.ignore_value);
    assert_eq!(is_foreseen, is_refused && (is_foreseen || (is_plain && is_counted)), "seed {seed}");
    error
}

/// One member counts at once. The other counts, purges and restarts at random, and must give the
/// same replies. The feature level rises on the way.
#[test]
fn usage_equals_a_recount_whenever_a_member_counts() {
    let mut refused = [0; 2];
    for seed in 0..cases(20, 600) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut eager = at_level(FEATURE_LEVEL_TENANTS);
        let mut lazy = at_level(FEATURE_LEVEL_TENANTS);
        let rises_at = rng.u8(..50);
        for step in 0..60 {
            let revision = eager.revision();
            let mut run: Vec<_> =
                (0..rng.u8(1..4)).map(|_| any_command(&mut rng, revision)).collect();
            if step == rises_at {
                run.insert(1, Command::RaiseLevel(FEATURE_LEVEL_NET_QUOTAS));
            }
            let replies: Vec<_> =
                run.iter().map(|command| apply_checked(&mut eager, command, seed)).collect();
            let at_once = lazy.apply_run(&run).replies.into_iter().map(Result::err);
            assert_eq!(at_once.collect::<Vec<_>>(), replies, "seed {seed}");
            refused[usize::from(step >= rises_at)] +=
                replies.iter().filter(|it| **it == Some(RequestError::NoSpace)).count();
            for prefix in PREFIXES {
                let Some(found) = usage(&mut eager.store, prefix) else { continue };
                assert_eq!(found, recount(&eager.store, prefix), "seed {seed}");
            }
            match rng.u8(..11) {
                0 => lazy = lazy.reopen(),
                1..=2 => drop(lazy.store.purge_within(&mut Budget::new(rng.usize(..90))).unwrap()),
                3..=6 => lazy.store.count_usage_within(&mut Budget::new(rng.usize(..4))).unwrap(),
                7 => lazy.store.restore(Ok::<_, quorate_etcd_kv::Error>).unwrap(),
                _ => {}
            }
        }
        let mut copy = restored(&lazy.store, FEATURE_LEVEL_NET_QUOTAS);
        for prefix in PREFIXES {
            let expected = usage(&mut eager.store, prefix);
            assert_eq!(usage(&mut lazy.store, prefix), expected, "seed {seed}");
            assert_eq!(usage(&mut copy, prefix), expected, "seed {seed}, restored");
        }
    }
    assert!(refused.iter().all(|count| *count > 0), "{refused:?}");
}

/// A store with a quota for `a/`, and the keys `a/1` to `a/3`, which count 100 bytes each.
fn with_three_keys(level: u8, bytes_max: u64, keys_max: u64) -> World {
    let mut world = at_level(level);
    world.apply(&quota("a/", bytes_max, keys_max)).unwrap();
    for key in ["a/1", "a/2", "a/3", "a0"] {
        world.try_put(put_of(key, 100)).unwrap();
    }
    world
}

/// A put whose version counts `bytes`.
fn put_of(key: &str, bytes: usize) -> pb::PutRequest {
    put(key, &"v".repeat(bytes - key.len() - 64))
}

#[test]
fn transaction_is_judged_by_its_net_change_from_level_eight_on() {
    let add = |key| op(Request::RequestPut(put_of(key, 100)));
    let delete = |key, end| op(Request::RequestDeleteRange(delete_request(key, end)));
    let unless = |failure| {
        op(Request::RequestTxn(pb::TxnRequest { failure: vec![failure], ..<_>::default() }))
    };
    for (ops, fits) in [
        (vec![add("a/4"), delete("a/1", "")], true),
        (vec![add("a/1"), add("a/4")], false),
        (vec![delete("0", "a/3"), add("a/4"), add("a/5")], true),
        (vec![delete("a/1", ""), delete("a/0", "a/2"), add("a/4"), add("a/5")], false),
        (vec![delete("a/5", "\0"), add("a/4")], false),
        (vec![unless(delete("a/1", "")), add("a/4")], false),
    ] {
        for (bytes_max, keys_max) in [(300, 0), (0, 3)] {
            for level in [FEATURE_LEVEL_TENANTS, FEATURE_LEVEL_NET_QUOTAS] {
                let error =
                    with_three_keys(level, bytes_max, keys_max).apply(&txn(ops.clone())).err();
                let is_refused = !fits || level < FEATURE_LEVEL_NET_QUOTAS;
                assert_eq!(error, is_refused.then_some(RequestError::NoSpace), "{ops:?}");
            }
        }
    }
}

#[test]
fn deletion_makes_room_at_once_until_the_history_is_full_too() {
    let mut world = with_three_keys(FEATURE_LEVEL_NET_QUOTAS, 300, 0);
    assert_eq!(world.try_put(put_of("a/1", 101)), Err(RequestError::NoSpace));
    world.delete("a/", "a0");
    for key in ["a/4", "a/5", "a/6"] {
        world.try_put(put_of(key, 100)).unwrap();
    }
    world.delete("a/", "a0");
    assert_eq!(usage(&mut world.store, "a/"), Some([0, 0, quota_bytes_with_history(300)]));
    assert_eq!(world.try_put(put("a/7", "")), Err(RequestError::NoSpace));
    world.compact(world.revision()).unwrap();
    world.put("a/7", "");
}

#[test]
fn archive_is_replayed_whatever_rule_admitted_its_commands() {
    let mut world = with_three_keys(FEATURE_LEVEL_TENANTS, 300, 0);
    let command = Command::Put(put_of("a/1", 100)).encode();
    let index = world.store.applied().index + 1;
    let entry = Committed { index, term: 1, command: Some(&command), reply_bytes_max: 0 };
    assert!(world.store.replay(&[entry]).unwrap().replies[0].is_ok());
    assert_eq!(usage(&mut world.store, "a/"), Some([3, 300, 100]));
}

#[test]
fn refusal_is_foreseen_only_if_it_is_certain() {
    let mut world = with_three_keys(FEATURE_LEVEL_NET_QUOTAS, 0, 3);
    let new = put("a/4", "");
    let swap = |version, range_end: &'static str| {
        let compare = pb::Compare {
            key: "a/4".into(),
            range_end: range_end.into(),
            target_union: Some(pb::compare::TargetUnion::Version(version)),
            ..pb::Compare::default()
        };
        let success = vec![op(Request::RequestPut(new.clone()))];
        Command::Txn(pb::TxnRequest { compare: vec![compare], success, failure: Vec::new() })
    };
    let before = world.reader();
    for (command, is_foreseen) in [
        (Command::Put(new.clone()), true),
        (Command::Put(put("a/1", "")), false),
        (Command::Put(pb::PutRequest { lease: 9, ..new.clone() }), false),
        (Command::Put(pb::PutRequest { ignore_lease: true, ..new.clone() }), false),
        (Command::Put(pb::PutRequest { ignore_value: true, ..new.clone() }), false),
        (swap(0, ""), true),
        (swap(1, ""), false),
        (swap(0, "a/9"), false),
    ] {
        assert_eq!(before.exceeds_quota(&command).unwrap(), is_foreseen, "{command:?}");
    }
    assert!(!before.auth().may_exceed_quota(&Command::Put(put("b/1", ""))));
    before.auth().count_quota_refusal(&swap(0, ""));
    assert_eq!(before.auth().tenants().quota(b"a/").unwrap().refused, 1);
    // The usage is the newest, and the keys are those of the reader.
    world.delete("a/3", "");
    world.put("a/4", "");
    assert!(!before.exceeds_quota(&Command::Put(new)).unwrap());

    let newer = Command::Put(put("a/5", ""));
    let roomy = with_three_keys(FEATURE_LEVEL_NET_QUOTAS, 0, 4).reader();
    assert!(!roomy.auth().may_exceed_quota(&newer));
    assert!(world.reader().exceeds_quota(&newer).unwrap());
    world.apply(&Command::Alarm(pb::AlarmRequest { action: 1, member_id: 1, alarm: 2 })).unwrap();
    assert!(!world.reader().exceeds_quota(&newer).unwrap(), "the alarm's error comes first");
}

#[test]
fn stored_bytes_are_those_of_the_keys_and_values_that_a_command_wrote() {
    let mut world = World::new();
    let untaken = vec![op(Request::RequestPut(put("never", "written")))];
    let commands = [
        Command::LeaseGrant(pb::LeaseGrantRequest { ttl: 9, id: 1 }),
        Command::Put(pb::PutRequest { lease: 1, ..put("a", "12345") }),
        Command::Put(pb::PutRequest { lease: 1, ignore_value: true, ..put("a", "") }),
        Command::Put(pb::PutRequest { lease: 2, ..put("a", "refused") }),
        Command::Txn(pb::TxnRequest {
            compare: Vec::new(),
            success: ["bb", "bbb", "cccc"].map(|it| op(Request::RequestPut(put(it, "1")))).into(),
            failure: untaken,
        }),
        Command::DeleteRange(delete_request("b", "c")),
        Command::DeleteRange(delete_request("cccc", "")),
        Command::LeaseRevoke(pb::LeaseRevokeRequest { id: 1 }),
    ];
    assert_eq!(world.apply_run(&commands).stored_bytes, [0, 6, 6, 0, 12, 5, 4, 1]);
}

/// A member of release 0.5.0 may apply the same log.
#[test]
fn full_prefix_refuses_only_its_own_puts_until_its_history_is_compacted() {
    let mut world = at_level(FEATURE_LEVEL_TENANTS);
    world.apply(&quota("a/", 300, 0)).unwrap();
    // Each version counts 100 bytes.
    let value = "v".repeat(33);
    let rewrites = [(); 4].map(|()| world.try_put(put("a/1", &value)).err());
    assert_eq!(rewrites, [None, None, None, Some(RequestError::NoSpace)]);
    assert_eq!(usage(&mut world.store, "a/"), Some([1, 100, 200]));
    assert_eq!(world.reader().auth().tenants().quota(b"a/").unwrap().refused, 1);
    let revision = world.put("b/1", &value.repeat(99));
    assert!(!world.reader().is_out_of_space());

    world.compact(revision).unwrap();
    let keeps = pb::PutRequest { ignore_value: true, ..put("a/1", "") };
    let with =
        |other| txn(vec![op(Request::RequestPut(keeps.clone())), op(Request::RequestPut(other))]);
    assert_eq!(world.apply(&with(put("a/22", &value))), Err(RequestError::NoSpace));
    assert_eq!(world.revision(), revision, "a refused transaction writes nothing");
    world.apply(&with(put("a/2", &value))).unwrap();
    assert_eq!(world.delete("a/", "a0").deleted, 2);
    assert_eq!(usage(&mut world.store, "a/"), Some([0, 0, 300]));
}

#[test]
fn prefix_above_its_limit_of_keys_may_still_overwrite_them() {
    let mut world = at_level(FEATURE_LEVEL_TENANTS);
    for key in ["a/1", "a/2", "a/3"] {
        world.put(key, "");
    }
    world.apply(&quota("a/", 0, 2)).unwrap();
    world.put("a/1", "new");
    assert_eq!(world.try_put(put("a/4", "")), Err(RequestError::NoSpace));
    world.delete("a/2", "a0");
    let both = ["a/4", "a/5"].map(|key| op(Request::RequestPut(put(key, ""))));
    assert_eq!(world.apply(&txn(both.into())), Err(RequestError::NoSpace));
    world.put("a/4", "");
}

#[test]
fn setting_a_quota_reads_nothing_and_a_slice_only_its_budget() {
    let mut world = at_level(FEATURE_LEVEL_TENANTS);
    for number in 0..100 {
        world.put(&format!("a/{number}"), "");
    }
    world.apply(&quota("a/", 0, 0)).unwrap();
    world.put("a/new", "");
    let slices = (1..99).find(|_| {
        world.store.count_usage_within(&mut Budget::new(10)).unwrap();
        !world.store.is_counting_usage()
    });
    assert_eq!(slices, Some(11));

    world.apply(&quota("0/", 0, 0)).unwrap();
    world.apply(&AuthChange::QuotaRemove("0/".into()).into()).unwrap();
    assert!(!world.store.is_counting_usage(), "other quotas come and go without a new count");
}
