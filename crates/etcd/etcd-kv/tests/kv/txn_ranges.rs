//! The checks and the cost of a transaction's ranges, against a model that tries every path.

use proptest::{collection::vec, prelude::*, sample::select};
use quorate_engine::Durability;
use quorate_etcd_kv::{Budget, Command, Committed, KeyRange, Reply, check};
use quorate_etcd_proto::etcdserverpb::{self as pb, RequestOp, request_op::Request};

use crate::{
    slices::{ANY_COST, cost},
    world::{World, get, list, op_delete, op_get, op_put, op_txn, txn},
};

const KEYS: &[&str] = &["a", "a\0", "b", "c", "d", "e", "f", "g"];

fn count(key: &str, end: &str) -> RequestOp {
    op_get(pb::RangeRequest { count_only: true, ..list(key, end) })
}

fn bounds() -> impl Strategy<Value = (&'static str, &'static str)> {
    (select(KEYS), prop_oneof![4 => select(KEYS), 2 => Just(""), 1 => Just("\0")])
}

fn puts() -> impl Strategy<Value = RequestOp> {
    select(KEYS).prop_map(|key| op_put(key, "new"))
}

fn deletions() -> impl Strategy<Value = RequestOp> {
    bounds().prop_map(|(key, end)| op_delete(key, end))
}

fn counts() -> impl Strategy<Value = RequestOp> {
    bounds().prop_map(|(key, end)| count(key, end))
}

fn nested(op: impl Strategy<Value = RequestOp> + 'static) -> impl Strategy<Value = Vec<RequestOp>> {
    let op = op.prop_recursive(2, 8, 3, |op| {
        let branches = (vec(op.clone(), 0..3), vec(op, 0..3));
        branches.prop_map(|(success, failure)| op_txn(txn(vec![], success, failure)))
    });
    vec(op, 1..4)
}

/// Every sequence of operations that may run.
fn paths(ops: &[RequestOp]) -> Vec<Vec<&Request>> {
    ops.iter().fold(vec![vec![]], |heads, op| {
        let tails = match op.request.as_ref().unwrap() {
            Request::RequestTxn(it) => [paths(&it.success), paths(&it.failure)].concat(),
            request => vec![vec![request]],
        };
        heads.iter().flat_map(|head| tails.iter().map(|it| [&head[..], it].concat())).collect()
    })
}

fn range_of(request: &Request) -> KeyRange<'_> {
    match request {
        Request::RequestPut(it) => KeyRange::new(&it.key, &[]),
        Request::RequestRange(it) => KeyRange::new(&it.key, &it.range_end),
        Request::RequestDeleteRange(it) => KeyRange::new(&it.key, &it.range_end),
        Request::RequestTxn(_) => panic!("paths are flat"),
    }
}

fn scans(path: &[&Request], key: &[u8]) -> u64 {
    let ranges = path.iter().map(|it| range_of(it));
    ranges.filter(|it| it.single().is_none() && it.contains(key)).count() as u64
}

fn most_scans(ops: &[RequestOp], key: &str) -> u64 {
    paths(ops).iter().map(|path| scans(path, key.as_bytes())).max().unwrap()
}

fn filled() -> World {
    let mut world = World::new();
    let puts = KEYS.iter().map(|key| op_put(key, "old")).collect();
    world.txn(txn(vec![], puts, vec![])).unwrap();
    world
}

fn cost_of(world: &World, ops: Vec<RequestOp>) -> quorate_etcd_kv::Cost {
    cost(&world.reader(), &Command::Txn(txn(vec![], ops, vec![])), ANY_COST, 5)
}

