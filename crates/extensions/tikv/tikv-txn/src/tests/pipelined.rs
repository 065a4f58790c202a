//! Pipelined transactions.

use super::{traps::holds_and_detects, *};

fn buffered(region: &mut Region, version: u64) -> String {
    let keys = ["a", "b", "c"].map(b).into();
    show(&region.call(BufferBatchGetRequest { context: None, keys, version }).pairs)
}

#[test]
fn latest_generation_is_read_back_and_committed() {
    holds_and_detects(&[TxnBug::StaleFlushApplied], |region| {
        let long = "v".repeat(300);
        let first = flush(10, 1, vec![put("a", &long), put("b", &long)]);
        let second = flush(10, 2, vec![put("a", "new"), mutation(Op::Del, "b")]);
        let third = flush(10, 3, vec![mutation(Op::Lock, "a"), mutation(Op::Lock, "c")]);
        for request in [&first, &second, &third, &first] {
            assert_eq!(region.call(request.clone()).errors, []);
        }
        assert_eq!([10, 11].map(|ts| buffered(region, ts)), ["a=new b=", ""]);
        region.call(resolve(10, 20));
        assert_eq!(region.call(first).errors, []);
        region.collect(30);
        assert_eq!((region.get("a", 30), region.dump().len()), ("new".into(), 1));
    });
}

#[test]
fn flush_keeps_the_push_of_a_reader_and_of_a_heartbeat() {
    holds_and_detects(&[TxnBug::FlushForgetsPush], |region| {
        region.call(flush(10, 1, vec![put("a", "1")]));
        assert_eq!(region.call(push("a", 10, 30)).action(), Action::MinCommitTsPushed);
        region.call(flush(10, 2, vec![put("a", "2")]));
        assert!(region.call(commit("a", 10, 30)).error.unwrap().commit_ts_expired.is_some());
        region.call(TxnHeartBeatRequest {
            primary_lock: b("a"),
            start_version: 10,
            min_commit_ts: 50,
            ..Default::default()
        });
        assert_eq!([49, 50].map(|ts| region.get("a", ts)), ["-", "locked"]);
    });
}

#[test]
fn insert_sees_the_transactions_own_flushes() {
    let mut region = Region::new();
    region.write(put("a", "old"), 1, 2);
    let steps = [Op::Lock, Op::Insert, Op::Del, Op::CheckNotExists, Op::Insert, Op::Insert];
    let exists = (1..).zip(steps).map(|(generation, op)| {
        let errors = region.call(flush(10, generation, vec![mutation(op, "a")])).errors;
        errors.iter().any(|error| error.already_exist.is_some())
    });
    assert_eq!(exists.collect::<Vec<_>>(), [false, true, false, false, false, true]);
}

#[test]
fn flush_is_refused_like_a_prewrite() {
    let mut region = Region::new();
    region.write(put("newer", "v"), 11, 12);
    region.call(share("shared", 5, 5));
    region.call(rollback("aborted", 10));
    region.prewritten(prewrite(10, vec![put("prewritten", "v")]));
    region.safe_point = 10;
    let before = region.dump();
    for (start_ts, generation, key, expected) in [
        (10, 1, "newer", "WriteConflict {"),
        (10, 1, "shared", "lock_version: 5"),
        (10, 1, "aborted", "SelfRolledBack"),
        (10, 1, "prewritten", "LockTypeNotMatch"),
        (10, 0, "b", "generation"),
        (9, 1, "b", "safe point"),
    ] {
        let response = region.call(flush(start_ts, generation, vec![put("a", "v"), put(key, "v")]));
        assert!(format!("{response:?}").contains(expected), "{response:?}");
    }
    assert_eq!(region.dump(), before);
}
