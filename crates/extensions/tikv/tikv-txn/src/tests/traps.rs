//! Cases that implementations of Percolator have got wrong. Each holds as it is, and fails with
//! each of the bugs named beside it.

use std::panic::catch_unwind;

use quorate_tikv_proto::kvrpcpb::{
    prewrite_request::ForUpdateTsConstraint, write_conflict::Reason,
};

use super::*;

#[track_caller]
pub(super) fn holds_and_detects(bugs: &[TxnBug], case: fn(&mut Region)) {
    case(&mut Region::new());
    for &bug in bugs {
        let result = catch_unwind(|| case(&mut Region::with(Injection::of(bug))));
        assert!(result.is_err(), "{bug:?} was not detected");
    }
}

fn reason(error: KeyError) -> Reason {
    error.conflict.unwrap().reason()
}

#[test]
fn late_prewrite_after_rollback_is_refused() {
    holds_and_detects(&[TxnBug::RollbackLeavesNoRecord], |region| {
        assert_eq!(region.call(rollback("k", 10)).error, None);
        assert_eq!(
            reason(region.refused(prewrite(10, vec![put("k", "v")]))),
            Reason::SelfRolledBack
        );
        assert!(
            region.call(lock("k", 10, 20)).errors[0].abort.contains("PessimisticLockRolledBack")
        );
        assert!(
            region.call(commit("k", 10, 11)).error.unwrap().retryable.contains("TxnLockNotFound")
        );
    });
}

#[test]
fn first_committer_wins() {
    holds_and_detects(&[TxnBug::WriteConflictIgnored], |region| {
        region.write(put("k", "first"), 10, 20);
        let error = region.refused(prewrite(15, vec![put("a", "v"), put("k", "second")]));
        assert!(error.retryable.contains("WriteConflict"));
        let conflict = error.conflict.unwrap();
        assert_eq!(
            (conflict.conflict_ts, conflict.conflict_commit_ts, conflict.key),
            (10, 20, b("k"))
        );
    });
}

#[test]
fn repeated_prewrite_reports_its_commit() {
    holds_and_detects(&[TxnBug::PrewriteForgetsCommit], |region| {
        let request =
            one_phase(prewrite(10, vec![mutation(Op::CheckNotExists, "a"), put("k", "v")]));
        assert_eq!(region.prewritten(request.clone()).one_pc_commit_ts, 11);
        region.write(put("k", "later"), 20, 21);
        region.write(put("a", "later"), 20, 21);
        region.prewritten(prewrite(30, vec![put("k", "locked")]));
        let before = region.dump();
        let again = region.prewritten(PrewriteRequest { max_commit_ts: 12, ..request });
        assert_eq!((again.one_pc_commit_ts, region.dump()), (11, before));
    });
}

#[test]
fn repeated_pessimistic_one_phase_commit_writes_once() {
    holds_and_detects(&[TxnBug::PrewriteForgetsCommit], |region| {
        region.call(lock("k", 10, 12));
        let request = one_phase(pessimistic(12, prewrite(10, vec![put("k", "v")])));
        assert_eq!(region.prewritten(request.clone()).one_pc_commit_ts, 13);
        assert_eq!(region.get("k", 50), "v");
        assert_eq!(region.prewritten(request).one_pc_commit_ts, 13);
        assert_eq!(region.records("k"), [(Op::Put, 13)]);
    });
}

#[test]
fn rollback_keeps_the_commit_at_its_timestamp() {
    holds_and_detects(&[TxnBug::RollbackOverwritesCommit], |region| {
        region.write(put("k", "v"), 10, 20);
        assert_eq!(region.call(expire("k", 20)).action(), Action::LockNotExistRollback);
        assert_eq!(region.get("k", 30), "v");
        assert_eq!(
            reason(region.refused(prewrite(20, vec![put("k", "w")]))),
            Reason::SelfRolledBack
        );
        assert_eq!(region.call(expire("k", 10)).commit_version, 20);
    });
}

