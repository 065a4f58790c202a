//! Snapshot reads: locks, isolation levels, limits and cost.

use std::{
    collections::BTreeMap,
    ops::Bound::Included,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use quorate_engine::{Error, KeyBounds, VERSION_BYTES, View, Visitor, WriteVisitor};

use super::*;
use crate::memcomparable::encode;

#[test]
fn stored_lock_stands_in_key_order_and_counts_towards_the_limit() {
    let mut region = Region::new();
    for key in ["a", "c", "d"] {
        region.write(put(key, "v"), 1, 2);
    }
    region.prewritten(prewrite(10, vec![put("b", "v")]));
    assert_eq!(show(&region.call(scan("", "", 20, 3)).pairs), "a=v b! c=v");
    assert_eq!(
        show(&region.call(ScanRequest { reverse: true, ..scan("d", "", 20, 2) }).pairs),
        "c=v b!"
    );
    let sampled = ScanRequest { key_only: true, sample_step: 2, ..scan("", "", 5, 9) };
    assert_eq!(show(&region.call(sampled).pairs), "a= d=");
    let keys = ["d", "b", "x"].map(b).to_vec();
    assert_eq!(
        show(&region.call(BatchGetRequest { keys, version: 20, ..Default::default() }).pairs),
        "d=v b!"
    );
}

#[test]
fn context_decides_which_locks_block() {
    let mut region = Region::new();
    let long = "n".repeat(300);
    region.write(put("k", "old"), 1, 2);
    region.prewritten(prewrite(10, vec![put("k", &long)]));
    let mut read = |context, ts| region.call(GetRequest { context: Some(context), ..get("k", ts) });
    let level =
        |level: IsolationLevel| Context { isolation_level: level.into(), ..Default::default() };
    assert_eq!(
        read(Context { resolved_locks: vec![99, 10], ..Default::default() }, 20).value,
        "old"
    );
    assert_eq!(read(Context { committed_locks: vec![10], ..Default::default() }, 20).value, long);
    assert_eq!(read(level(IsolationLevel::Rc), 20).value, "old");
    assert_eq!(
        read(level(IsolationLevel::RcCheckTs), 5).error.unwrap().conflict.unwrap().conflict_ts,
        10
    );
    let past_the_lock = Context { resolved_locks: vec![10], ..level(IsolationLevel::RcCheckTs) };
    assert_eq!(read(past_the_lock, 1).error.unwrap().conflict.unwrap().conflict_commit_ts, 2);
}

#[test]
fn empty_value_exists() {
    let mut region = Region::new();
    region.write(put("k", ""), 1, 2);
    assert_eq!(
        (region.get("k", 5), show(&region.call(scan("", "", 5, 9)).pairs)),
        (String::new(), "k=".into())
    );
    let response = region.call(PessimisticLockRequest { return_values: true, ..lock("k", 5, 5) });
    assert_eq!((response.values, response.not_founds), (vec![b("")], vec![false]));
}

#[test]
fn scan_over_its_budget_fails_and_is_never_shortened() {
    let mut region = Region::new();
    let value = "v".repeat(8 << 10);
    region.prewritten(one_phase(prewrite(
        1,
        (0..1000).map(|n| put(&n.to_string(), &value)).collect(),
    )));
    assert_eq!(region.call(scan("", "", 5, 1000)).pairs.len(), 1000);
    region.budget_bytes = 4 << 20;
    let response = region.call(scan("", "", 5, 1000));
    assert!(response.error.unwrap().abort.contains("exceeds the limit"));
    assert_eq!(show(&response.pairs), "!");
}

#[test]
fn long_scans_agree_with_point_reads() {
    let mut region = Region::new();
    let mut rng = fastrand::Rng::with_seed(1);
    let key = |n: u32| format!("{n:04}");
    for ts in (10..400).step_by(10) {
        let keys: BTreeMap<_, _> =
            (0..40).map(|n| (if n < 3 { n * 300 } else { rng.u32(..900) }, rng.u32(..3))).collect();
        let write = |(n, kind)| {
            if kind == 0 { mutation(Op::Del, &key(n)) } else { put(&key(n), &ts.to_string()) }
        };
        region.prewritten(one_phase(prewrite(ts, keys.into_iter().map(write).collect())));
    }
    region.prewritten(prewrite(500, (200..800).map(|n| put(&key(n), "locked")).collect()));
    region.range = KeySpan::new(encode(b"0000"), encode(b"0850"));
    for (version, limit) in [(15, 20), (205, 1000), (450, 300), (600, 1000), (600, 400)] {
        let keys = (0..850).map(|n| b(&key(n))).collect();
        let mut all = region.call(BatchGetRequest { keys, version, ..Default::default() }).pairs;
        for reverse in [false, true] {
            let pairs = region.call(ScanRequest { reverse, ..scan("", "", version, limit) }).pairs;
            assert_eq!(show(&pairs), show(&all[..all.len().min(limit as usize)]));
            all.reverse();
        }
    }
}

/// Counts lookups and visited rows.
#[derive(Debug)]
struct CountingView(Arc<dyn View>, AtomicUsize);

impl View for CountingView {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.1.fetch_add(1, Relaxed);
        self.0.get(table, key)
    }

    fn scan(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        self.1.fetch_add(1, Relaxed);
        self.0.scan(table, range, direction, &mut |key, value| {
            self.1.fetch_add(1, Relaxed);
            visit(key, value)
        })
    }
}

