//! The allocations of a put, a Kubernetes swap and a get, in a key space on the log-structured
//! engine. Counts do not depend on the optimiser or on the machine's load.

#![allow(
    clippy::unwrap_used,
    reason = "a test that meets something unexpected should fail at once"
)]

use std::{path::Path, sync::Arc};

use allocation_counter::{AllocationInfo, measure};
use bytes::Bytes;
use quorate_engine::Durability;
use quorate_etcd_disk::state;
use quorate_etcd_kv::{
    AccountRecords, Budget, Command, Committed, EntrySource, Rewritten, Store, StoreLimits,
    is_costly,
};
use quorate_etcd_proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest,
    compare::{CompareTarget, TargetUnion},
    request_op::Request,
};
use quorate_lsm::LsmResources;
use quorate_storage::{EngineConfig, StateDir};
use quorate_vfs::MemoryVfs;

const KEYS: u64 = 1_000;
/// The entries of a run under the load of a hundred clients.
const RUN: usize = 25;

fn key(number: u64) -> Bytes {
    format!("/registry/leases/kube-node-lease/node-{:026}", number * 7_919 % KEYS).into()
}

fn put(number: u64, value_bytes: usize) -> PutRequest {
    PutRequest { key: key(number), value: vec![7; value_bytes].into(), ..PutRequest::default() }
}

fn puts(count: u64, value_bytes: usize) -> Vec<Command> {
    (0..count).map(|number| Command::Put(put(number, value_bytes))).collect()
}

/// Swaps that succeed, once after each key was put or swapped.
fn swaps(store: &Store) -> Vec<Command> {
    let op = |request| vec![RequestOp { request: Some(request) }];
    let swap = |number: u64| {
        let revision = store.revision() + 1 - (KEYS - number).cast_signed();
        Command::Txn(TxnRequest {
            compare: vec![Compare {
                target: CompareTarget::Mod.into(),
                key: key(number),
                target_union: Some(TargetUnion::ModRevision(revision)),
                ..Compare::default()
            }],
            success: op(Request::RequestPut(put(number, 256))),
            failure: op(Request::RequestRange(RangeRequest { key: key(number), ..<_>::default() })),
        })
    };
    (0..KEYS).map(swap).collect()
}

/// A store with all keys, in table files.
fn filled() -> Store {
    let vfs = Arc::new(MemoryVfs::new());
    let resources = LsmResources::default();
    let dir = StateDir::lock(vfs, Path::new("/state"), EngineConfig::default()).unwrap();
    let limits = StoreLimits { cross_checks: false, ..StoreLimits::default() };
    let mut store =
        Store::open(state::open(&dir, &resources).unwrap()).unwrap().with_limits(limits);
    let moved = store.rewrite_into(|old| state::migrate(&dir, &resources, old), usize::MAX);
    assert!(matches!(moved, Ok(Rewritten::Wholly(_))));
    apply(&mut store, &puts(KEYS, 256), RUN, true);
    store.checkpoint().unwrap();
    store
}

/// Applies commands that each make a revision, as a member does.
fn apply(store: &mut Store, commands: &[Command], run: usize, is_foreign: bool) -> AllocationInfo {
    // An entry's buffer is already shared with the log.
    let log: Vec<_> = commands.iter().map(Command::encode).collect();
    let payloads = log.clone();
    let reply_bytes_max = if is_foreign { 0 } else { 1 << 20 };
    let entries: Vec<_> = (payloads.iter().zip(store.applied().index + 1..))
        .map(|(it, index)| Committed { index, term: 1, command: Some(it), reply_bytes_max })
        .collect();
    let sources: Vec<_> =
        payloads.iter().map(|it| EntrySource { buffer: Some(it), is_foreign }).collect();
    measure(|| {
        for (entries, sources) in entries.chunks(run).zip(sources.chunks(run)) {
            let account = |_, _: &_| Ok(AccountRecords::default());
            let output = store.apply_accounted(entries, sources, Durability::Relaxed, account);
            assert_eq!(output.unwrap().revisions.len(), entries.len());
        }
    })
}

/// Asserts the allocations of `KEYS` operations, in tenths for each.
#[track_caller]
fn assert_tenths(what: &str, counted: &AllocationInfo, most: u64) {
    let tenths = (10 * counted.count_total).div_ceil(KEYS);
    assert!(tenths <= most, "{what}: {tenths} tenths of an allocation, above {most}");
}

#[test]
fn put_allocates_its_event_and_a_share_of_its_run() {
    let mut store = filled();
    let puts = puts(KEYS, 256);
    assert_tenths("put", &apply(&mut store, &puts, RUN, false), 35);
    assert_tenths("lone put", &apply(&mut store, &puts, 1, false), 310);
}

#[test]
fn swap_allocates_responses_only_where_it_is_answered() {
    let mut store = filled();
    // One more than a put: the cache keeps the value for the next swap's event.
    for (what, is_foreign, most) in [("foreign swap", true, 45), ("own swap", false, 55)] {
        let swaps = swaps(&store);
        assert_tenths(what, &apply(&mut store, &swaps, RUN, is_foreign), most);
    }
    let log: Vec<_> = swaps(&store).iter().map(Command::encode).collect();
    let payloads = log.clone();
    let screen = || assert!(payloads.iter().all(|it| Command::version_of(it) == Some(1)));
    assert_tenths("version of a swap", &measure(screen), 0);
    let swaps = swaps(&store);
    assert_tenths("cost of a swap", &measure(|| assert!(!swaps.iter().any(is_costly))), 0);
}

#[test]
fn large_value_is_copied_once() {
    let counted = apply(&mut filled(), &puts(20, 100_000), 1, false);
    assert!(counted.bytes_total < 20 * 110_000, "{counted:?}");
}

#[test]
fn get_of_a_resident_key_allocates_only_its_list() {
    let reader = filled().reader();
    let get = |number| RangeRequest { key: key(number), ..RangeRequest::default() };
    let requests: Vec<_> = (0..KEYS).map(get).collect();
    let get_all = || {
        for request in &requests {
            let mut range = reader.clone().long_range(request).unwrap();
            let mut kvs = Vec::new();
            assert!(range.advance(&mut Budget::new(2_000), &mut kvs).unwrap().is_some());
            assert_eq!(kvs.len(), 1);
        }
    };
    assert_tenths("first get", &measure(get_all), 35);
    // The second read of a version leaves its value in the cache, and the third shares it.
    (0..2).for_each(|_| get_all());
    assert_tenths("get", &measure(get_all), 10);
    let is_found = |request| reader.get(request).unwrap().unwrap().kv.is_some();
    assert_tenths("get without a list", &measure(|| assert!(requests.iter().all(is_found))), 0);
}
