//! Shared locks.

use super::{traps::holds_and_detects, *};

fn holders(errors: &[KeyError]) -> Vec<u64> {
    errors.iter().map(|error| error.locked.as_ref().unwrap().lock_version).collect()
}

fn hold(region: &mut Region, transactions: &[u64]) {
    for &start_ts in transactions {
        assert_eq!(region.call(share("k", start_ts, start_ts)).errors, []);
    }
}

#[test]
fn writers_are_blocked_until_the_last_holder_ends() {
    holds_and_detects(&[TxnBug::SharedLockReleasedForAll, TxnBug::SharedLockNotKept], |region| {
        region.write(put("k", "v"), 1, 2);
        hold(region, &[11, 10]);
        region.prewritten(prewrite_shared("k", 10));
        let writer = prewrite(30, vec![put("k", "w")]);
        assert_eq!(holders(&region.call(writer.clone()).errors), [10, 11]);
        assert_eq!(region.get("k", 15), "v");
        assert_eq!(region.call(commit("k", 10, 20)).error, None);
        hold(region, &[12]);
        assert_eq!(holders(&region.call(writer.clone()).errors), [11, 12]);
        region.call(unlock("k", 11, 11));
        assert_eq!(holders(&region.call(writer.clone()).errors), [12]);
        region.call(rollback("k", 12));
        assert!(region.refused(prewrite(19, vec![put("k", "w")])).conflict.is_some());
        region.prewritten(writer);
    });
}

#[test]
fn shared_lock_conflicts_with_a_writer_and_its_commit() {
    holds_and_detects(&[TxnBug::SharedLockIgnoresChange], |region| {
        region.prewritten(prewrite(5, vec![put("k", "v")]));
        assert_eq!(holders(&region.call(share("k", 10, 10)).errors), [5]);
        region.call(commit("k", 5, 11));
        assert!(region.call(share("k", 10, 10)).errors[0].conflict.is_some());
    });
}

#[test]
fn waiting_writer_stops_new_holders() {
    let mut region = Region::new();
    hold(&mut region, &[10]);
    region.call(PessimisticLockRequest { wait_timeout: -1, ..lock("k", 20, 20) });
    hold(&mut region, &[11]);
    let proposed = region.start(lock("k", 20, 20)).unwrap();
    let wait = region.finish(proposed).blocked.unwrap();
    assert!(wait.edges().map(|edge| edge.wait_for_txn).eq([10, 11]) && wait.ends_in_conflict);
    assert_eq!(holders(&region.call(share("k", 12, 12)).errors), [10, 11]);
    hold(&mut region, &[11]);
    let released = [10, 11].map(|ts| {
        let proposed = region.start(unlock("k", ts, ts)).unwrap();
        region.finish(proposed).released.len()
    });
    assert_eq!((released, region.dump()), ([0, 1], vec![]));
}

#[test]
fn holder_cannot_write_the_key() {
    let mut region = Region::new();
    hold(&mut region, &[10, 11]);
    assert!(region.call(lock("k", 10, 12)).errors[0].abort.contains("upgraded"));
    let write = pessimistic(10, prewrite(10, vec![put("k", "v")]));
    assert!(region.refused(write).abort.contains("upgraded"));
    assert!(region.refused(one_phase(prewrite_shared("k", 10))).abort.contains("two phases"));
    assert!(region.call(share("primary", 10, 10)).errors[0].abort.contains("be the primary"));
}

#[test]
fn one_request_lists_and_one_resolves_several_holders() {
    let mut region = Region::new();
    hold(&mut region, &[10, 11, 12, 13]);
    for start_ts in [10, 11, 12] {
        region.prewritten(prewrite_shared("k", start_ts));
    }
    let scan = ScanLockRequest { max_version: 12, limit: 1, ..Default::default() };
    assert_eq!(region.call(scan).locks.len(), 3);
    let found = region.call(MvccGetByStartTsRequest { context: None, start_ts: 12 });
    assert_eq!(found.info.unwrap().lock.unwrap().start_ts, 12);
    let txn_infos =
        [(10, 21), (11, 0), (12, 20)].map(|(txn, status)| TxnInfo { txn, status }).into();
    assert_eq!(region.call(ResolveLockRequest { txn_infos, ..resolve(0, 0) }).error, None);
    assert_eq!(region.records("k"), [(Op::Lock, 21), (Op::Lock, 20), (Op::Rollback, 11)]);
    assert_eq!(oldest_lock(&region.range, &*region.engine.view().unwrap()).unwrap(), Some(13));
}

#[test]
fn full_shared_lock_blocks_and_names_its_oldest_holders() {
    let mut region = Region::new();
    let primary = b(&"p".repeat(1000));
    let blocked = (1..100).find_map(|ts| {
        let request =
            PessimisticLockRequest { primary_lock: primary.clone(), ..share("k", ts, ts) };
        let errors = region.call(request).errors;
        (!errors.is_empty()).then(|| (ts, holders(&errors)))
    });
    assert_eq!(blocked, Some((65, (1..=32).collect())));
}