#[test]
fn commit_keeps_the_rollback_at_its_timestamp() {
    holds_and_detects(&[TxnBug::CommitErasesRollback], |region| {
        region.prewritten(asynchronous(prewrite(10, vec![put("k", "v")])));
        region.call(expire("k", 20));
        assert_eq!(region.call(commit("k", 10, 20)).error, None);
        assert_eq!(region.get("k", 30), "v");
        assert_eq!(
            reason(region.refused(prewrite(20, vec![put("k", "w")]))),
            Reason::SelfRolledBack
        );
    });
}

#[test]
fn overlapped_rollback_does_not_revive_a_collected_value() {
    holds_and_detects(&[TxnBug::GcResurrectsValue], |region| {
        region.write(put("k", "v"), 10, 20);
        region.write(mutation(Op::Del, "k"), 30, 40);
        region.collect(50);
        region.call(expire("k", 20));
        assert_eq!(region.get("k", 60), "-");
    });
}

#[test]
fn rollback_of_a_primary_is_never_collapsed() {
    holds_and_detects(&[TxnBug::ProtectedRollbackCollapsed], |region| {
        region.prewritten(prewrite(10, vec![put("k", "v")]));
        assert_eq!(region.call(expire("k", 10)).action(), Action::TtlExpireRollback);
        for start_ts in [20, 30, 40] {
            region.call(rollback("k", start_ts));
        }
        assert_eq!(region.records("k"), [(Op::Rollback, 40), (Op::Rollback, 10)]);
        assert_eq!(
            reason(region.refused(prewrite(10, vec![put("k", "v")]))),
            Reason::SelfRolledBack
        );
        assert_eq!(reason(region.refused(prewrite(20, vec![put("k", "v")]))), Reason::Optimistic);
    });
}

#[test]
fn commit_below_a_pushed_min_commit_ts_is_refused() {
    holds_and_detects(&[TxnBug::MinCommitTsIgnored], |region| {
        region.call(PessimisticLockRequest { min_commit_ts: 11, ..lock("k", 10, 10) });
        assert_eq!(region.call(push("k", 10, 30)).action(), Action::MinCommitTsPushed);
        region.prewritten(pessimistic(10, prewrite(10, vec![put("k", "v")])));
        let expired = region.call(commit("k", 10, 30)).error.unwrap().commit_ts_expired.unwrap();
        assert_eq!((expired.key, expired.min_commit_ts), (b("k"), 31));
        assert_eq!(region.get("k", 30), "-");
        assert_eq!(region.call(commit("k", 10, 31)).error, None);
    });
}

#[test]
fn prewrite_in_flight_blocks_reads_that_it_could_change() {
    holds_and_detects(&[TxnBug::NoMemoryLock], |region| {
        region.write(put("k", "old"), 1, 2);
        let proposed = region.start(one_phase(prewrite(10, vec![put("k", "new")]))).unwrap();
        assert_eq!([region.get("k", 10), region.get("k", 20)], ["old", "locked"]);
        assert_eq!(region.get("k", u64::MAX), "locked");
        for request in
            [scan("a", "z", 20, 9), ScanRequest { reverse: true, ..scan("z", "a", 20, 9) }]
        {
            assert_eq!(region.call(request).error.unwrap().locked.unwrap().key, "k");
        }
        assert_eq!(region.call(scan("a", "k", 20, 9)).error, None);
        assert!(
            region.refused(prewrite(20, vec![mutation(Op::CheckNotExists, "k")])).locked.is_some()
        );
        region.finish(proposed);
        assert_eq!(region.get("k", 20), "new");
    });
}

#[test]
fn async_commit_is_above_every_earlier_read() {
    holds_and_detects(&[TxnBug::ReadLeavesMaxTs], |region| {
        region.call(scan("", "", 50, 1));
        let response = region.prewritten(asynchronous(prewrite(10, vec![put("k", "v")])));
        assert_eq!(response.min_commit_ts, 51);
    });
}

