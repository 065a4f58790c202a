//! Long reads in slices: results do not depend on the budget, and every slice is bounded.

use bytes::Bytes;
use quorate_etcd_kv::{Budget, Command, Cost, Reader, StreamStep, is_costly};
use quorate_etcd_proto::etcdserverpb::{
    self as pb,
    compare::{CompareResult, TargetUnion},
    request_op::Request,
};

use crate::world::{World, compare, get, list, op_delete, op_get, op_put, op_txn, put, txn};

/// Keys with old versions, deleted keys, a half-purged compaction, leases, an alarm.
fn world() -> World {
    let mut world = World::new();
    for id in 1..=20 {
        world.grant(id, 100).unwrap();
    }
    for round in 0..3 {
        for number in 0..60 {
            let lease = if number < 20 { number + 1 } else { 0 };
            let value = format!("{}", (number * 7 + round) % 10).repeat(600);
            let put = put(&format!("k{number:02}"), &value);
            world.try_put(pb::PutRequest { lease, ..put }).unwrap();
        }
    }
    for _ in 0..30 {
        world.put("k05", "hot");
    }
    world.delete("k30", "k40");
    world.compact(90).unwrap();
    world.store.purge(25).unwrap();
    world.alarm(1, 1, 1);
    world
}

fn ranges() -> Vec<pb::RangeRequest> {
    let all = || list("k", "l");
    vec![
        all(),
        list("k05", ""),
        list("x", "z"),
        list("z", "a"),
        pb::RangeRequest { limit: 7, ..all() },
        pb::RangeRequest { limit: 50, ..all() },
        pb::RangeRequest { count_only: true, limit: 3, ..all() },
        pb::RangeRequest { keys_only: true, revision: 150, ..all() },
        pb::RangeRequest { sort_order: 2, limit: 5, ..all() },
        pb::RangeRequest { sort_target: 3, limit: 5, ..all() },
        pb::RangeRequest { sort_order: 2, sort_target: 4, limit: 9, ..all() },
        pb::RangeRequest { sort_order: 1, sort_target: 4, keys_only: true, ..all() },
        pb::RangeRequest { min_mod_revision: 140, max_mod_revision: 190, limit: 4, ..all() },
    ]
}

const BUDGETS: [usize; 4] = [1, 3, 40, 10_000];

#[test]
fn what_is_measured_is_what_the_rest_takes() {
    let world = world();
    let mut splits = 0;
    for request in ranges() {
        let mut first = world.reader().long_range(&request).unwrap();
        let mut rest = first.split_off();
        while rest.is_none()
            && first.advance(&mut Budget::new(1), &mut Vec::new()).unwrap().is_none()
        {
            rest = first.split_off();
        }
        let Some(mut rest) = rest else { continue };
        let mut kvs = Vec::new();
        let ends = [&mut first, &mut rest]
            .map(|it| it.advance(&mut Budget::unlimited(), &mut kvs).unwrap());
        let bytes = prost::Message::encoded_len(&pb::RangeResponse { kvs, ..Default::default() });
        assert_eq!((first.measured_bytes(), &ends[0]), (bytes, &ends[1]), "{request:?}");
        splits += 1;
    }
    assert_eq!(splits, ranges().len() - 2, "all but those sorted by value");
}

#[test]
fn get_is_encoded_and_refused_as_its_range_is() {
    use prost::Message;
    let reader = world().reader();
    for key in ["", "k01", "k05", "k35", "none"] {
        for (revision, limit) in [(0, 0), (0, 1), (-1, -1), (50, 0), (150, 0), (9_999, 0)] {
            let request = pb::RangeRequest { revision, limit, ..get(key) };
            let Some(got) = reader.get(&request).transpose() else {
                assert_eq!((key, revision), ("k05", 150), "only many later versions need a scan");
                continue;
            };
            let whole =
                reader.range(&request).map(|it| it.encode_to_vec()).map_err(|it| it.to_string());
            assert_eq!(got.map(|it| it.encode_to_vec()).map_err(|it| it.to_string()), whole);
        }
    }
    let others = ranges().into_iter().map(|it| pb::RangeRequest { range_end: Bytes::new(), ..it });
    for request in others.chain(ranges()) {
        if let Some(got) = reader.get(&request).unwrap() {
            assert_eq!(pb::RangeResponse::from(got), reader.range(&request).unwrap());
        }
    }
}

