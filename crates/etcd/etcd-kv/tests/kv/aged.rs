//! Reads of a store with many versions and deleted keys, on the engine that ships: their answers
//! against the naive model, and their cost.

use std::{path::Path, sync::Arc};

use fastrand::Rng;
use quorate_etcd_kv::{Budget, Command, Cost, Reader, Store, StoreLimits, VERSIONED_TABLES};
use quorate_etcd_proto::etcdserverpb::{
    self as pb,
    compare::{CompareResult, TargetUnion},
};
use quorate_lsm::{Lsm, LsmConfig};
use quorate_test_support::cases;
use quorate_vfs::MemoryVfs;

use crate::{
    model::Model,
    world::{World, bytes, compare, delete_request, list, op_delete, op_get, op_put, refused, txn},
};

const KEYS: u32 = 60;

fn key(number: u32) -> String {
    format!("k{number:05}")
}

fn open(vfs: &MemoryVfs, limits: StoreLimits) -> World {
    let config = LsmConfig { versioned: &VERSIONED_TABLES, ..LsmConfig::tiny() };
    let engine = Lsm::open(Arc::new(vfs.clone()), Path::new("/state"), config).unwrap();
    World { store: Store::open(Box::new(engine)).unwrap().with_limits(limits), ..World::new() }
}

fn some_keys(rng: &mut Rng) -> (String, String) {
    let low = if rng.bool() { 0 } else { rng.u32(..KEYS) };
    (key(low), if rng.bool() { "\0".into() } else { key(low + rng.u32(1..KEYS)) })
}

fn some_range(rng: &mut Rng, model: &Model) -> pb::RangeRequest {
    let (low, high) = some_keys(rng);
    pb::RangeRequest {
        revision: if rng.bool() { 0 } else { rng.i64(model.compacted.max(1)..=model.revision) },
        limit: rng.i64(0..4),
        keys_only: rng.bool(),
        count_only: rng.u8(..5) == 0,
        ..list(&low, &high)
    }
}

fn some_command(rng: &mut Rng, model: &Model) -> Command {
    let one = key(rng.u32(..KEYS));
    let (low, high) = some_keys(rng);
    let whole = || op_get(pb::RangeRequest { limit: 1, ..list(&low, &high) });
    let success = match rng.u8(..20) {
        0 => {
            let revision = rng.i64(model.compacted.max(0)..=model.revision);
            return Command::Compaction(pb::CompactionRequest { revision, physical: false });
        }
        1..4 => return Command::DeleteRange(delete_request(&low, &high)),
        4..7 => {
            let first = rng.u32(..KEYS);
            (first..KEYS.min(first + 25)).map(|number| op_put(&key(number), "many")).collect()
        }
        7..10 => vec![op_put(&key(rng.u32(..2) * 30), "hot")],
        10..13 => vec![whole(), op_put(&one, "lock"), whole(), op_get(some_range(rng, model))],
        13..15 => vec![whole(), op_delete(&low, &high), whole()],
        15..17 => vec![op_delete(&one, ""), whole()],
        _ => {
            let none = compare(&low, CompareResult::Equal, TargetUnion::Version(0));
            let none = pb::Compare { range_end: bytes(&high), ..none };
            return Command::Txn(txn(vec![none], vec![op_put(&one, "first")], vec![whole()]));
        }
    };
    Command::Txn(txn(vec![], success, vec![]))
}

fn read_in_slices(reader: &Reader, range: &pb::RangeRequest, steps: usize) -> pb::RangeResponse {
    let mut long = refused(reader.clone().long_range(range)).unwrap();
    let mut kvs = Vec::new();
    loop {
        if let Some(end) = long.advance(&mut Budget::new(steps), &mut kvs).unwrap() {
            return pb::RangeResponse { kvs, ..end };
        }
    }
}

#[test]
fn answers_are_the_models_through_deletions_compactions_flushes_and_restarts() {
    for seed in 0..cases(4, 400) {
        let rng = &mut Rng::with_seed(seed);
        let limits = StoreLimits {
            count_span_steps: rng.usize(1..12),
            count_bytes_max: [500, 1 << 20][rng.usize(..2)],
            deletion_part_bytes: [300, 1 << 20][rng.usize(..2)],
            cross_checks: false,
            ..StoreLimits::default()
        };
        let vfs = MemoryVfs::new();
        let mut world = open(&vfs, limits);
        let mut model = Model::new();
        // A reader that the writer has left behind shares its caches.
        let mut earlier = (world.reader(), model.clone());
        for _ in 0..80 {
            match rng.u8(..30) {
                0 => {
                    world.store.checkpoint().unwrap();
                    drop((world, earlier));
                    world = open(&vfs, limits);
                    earlier = (world.reader(), model.clone());
                }
                1..4 => world.store.checkpoint().unwrap(),
                4..7 => {
                    world.store.next_file_compaction().unwrap().into_iter().for_each(|job| job());
                }
                7..10 => {
                    world.store.purge_within(&mut Budget::new(rng.usize(..300))).unwrap();
                }
                10..13 => earlier = (world.reader(), model.clone()),
                _ => {
                    let run: Vec<_> =
                        (0..rng.u8(1..4)).map(|_| some_command(rng, &model)).collect();
                    for (command, reply) in run.iter().zip(world.apply_run(&run).replies) {
                        assert_eq!(reply, model.apply(command), "seed {seed}: {command:?}");
                    }
                }
            }
            for (reader, model) in [(&world.reader(), &model), (&earlier.0, &earlier.1)] {
                let range = some_range(rng, model);
                let answer = read_in_slices(reader, &range, [1, 7, usize::MAX][rng.usize(..3)]);
                assert_eq!(Ok(answer), model.range(&range), "seed {seed}: {range:?}");
            }
        }
    }
}