#[test]
fn new_leader_needs_a_fresh_timestamp_for_async_commit() {
    holds_and_detects(&[TxnBug::StaleMaxTs], |region| {
        region.manager = ConcurrencyManager::with(region.bugs);
        let request = asynchronous(prewrite(10, vec![put("k", "v")]));
        assert!(
            region.call(request.clone()).region_error.unwrap().max_timestamp_not_synced.is_some()
        );
        region.write(put("two-phase", "v"), 10, 11);
        region.manager.sync(70);
        assert_eq!(region.prewritten(request.clone()).min_commit_ts, 71);
        region.manager.invalidate();
        assert!(region.call(request).region_error.is_some());
    });
}

#[test]
fn fallback_to_two_phases_is_whole_and_repeatable() {
    holds_and_detects(&[TxnBug::MaxCommitTsIgnored], |region| {
        let request = asynchronous(prewrite(10, vec![put("a", "v"), put("b", "v")]));
        region.get("x", 50);
        for max_commit_ts in [20, 0] {
            let response =
                region.prewritten(one_phase(PrewriteRequest { max_commit_ts, ..request.clone() }));
            assert_eq!((response.min_commit_ts, response.one_pc_commit_ts), (0, 0));
        }
        assert_eq!(region.prewritten(request).min_commit_ts, 0);
        let locks = region.call(secondaries(&["a", "b"], 10)).locks;
        assert!(locks.len() == 2 && locks.iter().all(|lock| !lock.use_async_commit));
    });
}

#[test]
fn repeated_async_prewrite_never_falls_back() {
    let mut region = Region::new();
    let request =
        PrewriteRequest { max_commit_ts: 20, ..asynchronous(prewrite(10, vec![put("k", "v")])) };
    assert_eq!(region.prewritten(request.clone()).min_commit_ts, 11);
    region.get("x", 50);
    assert_eq!(region.prewritten(request).min_commit_ts, 11);
}

#[test]
fn expired_async_primary_is_left_to_its_secondaries() {
    holds_and_detects(&[TxnBug::AsyncPrimaryRolledBack], |region| {
        let request = asynchronous(prewrite(10, vec![put("k", "v")]));
        region.prewritten(PrewriteRequest { secondaries: vec![b("s")], ..request });
        let lock = region.call(expire("k", 10)).lock_info.unwrap();
        assert_eq!((lock.secondaries, lock.min_commit_ts), (vec![b("s")], 11));
        assert_eq!(region.call(push("k", 10, 50)).action(), Action::NoAction);
        let forced = CheckTxnStatusRequest { force_sync_commit: true, ..expire("k", 10) };
        assert_eq!(region.call(forced).action(), Action::TtlExpireRollback);
    });
}

#[test]
fn only_the_primary_tells_the_status() {
    holds_and_detects(&[TxnBug::PrimaryNotVerified], |region| {
        region.prewritten(prewrite(10, vec![put("p", "v"), put("s", "v")]));
        let mismatch = region.call(expire("s", 10)).error.unwrap().primary_mismatch.unwrap();
        assert_eq!(mismatch.lock_info.unwrap().primary_lock, "p");
        region.call(PessimisticLockRequest { primary_lock: b("old"), ..lock("k", 20, 20) });
        assert_eq!(region.call(expire("k", 20)).action(), Action::LockNotExistRollback);
        assert_eq!(region.call(lock("k", 30, 30)).errors, []);
    });
}