#[test]
fn ranges_are_the_same_in_slices() {
    let world = world();
    for request in ranges() {
        let whole = world.reader().range(&request).unwrap();
        for budget in BUDGETS {
            let mut slices = world.reader().long_range(&request).unwrap();
            let mut kvs = Vec::new();
            let end = loop {
                let had = kvs.len();
                let end = slices.advance(&mut Budget::new(budget), &mut kvs).unwrap();
                assert!(end.is_some() || kvs.len() - had <= 1 + budget, "{request:?} {budget}");
                if let Some(end) = end {
                    break end;
                }
            };
            assert_eq!(pb::RangeResponse { kvs, ..end }, whole, "{request:?} {budget}");
        }
    }
}

#[test]
fn streams_are_the_same_in_slices() {
    let world = world();
    let streamed =
        ranges().into_iter().filter(|request| world.reader().range_stream(request, 1).is_ok());
    for request in streamed {
        for budget in BUDGETS {
            let mut whole = world.reader().range_stream(&request, 2_000).unwrap();
            let mut slices = world.reader().range_stream(&request, 2_000).unwrap();
            loop {
                match slices.advance(&mut Budget::new(budget)).unwrap() {
                    StreamStep::Working => {}
                    StreamStep::Chunk(chunk) => {
                        assert_eq!(Some(chunk), whole.next_chunk().unwrap(), "{request:?}");
                    }
                    StreamStep::Ended => break,
                }
            }
            assert_eq!(whole.next_chunk().unwrap(), None);
        }
    }
}

#[test]
fn transactions_are_the_same_in_slices() {
    let world = world();
    let over = |version| pb::Compare {
        range_end: Bytes::from("l"),
        ..compare("k", CompareResult::Greater, TargetUnion::Version(version))
    };
    let holds = over(0);
    let fails = over(5);
    let ops = || ranges().into_iter().map(op_get).collect::<Vec<_>>();
    for compares in [vec![], vec![holds.clone()], vec![holds, fails]] {
        let request = txn(compares, ops(), ops().split_off(3));
        let whole = world.reader().txn(&request).unwrap();
        for budget in BUDGETS {
            let mut slices = world.reader().long_txn(&request).unwrap();
            let answer = loop {
                if let Some(answer) = slices.advance(&mut Budget::new(budget)).unwrap() {
                    break answer;
                }
            };
            assert_eq!(answer, whole, "{budget}");
        }
    }
}

#[test]
fn hashes_are_the_same_in_slices() {
    let mut world = world();
    for gone in [false, true] {
        if gone {
            world.delete("k", "l");
        }
        let whole = (world.reader().hash_kv(0).unwrap(), world.reader().hash().unwrap());
        for budget in BUDGETS {
            let mut hashes =
                [world.reader().long_hash_kv(0).unwrap(), world.reader().long_hash().unwrap()].map(
                    |mut slices| {
                        let mut count = 1;
                        loop {
                            if let Some(hash) = slices.advance(&mut Budget::new(budget)).unwrap() {
                                break (hash, count);
                            }
                            count += 1;
                        }
                    },
                );
            let [(kv, slices), (all, more)] = &mut hashes;
            assert_eq!((*kv, all.hash), whole);
            assert!(*slices >= 200 / budget && more >= slices, "{slices} {more}");
        }
    }
}

/// A count that finds nothing alive is work too.
#[test]
fn what_is_gone_costs_as_well() {
    let mut world = world();
    world.delete("k", "l");
    let request = pb::RangeRequest { count_only: true, ..list("k", "l") };
    let mut slices = world.reader().long_range(&request).unwrap();
    let mut count = 0;
    while slices.advance(&mut Budget::new(10), &mut Vec::new()).unwrap().is_none() {
        count += 1;
    }
    assert!(count >= 6, "{count}");
}