proptest! {
    #[test]
    fn cut_reply_completes_to_the_whole_one(
        ops in nested(prop_oneof![puts(), deletions(), counts()]),
        steps in 1..40_usize,
    ) {
        let all = |revision| op_get(pb::RangeRequest { revision, ..list("a", "z") });
        let ops = ops.into_iter().flat_map(|op| [all(0), op, op_get(get("b")), all(2), all(0)]);
        let request = txn(vec![], ops.collect(), vec![]);
        let Ok(whole) = filled().txn(request.clone()) else { return Ok(()) };
        // Later entries of the run overwrite and compact what the ranges saw.
        let overwrite = txn(vec![], vec![op_put("a", "later"), op_delete("b", "z")], vec![]);
        let revision = whole.header.unwrap().revision + 1;
        let compaction = Command::Compaction(pb::CompactionRequest { revision, physical: false });
        let log = [Command::Txn(request), Command::Txn(overwrite), compaction].map(|it| it.encode());
        let run: Vec<_> = (2..)
            .zip(&log)
            .map(|(index, it)| Committed { index, term: 1, command: Some(it), reply_bytes_max: 1 })
            .collect();
        let mut world = filled();
        let output = world.store.apply(&run, Durability::Relaxed).unwrap();
        world.purge_all();
        let Ok(Reply::Cut(cut)) = &output.replies[0] else { panic!("{output:?}") };
        let mut reply = cut.complete();
        let completed = (0..10_000).find_map(|_| reply.advance(&mut Budget::new(steps)).unwrap());
        prop_assert_eq!(completed, Some(whole));
    }

    #[test]
    fn duplicate_is_a_put_and_another_write_on_one_path(
        ops in nested(prop_oneof![puts(), deletions()]),
    ) {
        let has_duplicate = paths(&ops).iter().any(|path| {
            let writes = |key| path.iter().filter(|it| range_of(it).contains(key)).count();
            path.iter().any(|it| matches!(it, Request::RequestPut(put) if writes(&put.key) > 1))
        });
        prop_assert_eq!(check::txn(&txn(vec![], vec![], ops), 128).is_err(), has_duplicate);
    }

    #[test]
    fn key_costs_its_reads_and_its_repeated_deletions(
        reads in nested(counts()),
        deletions in nested(deletions()),
    ) {
        let of_key = |key| most_scans(&reads, key) + most_scans(&deletions, key).saturating_sub(1);
        let expected: u64 = KEYS.iter().copied().map(of_key).sum();
        prop_assert_eq!(cost_of(&filled(), [reads, deletions].concat()).keys, expected);
    }

    #[test]
    fn range_costs_the_earlier_puts_of_its_branch(
        success in vec(prop_oneof![puts(), counts()], 0..12),
        failure in vec(prop_oneof![puts(), counts()], 0..12),
    ) {
        let ops = vec![op_txn(txn(vec![], success, failure))];
        let of_path = |path: Vec<&Request>| -> u64 {
            let later_scans = |at: usize| match path[at] {
                Request::RequestPut(put) => scans(&path[at..], &put.key),
                _ => 0,
            };
            (0..path.len()).map(later_scans).sum()
        };
        let expected = paths(&ops).into_iter().map(of_path).max().unwrap();
        prop_assert_eq!(cost_of(&World::new(), ops).keys, expected);
    }
}

#[test]
fn estimate_scans_each_key_once_for_any_number_of_ranges() {
    let key = |number: u64| format!("k{number:03}");
    let mut world = World::new();
    world.txn(txn(vec![], (0..500).map(|it| op_put(&key(it), "v")).collect(), vec![])).unwrap();
    let disjoint = cost_of(&world, (0..500).map(|it| op_delete(&key(it), &key(it + 1))).collect());
    assert_eq!((disjoint.keys, disjoint.steps), (0, 500));
    let nested = cost_of(&world, (0..500).map(|it| op_delete(&key(it), "l")).collect());
    assert_eq!((nested.keys, nested.steps), ((0..500).sum(), 500));
}

#[test]
fn reply_estimate_includes_own_puts() {
    let value = "v".repeat(10_000);
    for (range, values) in [
        (get("a"), 1),
        (list("a", "z"), 2),
        (pb::RangeRequest { limit: 1, ..list("a", "z") }, 1),
        (pb::RangeRequest { keys_only: true, ..list("a", "z") }, 0),
        (pb::RangeRequest { revision: 1, ..list("a", "z") }, 0),
    ] {
        let read = op_get(range);
        let ops = vec![op_put("a", &value), op_put("b", &value), read, op_put("c", &value)];
        assert_eq!(cost_of(&World::new(), ops).reply_bytes / 10_000, values);
    }
}
