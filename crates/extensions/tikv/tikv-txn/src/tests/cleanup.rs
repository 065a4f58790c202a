//! Commands over ranges: bounded parts, the region's bounds, and space that comes back.

use super::*;
use crate::{
    memcomparable::encode,
    tables::{DEFAULT, GARBAGE, LOCK, WRITE},
};

fn many(op: Op) -> Vec<Mutation> {
    (0..2500).map(|n| Mutation { op: op.into(), ..put(&format!("{n:04}"), "v") }).collect()
}

fn with_many_versions() -> Region {
    let mut region = Region::new();
    for ts in (10..2300).step_by(2) {
        region.prewritten(one_phase(prewrite(ts, vec![put("k", &"v".repeat(256))])));
    }
    region
}

#[test]
fn whole_region_is_resolved_in_bounded_parts() {
    let mut region = Region::new();
    region.prewritten(prewrite(10, many(Op::Put)));
    region.prewritten(prewrite(11, vec![put("0000-other", "v")]));
    region.range.end = encode(b"2400").into();
    let locks = |region: &mut Region, max_version, limit| {
        region.call(ScanLockRequest { max_version, limit, ..Default::default() }).locks.len()
    };
    assert_eq!(
        [locks(&mut region, 10, 0), locks(&mut region, 11, 0), locks(&mut region, 11, 7)],
        [2400, 2401, 7]
    );
    region.call(resolve(10, 20));
    assert_eq!(
        (region.entries, region.rows(LOCK).len(), region.rows(WRITE).len()),
        (2 + 3, 101, 2400)
    );
    region.call(ResolveLockRequest {
        txn_infos: vec![TxnInfo { txn: 11, status: 0 }],
        ..resolve(0, 0)
    });
    assert_eq!(region.records("0000-other"), [(Op::Rollback, 11)]);
}

#[test]
fn pessimistic_rollback_spares_newer_locks() {
    let mut region = Region::new();
    region.call(lock("a", 10, 10));
    region.call(lock("b", 10, 20));
    region.call(unlock("b", 10, 15));
    assert_eq!(region.rows(LOCK).len(), 2);
    region.call(PessimisticRollbackRequest { keys: vec![], ..unlock("", 10, 15) });
    assert_eq!(region.rows(LOCK)[0].0, encode(b"b"));
}

#[test]
fn deleted_keys_leave_nothing_after_the_safe_point() {
    let mut region = Region::new();
    region.prewritten(one_phase(prewrite(10, many(Op::Put))));
    assert_eq!(region.rows(GARBAGE), []);
    region.prewritten(one_phase(prewrite(20, many(Op::Del))));
    region.collect(21);
    assert_eq!((region.entries, region.garbage().next_safe_point), (2, Some(22)));
    region.collect(22);
    assert_eq!((region.entries, region.dump()), (2 + 3, vec![]));
}

#[test]
fn deleted_key_stays_deleted_between_parts_of_a_collection() {
    let mut region = with_many_versions();
    region.write(mutation(Op::Del, "k"), 3000, 3001);
    region.write(mutation(Op::Lock, "k"), 3002, 3003);
    region.safe_point = 4000;
    let first = region.garbage().commands.remove(0);
    let rest = region.apply(&first).next.unwrap();
    assert_eq!(region.get("k", 4000), "-");
    assert!(region.apply(&rest).next.is_none());
    assert_eq!(region.dump(), []);
}

#[test]
fn transactions_below_the_safe_point_are_refused() {
    let mut region = Region::new();
    region.call(rollback("k", 20));
    region.collect(20);
    assert!(region.call(get("k", 19)).error.unwrap().abort.contains("too old"));
    assert!(region.refused(prewrite(19, vec![put("a", "v")])).abort.contains("too old"));
    assert!(region.refused(prewrite(20, vec![put("k", "v")])).conflict.is_some());
    assert!(region.start(GcRequest { context: None, safe_point: 21 }).is_err());
    assert!(region.start(GcRequest { context: None, safe_point: 20 }).is_ok());
}

#[test]
fn every_snapshot_read_and_every_lock_checks_the_safe_point() {
    for version in [19, 20] {
        let requests: [KvRequest; 7] = [
            get("k", version).into(),
            BatchGetRequest { keys: vec![b("k")], version, ..Default::default() }.into(),
            BufferBatchGetRequest { context: None, keys: vec![b("k")], version }.into(),
            scan("a", "z", version, 1).into(),
            prewrite(version, vec![put("k", "v")]).into(),
            flush(version, 1, vec![put("k", "v")]).into(),
            lock("k", version, 30).into(),
        ];
        for request in requests {
            let response =
                format!("{:?}", Region { safe_point: 20, ..Region::new() }.send(request));
            assert_eq!(response.contains("too old"), version < 20, "{response}");
        }
    }
}

#[test]
fn delete_range_removes_whole_keys_in_bounded_parts() {
    let mut region = with_many_versions();
    region.prewritten(one_phase(prewrite(3000, many(Op::Put))));
    region.prewritten(prewrite(3100, vec![put("k", &"w".repeat(300)), put("z", "outside")]));
    region.range.end = encode(b"y").into();
    let request = DeleteRangeRequest { start_key: b("0001"), ..Default::default() };
    let mut next = Some(region.start(request).unwrap().0);
    let mut parts = 0;
    while let Some(command) = next {
        let before = region.rows(WRITE).len();
        (next, parts) = (region.apply(&command).next, parts + 1);
        assert!(before - region.rows(WRITE).len() <= 1024 && parts < 10);
        // This loads every value that a record of the key names.
        region.records("k");
    }
    assert_eq!([WRITE, DEFAULT, LOCK, GARBAGE].map(|table| region.rows(table).len()), [1, 0, 1, 0]);
    region.range = KeySpan::default();
    region.send(UnsafeDestroyRangeRequest { context: None, start_key: b("\0"), end_key: b("~") });
    assert_eq!(region.dump(), []);
}