#[test]
fn a_sorted_range_with_a_limit_keeps_few_keys_and_long_ones_spend_its_slices() {
    let mut world = World::new();
    for number in 10..60 {
        world.put(&format!("k{number}{}", "x".repeat(10_000)), "");
    }
    let last = pb::RangeRequest { sort_order: 2, sort_target: 3, limit: 3, ..list("k", "l") };
    let mut range = world.reader().long_range(&last).unwrap();
    let mut kvs = Vec::new();
    let mut held = Vec::new();
    while range.advance(&mut Budget::new(20), &mut kvs).unwrap().is_none() {
        held.push(range.held_bytes() / 10_000);
    }
    assert!(held.len() >= 50 && held.iter().max() == Some(&5), "{held:?}");
    assert!(kvs.iter().map(|kv| kv.mod_revision).eq([51, 50, 49]));
}

pub(crate) const ANY_COST: Cost = Cost {
    keys: u64::MAX,
    steps: u64::MAX,
    kept_pairs: u64::MAX,
    reply_bytes: u64::MAX,
    kept_bytes: u64::MAX,
    tells_gone: true,
};

pub(crate) fn cost(reader: &Reader, command: &Command, most: Cost, budget: usize) -> Cost {
    let mut cost = reader.clone().long_cost(command, most);
    loop {
        if let Some(cost) = cost.advance(&mut Budget::new(budget)).unwrap() {
            break cost;
        }
    }
}

#[test]
fn what_a_command_reads_and_writes_again_is_counted_up_to_a_bound() {
    let mut world = World::new();
    for number in 0..10 {
        world.put(&format!("large{number}"), &"v".repeat(10_000));
    }
    let large = || get("large0");
    let kept = pb::PutRequest { ignore_value: true, ..put("large0", "") };
    let prev = pb::PutRequest { prev_kv: true, ..put("large0", "") };
    let op_kept = pb::RequestOp { request: Some(Request::RequestPut(kept.clone())) };
    let all = |range| vec![op_put("a", "1"), op_get(range)];
    let delete =
        pb::DeleteRangeRequest { key: "large".into(), range_end: "largf".into(), prev_kv: true };
    let gets = |count| std::iter::repeat_with(|| op_get(large())).take(count);
    let nested = op_txn(txn(vec![], gets(5).chain([op_kept]).collect(), gets(2).collect()));
    let first = pb::RangeRequest { limit: 3, ..list("large", "largf") };
    let keys = pb::RangeRequest { keys_only: true, ..list("large", "largf") };
    let future = pb::RangeRequest { revision: 99, ..large() };
    let cases = [
        (Command::Put(put("large0", "v")), (0, 0), false),
        (Command::Put(prev), (1, 0), false),
        (Command::Put(kept), (0, 1), true),
        (Command::DeleteRange(delete), (10, 0), true),
        (Command::Txn(txn(vec![], all(large()), vec![])), (1, 0), false),
        (Command::Txn(txn(vec![], all(first), vec![])), (3, 0), true),
        (Command::Txn(txn(vec![], all(keys), vec![])), (0, 0), true),
        (Command::Txn(txn(vec![], vec![nested], gets(20).collect())), (27, 1), true),
        (Command::Txn(txn(vec![], all(future), gets(1).collect())), (1, 0), true),
    ];
    for (command, (told, kept), costly) in cases {
        assert_eq!(is_costly(&command), costly, "{command:?}");
        for budget in BUDGETS {
            let found = cost(&world.reader(), &command, ANY_COST, budget);
            let values = (found.reply_bytes / 10_000, found.kept_bytes / 10_000);
            assert_eq!(values, (told, kept), "{command:?}");
            let most = Cost { reply_bytes: 25_000, ..ANY_COST };
            let found = cost(&world.reader(), &command, most, budget).reply_bytes / 10_000;
            assert!(found == told || found >= 2, "{command:?}");
        }
    }
}