/// Repeated scans make the engine rearrange the index in its cache.
#[test]
fn repeated_lists_at_old_revisions_are_the_models() {
    for seed in 0..cases(1, 20) {
        let rng = &mut Rng::with_seed(seed);
        let config =
            LsmConfig { versioned: &VERSIONED_TABLES, block_bytes: 200, ..LsmConfig::default() };
        let engine = Lsm::open(Arc::new(MemoryVfs::new()), Path::new("/state"), config).unwrap();
        let mut world = World { store: Store::open(Box::new(engine)).unwrap(), ..World::new() };
        let mut model = Model::new();
        for round in 1..=50 {
            let (low, high) = some_keys(rng);
            let keys = (0..round.min(16)).filter(|_| rng.u8(..3) > 0);
            let puts = keys.map(|number| op_put(&key(number), &round.to_string())).collect();
            let command = match rng.u8(..10) {
                0 => Command::DeleteRange(delete_request(&low, &high)),
                1 if round % 4 == 0 => {
                    let revision = rng.i64(model.compacted.max(0)..=model.revision);
                    Command::Compaction(pb::CompactionRequest { revision, physical: false })
                }
                _ => Command::Txn(txn(vec![], puts, vec![])),
            };
            let reply = model.apply(&command);
            assert_eq!(world.apply_run(&[command]).replies, [reply]);
            if round % 25 != 0 {
                continue;
            }
            world.store.purge_within(&mut Budget::new(rng.usize(..3_000))).unwrap();
            world.store.checkpoint().unwrap();
            for _ in 0..30 {
                let range =
                    pb::RangeRequest { limit: rng.i64(0..2) * 9, ..some_range(rng, &model) };
                let steps = [1, 30, usize::MAX][rng.usize(..3)];
                let answer = read_in_slices(&world.reader(), &range, steps);
                assert_eq!(Ok(answer), model.range(&range), "seed {seed}: {range:?}");
            }
        }
    }
}

fn fill(world: &mut World, numbers: impl Iterator<Item = u32>) -> i64 {
    let puts = numbers.map(|number| op_put(&key(number), "")).collect();
    world.txn(txn(vec![], puts, vec![])).unwrap();
    world.revision()
}

/// The count of a range, if reading it takes fewer than `steps`.
fn count_within(world: &World, range: &pb::RangeRequest, steps: usize) -> Option<i64> {
    let mut long = world.reader().long_range(range).unwrap();
    long.advance(&mut Budget::new(steps), &mut Vec::new()).unwrap().map(|end| end.count)
}

#[test]
fn a_key_costs_a_few_steps_however_many_versions_it_has() {
    let mut world = World::new();
    let revisions: Vec<_> = (0..30).map(|_| fill(&mut world, 0..100)).collect();
    for (revision, steps) in [(0, 201), (revisions[15], 301)] {
        let range = pb::RangeRequest { revision, keys_only: true, ..list("k", "l") };
        assert_eq!(count_within(&world, &range, steps), Some(100));
    }
}

#[test]
fn keys_that_are_newer_than_the_revision_spend_the_budget() {
    let mut world = World::new();
    fill(&mut world, 0..100);
    let range = pb::RangeRequest { revision: 1, ..list("k", "l") };
    assert_eq!([50, 101].map(|steps| count_within(&world, &range, steps)), [None, Some(0)]);
}

#[test]
fn deleted_keys_are_scanned_once_however_the_queue_moves_on() {
    let mut world = World::new();
    let all = list("k", "l");
    for round in 0..3 {
        let full = fill(&mut world, round * 3_000..(round + 1) * 3_000 + 10);
        world.delete("k", &key((round + 1) * 3_000));
        assert_eq!(count_within(&world, &all, 6_000), None);
        assert_eq!(count_within(&world, &all, 7_000), Some(10));
        assert_eq!(count_within(&world, &all, 700), Some(10));
        let before = pb::RangeRequest { revision: full, ..all.clone() };
        assert_eq!(world.range(&before).unwrap().kvs.len(), 3_010);
    }
    world.put(&key(4_444), "again");
    assert_eq!(count_within(&world, &all, 1_100), Some(11));

    let lock = Command::Txn(txn(vec![], vec![op_put("k", ""), op_get(all)], vec![]));
    let most = Cost { keys: 99, steps: u64::MAX, reply_bytes: u64::MAX, ..Cost::default() };
    let mut admission = world.reader().long_cost(&lock, most);
    let cost = admission.advance(&mut Budget::new(1_200)).unwrap().unwrap();
    assert_eq!(cost.keys, 12 * 8, "the live keys and its own put");

    // These decide the state, so they pass every deleted key and are charged for that.
    let absent = compare("k", CompareResult::Equal, TargetUnion::Version(0));
    let comparison = txn(vec![pb::Compare { range_end: bytes("l"), ..absent }], vec![], vec![]);
    for command in [Command::Txn(comparison), Command::DeleteRange(delete_request("k", "l"))] {
        let cost = world.reader().long_cost(&command, most).advance(&mut Budget::unlimited());
        assert!(cost.unwrap().unwrap().steps > 18_000);
    }
}