#[test]
fn late_forced_lock_does_not_hide_a_commit() {
    let mut region = Region::new();
    region.write(put("k", "v"), 10, 20);
    let wake_up_mode = PessimisticLockWakeUpMode::WakeUpModeForceLock.into();
    let late = region.call(PessimisticLockRequest { wake_up_mode, ..lock("k", 10, 10) });
    assert_eq!(late.results[0].r#type(), PessimisticLockKeyResultType::LockResultFailed);
    assert_eq!(region.call(expire("k", 10)).commit_version, 20);
    let other = region.call(PessimisticLockRequest { wake_up_mode, ..lock("k", 15, 15) });
    assert_eq!((other.results[0].locked_with_conflict_ts, &other.results[0].value), (20, &b("v")));
    let response = region.prewritten(one_phase(pessimistic(15, prewrite(15, vec![put("k", "w")]))));
    assert_eq!(response.one_pc_commit_ts, 21);
}

#[test]
fn expired_pessimistic_primary_leaves_no_record() {
    let mut region = Region::new();
    region.call(lock("k", 10, 10));
    let request = CheckTxnStatusRequest { resolving_pessimistic_lock: true, ..expire("k", 10) };
    assert_eq!(region.call(request.clone()).action(), Action::TtlExpirePessimisticRollback);
    assert_eq!(region.call(request).action(), Action::LockNotExistDoNothing);
    assert_eq!(region.dump(), []);
    assert!(region.call(push("k", 10, 20)).error.unwrap().txn_not_found.is_some());
}

#[test]
fn secondaries_are_locked_committed_or_rolled_back_for_good() {
    holds_and_detects(&[TxnBug::MissingSecondaryNotRolledBack], |region| {
        region.prewritten(asynchronous(prewrite(10, vec![put("a", "v"), put("b", "v")])));
        assert_eq!(region.call(secondaries(&["a", "b"], 10)).locks.len(), 2);
        region.call(commit("b", 10, 15));
        let response = region.call(secondaries(&["a", "b"], 10));
        assert_eq!((response.locks, response.commit_ts), (vec![], 15));
        region.call(lock("pessimistic", 20, 20));
        for key in ["missing", "pessimistic"] {
            assert_eq!(
                region.call(secondaries(&[key], 20)),
                CheckSecondaryLocksResponse::default()
            );
            region.call(rollback(key, 30));
            assert_eq!(
                reason(region.refused(prewrite(20, vec![put(key, "v")]))),
                Reason::SelfRolledBack
            );
        }
    });
}

#[test]
fn lost_pessimistic_lock_is_replaced_only_if_the_key_is_unchanged() {
    holds_and_detects(&[TxnBug::LostLockAmended], |region| {
        region.prewritten(pessimistic(10, prewrite(10, vec![put("unchanged", "v")])));
        region.write(put("k", "other"), 11, 12);
        let request = pessimistic(15, prewrite(10, vec![put("k", "v")]));
        assert!(region.refused(request.clone()).abort.contains("PessimisticLockNotFound"));
        region.call(lock("k", 10, 13));
        let for_update_ts_constraints =
            vec![ForUpdateTsConstraint { index: 0, expected_for_update_ts: 15 }];
        let error = region.refused(PrewriteRequest { for_update_ts_constraints, ..request });
        assert!(error.abort.contains("PessimisticLockNotFound"));
    });
}

#[test]
fn surplus_pessimistic_actions_are_accepted_only_if_all_are_equal() {
    let mut region = Region::new();
    region.call(lock("k", 10, 10));
    let whole = pessimistic(10, prewrite(10, vec![put("k", "v"), put("elsewhere", "v")]));
    let batch = PrewriteRequest { mutations: vec![put("k", "v")], ..whole };
    let mut mixed = batch.clone();
    mixed.pessimistic_actions.push(PessimisticAction::SkipPessimisticCheck.into());
    assert!(region.refused(mixed).abort.contains("3 pessimistic actions for 1 mutations"));
    region.prewritten(batch);
    region.call(commit("k", 10, 11));
    assert_eq!(region.get("k", 12), "v");
}

#[test]
fn resent_key_without_a_pessimistic_lock_is_not_written_twice() {
    holds_and_detects(&[TxnBug::PrewriteForgetsCommit], |region| {
        let request = asynchronous(pessimistic(10, prewrite(10, vec![put("index", "v")])));
        let pessimistic_actions = vec![PessimisticAction::SkipPessimisticCheck.into()];
        let request = PrewriteRequest { pessimistic_actions, ..request };
        region.prewritten(request.clone());
        region.call(commit("index", 10, 11));
        region.write(mutation(Op::Del, "index"), 20, 21);
        assert_eq!(region.prewritten(request).min_commit_ts, 11);
        assert_eq!(region.get("index", 30), "-");
    });
}

#[test]
fn latest_read_passes_only_a_two_phase_primary() {
    holds_and_detects(&[TxnBug::LatestReadPassesAsyncLock], |region| {
        region.prewritten(prewrite(10, vec![put("p", "v"), put("s", "v")]));
        region.prewritten(asynchronous(prewrite(10, vec![put("async", "v")])));
        assert_eq!(
            ["p", "s", "async"].map(|key| region.get(key, u64::MAX)),
            ["-", "locked", "locked"]
        );
        assert_eq!(region.manager.max_ts(), 10);
    });
}

#[test]
fn locks_without_a_value_do_not_block_reads() {
    holds_and_detects(&[TxnBug::EmptyLockBlocksRead], |region| {
        region.prewritten(prewrite(10, vec![mutation(Op::Lock, "a")]));
        region.call(lock("b", 10, 10));
        assert_eq!([region.get("a", 20), region.get("b", 20)], ["-", "-"]);
    });
}

#[test]
fn leftover_pessimistic_lock_is_removed_by_a_commit() {
    holds_and_detects(&[TxnBug::PessimisticLockCommitted], |region| {
        region.call(lock("k", 10, 10));
        assert_eq!(region.call(resolve(10, 20)).error, None);
        assert_eq!(region.dump(), []);
    });
}

#[test]
fn timestamps_in_the_far_future_are_refused() {
    holds_and_detects(&[TxnBug::TimestampLimitIgnored], |region| {
        let absurd = u64::MAX - 1;
        region.prewritten(prewrite(10, vec![put("k", "v")]));
        let errors = [
            region.call(get("k", absurd)).error,
            region.call(commit("k", 10, absurd)).error,
            region.call(rollback("k", absurd)).error,
            region.call(push("k", 10, absurd)).error,
        ];
        assert!(errors.into_iter().all(|error| error.unwrap().abort.contains("in the future")));
        assert_eq!(region.manager.max_ts(), 10);
    });
}

#[test]
fn commit_at_or_below_the_start_is_refused() {
    let mut region = Region::new();
    region.prewritten(prewrite(10, vec![put("k", "v")]));
    for commit_ts in [0, 10] {
        assert!(
            region.call(commit("k", 10, commit_ts)).error.unwrap().abort.contains("InvalidTxnTso")
        );
    }
    assert!(region.call(resolve(10, 9)).error.unwrap().abort.contains("InvalidTxnTso"));
    assert_eq!(region.get("k", 20), "locked");
}

#[test]
fn commit_below_newer_rollbacks_is_visible() {
    holds_and_detects(&[TxnBug::StaleLastChange], |region| {
        region.write(put("k", "old"), 1, 2);
        region.prewritten(prewrite(10, vec![put("k", "new")]));
        region.call(expire("k", 30));
        region.call(expire("k", 40));
        region.call(commit("k", 10, 20));
        assert_eq!([19, 20, 35, 45].map(|ts| region.get("k", ts)), ["old", "new", "new", "new"]);
    });
}

#[test]
fn inserts_and_assertions_see_through_lock_records() {
    let mut region = Region::new();
    region.write(put("k", "v"), 1, 2);
    region.write(mutation(Op::Lock, "k"), 3, 4);
    for op in [Op::Insert, Op::CheckNotExists] {
        assert!(region.refused(prewrite(10, vec![mutation(op, "k")])).already_exist.is_some());
    }
    for (key, assertion, existing_ts) in
        [("k", Assertion::NotExist, 2), ("new", Assertion::Exist, 0)]
    {
        let request = prewrite(10, vec![Mutation { assertion: assertion.into(), ..put(key, "v") }]);
        let checked =
            PrewriteRequest { assertion_level: AssertionLevel::Fast.into(), ..request.clone() };
        assert_eq!(
            region.refused(checked).assertion_failed.unwrap().existing_commit_ts,
            existing_ts
        );
        region.prewritten(request);
    }
}

#[test]
fn heartbeat_keeps_a_lock_from_expiring() {
    let mut region = Region::new();
    let at_ms = |ms: u64| ms << 18;
    region.prewritten(prewrite(10, vec![put("k", "v")]));
    let beat = |advise_lock_ttl| TxnHeartBeatRequest {
        primary_lock: b("k"),
        start_version: 10,
        advise_lock_ttl,
        ..Default::default()
    };
    assert_eq!([500, 200].map(|ttl| region.call(beat(ttl)).lock_ttl), [500, 500]);
    assert_eq!(region.call(push("k", 10, at_ms(500))).lock_ttl, 500);
    let cleanup =
        |current_ts| CleanupRequest { context: None, key: b("k"), start_version: 10, current_ts };
    assert!(region.call(cleanup(at_ms(500))).error.unwrap().locked.is_some());
    assert_eq!(region.call(cleanup(at_ms(501))), CleanupResponse::default());
    assert!(region.call(beat(900)).error.unwrap().txn_not_found.is_some());
}

#[test]
fn committed_key_cannot_be_rolled_back() {
    let mut region = Region::new();
    region.write(put("k", "v"), 10, 20);
    let before = region.dump();
    let request = BatchRollbackRequest { keys: vec![b("a"), b("k")], ..rollback("", 10) };
    assert!(region.call(request).error.unwrap().abort.contains("Committed"));
    let cleanup = CleanupRequest { context: None, key: b("k"), start_version: 10, current_ts: 0 };
    assert_eq!((region.call(cleanup).commit_version, region.dump()), (20, before));
}

#[test]
fn batch_that_fails_at_its_last_key_changes_and_releases_nothing() {
    let mut region = Region::new();
    region.prewritten(prewrite(10, vec![put("a", "v"), put("done", "v")]));
    assert_eq!(region.call(commit("done", 10, 11)).error, None);
    region.range.end = b("x");
    let locks = |last| ["free", last].map(|key| mutation(Op::PessimisticLock, key)).to_vec();
    let pair = |key| KvPair { key: b(key), value: b("v"), ..Default::default() };
    let requests: [KvRequest; 8] = [
        CommitRequest { keys: vec![b("a"), b("never locked")], ..commit("", 10, 11) }.into(),
        BatchRollbackRequest { keys: vec![b("a"), b("done")], ..rollback("", 10) }.into(),
        ResolveLockRequest { keys: vec![b("a"), b("z")], ..resolve(10, 11) }.into(),
        PessimisticLockRequest { mutations: locks("a"), ..lock("free", 20, 20) }.into(),
        PessimisticLockRequest { mutations: locks("done"), ..lock("free", 5, 5) }.into(),
        prewrite(20, vec![put("free", "v"), put("a", "v")]).into(),
        flush(20, 1, vec![put("free", "v"), put("a", "v")]).into(),
        RawBatchPutRequest { pairs: vec![pair("free"), pair("z")], ..Default::default() }.into(),
    ];
    let before = region.dump();
    for request in requests {
        let proposed = region.start(request).unwrap();
        let reply = region.finish(proposed);
        assert!(region.dump() == before && reply.released.is_empty(), "{:?}", reply.response);
    }
}