#[test]
fn what_a_transaction_looks_at_is_counted_up_to_a_bound() {
    let mut world = World::new();
    let live = 50;
    for number in 10..60 {
        world.put(&format!("k{number}"), "v");
    }
    let count = |limit| op_get(pb::RangeRequest { count_only: true, limit, ..list("k", "l") });
    let nested = op_txn(txn(vec![over("k")], vec![count(0)], vec![count(3)]));
    let cases = [
        (txn(vec![], vec![op_put("a", "1"), op_get(list("k05", ""))], vec![]), 0),
        (txn(vec![over("k")], vec![], vec![]), live),
        (txn(vec![over("k"), over("k50")], vec![], vec![count(0)]), 2 * live + 10),
        (txn(vec![], vec![op_get(list("k", "l")), op_delete("k", "l")], vec![]), 8 * live),
        (txn(vec![], vec![nested], vec![]), 2 * live),
        (txn(vec![], vec![op_delete("k", "l"), op_delete("k", "k20")], vec![]), 10),
        (txn(vec![], vec![op_delete("k10", ""), op_delete("k", "l")], vec![]), 0),
        (txn(vec![], vec![op_delete("k", "l")], vec![op_delete("k", "l")]), 0),
    ];
    for (request, keys) in cases {
        let command = Command::Txn(request.clone());
        assert_eq!(is_costly(&command), cost(&world.reader(), &command, ANY_COST, 9).steps > 0);
        for budget in BUDGETS {
            let most = |keys_max| Cost { keys: keys_max, ..ANY_COST };
            let count = |keys_max| cost(&world.reader(), &command, most(keys_max), budget).keys;
            assert_eq!(count(u64::MAX), keys, "{request:?}");
            let end = if budget <= 3 { 50 } else { keys + 1 };
            assert!(keys <= 20 || (21..end).contains(&count(20)), "{request:?}");
        }
    }
}

/// A 31 KB transaction that repeatedly compares 50,000 deleted keys would block all members for a
/// minute. A lock that scans its prefix's tombstones once is an ordinary request.
#[test]
fn what_a_transaction_passes_is_counted_alive_or_not() {
    let mut world = World::new();
    for number in 10..60 {
        world.put(&format!("k{number}"), "v");
    }
    world.delete("k", "l");
    let passed = 2 * 50;
    let count = op_get(pb::RangeRequest { count_only: true, ..list("k", "l") });
    let delete = || op_delete("k", "l");
    let parts = || vec![op_delete("k", "k30"), op_delete("k30", "k40"), op_delete("k40", "l")];
    let lock = txn(vec![], vec![op_put("k1", "1"), count.clone()], vec![count.clone()]);
    let many =
        |key: usize| op_get(pb::RangeRequest { count_only: true, ..list(&format!("a{key}"), "b") });
    let behind_many = (0..8).map(many).chain([op_put("a", "1"), count.clone()]).collect();
    let cases = [
        (txn(vec![over("k"); 20], vec![op_put("a", "1")], vec![]), 19 * passed),
        (lock, 1),
        (txn(vec![over("k")], vec![op_put("a", "1")], vec![count]), passed),
        (txn(vec![], behind_many, vec![]), 0),
        (txn(vec![], vec![delete()], vec![delete()]), 0),
        (txn(vec![], parts(), vec![]), 0),
        (txn(vec![], vec![delete(), delete(), delete()], vec![]), 2 * passed),
    ];
    for (request, keys) in cases {
        let command = Command::Txn(request.clone());
        assert!(is_costly(&command), "{request:?}");
        for budget in BUDGETS {
            assert_eq!(cost(&world.reader(), &command, ANY_COST, budget).keys, keys, "{request:?}");
        }
    }
}

/// Thousands of comparisons with one large value read it as often, so they must not count as free.
#[test]
fn bytes_that_are_compared_are_counted() {
    let mut world = World::new();
    world.put("large", &"v".repeat(512 * 100));
    world.put("larger", &"v".repeat(512 * 200));
    let is = |key: &str| compare(key, CompareResult::Equal, TargetUnion::Value("v".into()));
    let all = pb::Compare { range_end: Bytes::from("largf"), ..is("large") };
    let cases = [
        (vec![is("large")], 100, false),
        (vec![is("large"); 30], 3_000, true),
        (vec![is("large"), is("larger")], 300, true),
        (vec![all], 300, true),
    ];
    for (compares, keys, costly) in cases {
        let command = Command::Txn(txn(compares, vec![op_put("a", "1"), op_get(get("b"))], vec![]));
        assert_eq!(is_costly(&command), costly);
        for budget in BUDGETS {
            let found = cost(&world.reader(), &command, ANY_COST, budget);
            assert!((keys..keys + 30).contains(&found.keys), "{found:?}");
            assert_eq!((found.reply_bytes, found.kept_bytes), (0, 0));
        }
    }
}

/// A comparison over all keys from `key` to `l`.
fn over(key: &str) -> pb::Compare {
    pb::Compare {
        range_end: Bytes::from("l"),
        ..compare(key, CompareResult::Greater, TargetUnion::Version(0))
    }
}
