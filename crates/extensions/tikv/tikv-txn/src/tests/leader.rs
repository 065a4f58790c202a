//! Lock waits, deadlocks and the bounds of the leader's memory.

use super::*;

fn wait(key: &str, start_ts: u64, lock_ts: u64) -> LockWait {
    LockWait {
        key: b(key),
        start_ts,
        holders: vec![lock_ts],
        timeout_ms: 1000,
        ..LockWait::default()
    }
}

fn waiters<T>(removed: Vec<(LockWait, T)>) -> Vec<T> {
    removed.into_iter().map(|(_, waiter)| waiter).collect()
}

#[test]
fn blocked_lock_request_succeeds_after_the_release() {
    let mut region = Region::new();
    region.call(lock("k", 10, 10));
    let mut blocked = |wait_timeout| {
        let proposed = region.start(PessimisticLockRequest { wait_timeout, ..lock("k", 20, 20) });
        region.finish(proposed.unwrap()).blocked
    };
    assert_eq!(
        [blocked(-1), blocked(0), blocked(60_000)],
        [None, Some(wait("k", 20, 10)), Some(wait("k", 20, 10))]
    );
    let proposed = region.start(unlock("k", 10, 10)).unwrap();
    assert_eq!(region.finish(proposed).released, ["k"]);
    assert_eq!(region.call(lock("k", 20, 20)).errors, []);
}

#[test]
fn waiters_wake_oldest_first_or_expire() {
    let mut queue = LockWaitQueue::new();
    for (key, start_ts, deadline_ms) in [("a", 30, 5), ("a", 20, 9), ("b", 40, 7), ("c", 50, 8)] {
        queue.push(wait(key, start_ts, 10), deadline_ms, start_ts).unwrap();
    }
    assert_eq!(waiters(queue.wake(&[b("a"), b("a")])), [20, 30]);
    assert_eq!(queue.next_deadline_ms(), Some(7));
    assert_eq!(waiters(queue.expire(7)), [40]);
    assert_eq!((waiters(queue.drain()), queue.waits().count()), (vec![50], 0));
}

#[test]
fn full_wait_queue_refuses() {
    let mut queue = LockWaitQueue::new();
    assert_eq!((0..5000).find_map(|n| queue.push(wait("k", n, 1), 1, n).err()), Some(4096));
}

#[test]
fn cycle_is_reported_until_an_edge_is_removed_or_expires() {
    let mut detector = DeadlockDetector::new();
    let [first, second, closing] = [wait("a", 1, 2), wait("b", 2, 3), wait("c", 3, 1)]
        .map(|it| LockWait { tag: it.key.clone(), ..it }.edges().next().unwrap());
    assert_eq!([&first, &second].map(|edge| detector.detect(edge, 0)), [None, None]);
    let deadlock = detector.detect(&closing, 2999).unwrap();
    assert_eq!(
        (deadlock.lock_ts, &deadlock.lock_key, &deadlock.deadlock_key),
        (1, &b("c"), &b("b"))
    );
    assert_eq!(deadlock.wait_chain, [first.clone(), second.clone(), closing.clone()]);
    assert_eq!(detector.detect(&closing, 3000), None);
    assert_eq!(detector.detect(&first, 3000), None);
    detector.remove(&closing);
    assert_eq!(detector.detect(&second, 3000), None);
}

#[test]
fn full_wait_for_graph_keeps_no_more_edges() {
    let mut detector = DeadlockDetector::new();
    for txn in 1..=16_385 {
        assert_eq!(detector.detect(&wait("k", txn, 0).edges().next().unwrap(), 0), None);
    }
    let mut closes = |txn| detector.detect(&wait("k", 0, txn).edges().next().unwrap(), 0).is_some();
    assert!(closes(16_384) && !closes(16_385));
}

#[test]
fn memory_locks_are_bounded_and_released_one_prewrite_at_a_time() {
    let mut region = Region::new();
    let request = |start_ts| asynchronous(prewrite(start_ts, vec![put("k", "v")]));
    let first = region.start(request(10)).unwrap();
    let _second = region.start(request(11)).unwrap();
    region.manager.release(first.1.unwrap());
    assert_eq!(region.get("k", 20), "locked");
    let large = prewrite(12, (0..65_536).map(|n| put(&n.to_string(), "")).collect());
    assert!(region.call(asynchronous(large)).region_error.unwrap().server_is_busy.is_some());
}

#[test]
fn long_tag_is_not_kept() {
    let kept = [1024, 1025].map(|bytes| {
        let context =
            Some(Context { resource_group_tag: vec![1; bytes].into(), ..Context::default() });
        let request = PessimisticLockRequest { context, ..lock("k", 1, 1) };
        Region::new().start(request).unwrap().0.tag().len()
    });
    assert_eq!(kept, [1024, 0]);
}

#[test]
fn lock_ahead_of_the_clock_delays_no_commit() {
    let mut region = Region::new();
    let ahead = TS_LIMIT + (60_000 << 18);
    let reading = PessimisticLockRequest { return_values: true, ..lock("k", ahead, ahead) };
    for request in [reading, lock("k", ahead + 1, ahead + 1), lock("k", 10, ahead)] {
        assert!(region.call(request).errors[0].abort.contains("in the future"));
    }
    assert_eq!(region.call(lock("k", ahead, ahead)).errors, []);
    let status = CheckTxnStatusRequest { resolving_pessimistic_lock: true, ..push("k", ahead, 20) };
    assert_eq!(region.call(status).lock_ttl, 100);
    region.refused(pessimistic(ahead, prewrite(ahead, vec![put("k", "v")])));
    assert_eq!(region.manager.max_ts(), 1);
}