#[test]
fn cost_of_a_read_does_not_grow_with_lock_records() {
    let mut region = Region::new();
    region.write(put("k", "v"), 1, 2);
    let mut costs = Vec::new();
    for ts in (10..6000).step_by(2) {
        region.prewritten(one_phase(prewrite(ts, vec![mutation(Op::Lock, "k")])));
        if ts == 200 || ts == 5998 {
            let reverse = ScanRequest { reverse: true, ..scan("", "", ts, 9) };
            let requests: [KvRequest; 4] = [
                get("k", ts + 1).into(),
                get("k", ts / 2).into(),
                scan("", "", ts, 9).into(),
                reverse.into(),
            ];
            costs.push(requests.map(|request| {
                let Ok(CheckedRequest::Read(query)) = check(request, 0) else { panic!() };
                let view = CountingView(region.engine.view().unwrap(), AtomicUsize::new(0));
                read(&query, &region.range, &view, 0, 1000).unwrap();
                view.1.into_inner()
            }));
        }
    }
    assert_eq!((costs[0], costs[0][0]), (costs[1], 3));
    assert_eq!(region.get("k", 7000), "v");
}

#[test]
fn key_outside_the_region_is_a_region_error_and_changes_nothing() {
    let mut region = Region::new();
    region.range = KeySpan::new(encode(b"b"), encode(b"d"));
    let errors = [
        region.call(prewrite(10, vec![put("b", "v"), put("d", "v")])).region_error,
        region
            .call(BatchRollbackRequest { keys: vec![b("c"), b("a")], ..rollback("", 10) })
            .region_error,
        region.call(get("a", 10)).region_error,
    ];
    assert!(errors.into_iter().all(|error| error.unwrap().key_not_in_region.is_some()));
    assert_eq!(region.dump(), []);
}

#[test]
fn transaction_is_found_by_its_start_timestamp() {
    let mut region = Region::new();
    region.write(put("a", &"v".repeat(300)), 10, 11);
    region.write(put("a", "short"), 20, 21);
    region.prewritten(prewrite(30, vec![put("b", "v")]));
    let mut find = |start_ts| region.call(MvccGetByStartTsRequest { context: None, start_ts });
    let written = find(10);
    let locked = find(30);
    let info = written.info.unwrap();
    assert_eq!((written.key, info.writes.len(), info.values[0].start_ts), (b("a"), 2, 10));
    assert_eq!((locked.key, locked.info.unwrap().lock.unwrap().start_ts), (b("b"), 30));
    assert_eq!(find(40).info, None);
}

/// Counts the scans of versions, and checks what an engine's prefix filters rely on.
#[derive(Debug)]
struct VersionScans(Arc<dyn View>, AtomicUsize);

impl View for VersionScans {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.0.get(table, key)
    }

    fn scan(
        &self,
        _: Table,
        _: KeyBounds<'_>,
        _: Direction,
        _: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        panic!("no filter serves a plain scan")
    }

    fn scan_versions_in(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut WriteVisitor<'_>,
    ) -> Result<(), Error> {
        let (Included(low), Included(high)) = range else { panic!("{range:?}") };
        let (_, unit) = PARTLY_VERSIONED.iter().find(|it| it.0 == table).unwrap();
        let stem_bytes = low.len() - VERSION_BYTES;
        assert_eq!((stem_bytes % usize::from(*unit), high.len()), (0, low.len()));
        assert_eq!(low[..stem_bytes], high[..stem_bytes]);
        self.1.fetch_add(1, Relaxed);
        self.0.scan_versions_in(table, range, direction, visit)
    }
}

#[test]
fn read_of_the_past_and_conflict_check_use_only_filtered_lookups() {
    let mut region = Region::new();
    region.write(put("k", "old"), 10, 11);
    region.write(put("k", "new"), 20, 21);
    let view = Arc::new(VersionScans(region.engine.view().unwrap(), AtomicUsize::new(0)));
    let Ok(CheckedRequest::Read(query)) = check(get("k", 15).into(), 0) else { panic!() };
    let reply = read(&query, &region.range, &*view, 0, 1000).unwrap();
    assert!(matches!(reply.response, KvResponse::Get(it) if it.value == "old"));
    let late = check(prewrite(15, vec![put("k", "late")]).into(), 0);
    let Ok(CheckedRequest::Write(command)) = late else { panic!() };
    let reply = apply(&command, &region.range, &mut Staged::new(view.clone())).unwrap();
    assert!(matches!(reply.response, KvResponse::Prewrite(it) if it.errors[0].conflict.is_some()));
    assert_eq!(view.1.load(Relaxed), 2);
}
