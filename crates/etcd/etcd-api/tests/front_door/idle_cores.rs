//! Long reads that run on readers although they need no disk.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use quorate_etcd_api::{
    Front, Limits, Load,
    backend::{Backend, ServerError},
    handle::snapshot::snapshot,
};
use quorate_etcd_proto::etcdserverpb::{RangeRequest, RangeResponse, SnapshotRequest};
use tokio_stream::Stream;

use crate::{
    callers::front_of,
    cold_reads::{Disk, front, limits, list, range},
    fairness::{Asked, ask, assert_idle, done, load, poll},
};

fn two_turns() -> Limits {
    Limits { slices_at_once: 2, ..limits() }
}

/// About ten slices, and a small answer.
fn keys() -> RangeRequest {
    RangeRequest { keys_only: true, ..list("warm") }
}

/// A list that holds a turn, since it has yielded and is not polled again.
fn holding_a_turn(front: &Arc<Front>, request: RangeRequest) -> Asked<RangeResponse> {
    let used = load(front, "slices").used;
    let mut asked = range(front, request);
    assert!(poll(&mut asked).is_none());
    assert_eq!(load(front, "slices").used, used + 1);
    asked
}

/// The result of a read, and its trips to a reader. `between` runs before each job.
fn with_trips<T>(
    disk: &Disk,
    mut asked: Asked<RangeResponse>,
    between: impl Fn() -> T,
) -> (Result<RangeResponse, ServerError>, usize) {
    let mut trips = 0;
    loop {
        if let Some(outcome) = poll(&mut asked) {
            return (outcome, trips);
        }
        trips += disk.jobs();
        let _kept = between();
        disk.run_jobs();
    }
}

#[test]
fn warm_list_goes_to_a_reader_only_beside_another_slice() {
    let (front, disk, _) = front(Limits { slice_steps: 10, ..two_turns() });
    assert_eq!(with_trips(&disk, range(&front, keys()), || {}).1, 0);
    let other = holding_a_turn(&front, keys());
    let (answer, trips) = with_trips(&disk, range(&front, keys()), || {});
    assert_eq!((answer.unwrap().kvs.len(), trips), (100, 3), "four slices in a turn");
    let trips_before = |waiter: Front| {
        let waiter = Arc::new(waiter);
        let wait = || {
            let mut third = range(&waiter, keys());
            assert!(poll(&mut third).is_none());
            third
        };
        with_trips(&disk, range(&front, keys()), wait).1
    };
    assert_eq!(trips_before(front.for_caller(None)), 3);
    assert_eq!(trips_before(front_of(&front, "other")), 10, "one, while another user waits");
    drop(other);
    assert_idle(&front);
}

#[test]
fn trip_ends_where_the_answer_needs_memory_or_is_too_large() {
    let (front, disk, _) = front(Limits { read_bytes_max: 350_000, ..two_turns() });
    let other = holding_a_turn(&front, list("warm"));
    // The third slice makes it large, and the fourth too large. The fifth would be its last.
    let request = RangeRequest { limit: 45, ..list("warm") };
    let (outcome, trips) = with_trips(&disk, range(&front, request), || {});
    assert!(matches!(outcome, Err(ServerError::ReadTooLarge(_))));
    assert_eq!(trips, 2);
    drop(other);
    assert_idle(&front);
}

#[test]
fn trip_ends_where_the_answer_outgrows_its_reserved_bytes() {
    let (front, disk, _) = front(Limits { answer_bytes_max: 8 * 350_000, ..two_turns() });
    let other = holding_a_turn(&front, list("warm"));
    let (answer, trips) = with_trips(&disk, range(&front, list("warm")), || {});
    assert_eq!(
        (answer.unwrap().kvs.len(), trips),
        (100, 9),
        "the first has two slices, the others one"
    );
    drop(other);
    assert_idle(&front);
}

#[test]
fn warm_list_on_a_reader_starts_over_in_the_cold_lane_before_it_reads_the_disk() {
    let (front, disk, server) = front(two_turns());
    let other = holding_a_turn(&front, list("warm"));
    let mut asked = range(&front, list("mixed"));
    let answer = disk.until(|| {
        assert!(disk.reads() == 0 || load(&front, "answer_bytes").used == 0);
        poll(&mut asked)
    });
    assert_eq!(answer.unwrap().kvs, server.reader().range(&list("mixed")).unwrap().kvs);
    drop(other);
    assert_idle(&front);
}

#[test]
fn interleaved_and_canceled_lists_answer_as_a_plain_reader() {
    for seed in 1..20_u32 {
        let mut state = seed;
        let mut below = |bound: u32| {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (state >> 16) % bound
        };
        let long_readers_max = (1 + below(3)).into();
        let (front, disk, server) = front(Limits { long_readers_max, ..two_turns() });
        let mut lists = Vec::new();
        for _ in 0..8 {
            let prefix = ["warm", "warm", "mixed", "cold"][below(4) as usize];
            let request = RangeRequest { limit: below(120).into(), ..list(prefix) };
            lists.push((range(&front, request.clone()), server.reader().range(&request).unwrap()));
        }
        while !lists.is_empty() {
            let nth = below(8) as usize % lists.len();
            if let Some(answer) = poll(&mut lists[nth].0) {
                let answer = answer.unwrap();
                let (_, expected) = lists.swap_remove(nth);
                assert_eq!((answer.count, answer.more), (expected.count, expected.more));
                assert!(answer.kvs == expected.kvs, "seed {seed}");
            } else if below(100) == 0 {
                drop(lists.swap_remove(nth));
            } else if below(3) == 0 {
                disk.run_jobs();
            }
        }
        disk.run_jobs();
        assert_idle(&front);
    }
}

#[test]
fn snapshot_reads_one_chunk_ahead_and_then_holds_no_reader() {
    let (front, disk, _) = front(Limits { slice_steps: 10, ..limits() });
    let opened = ask(&front, async |front| snapshot(&front, SnapshotRequest {}).await);
    let mut pieces = done(opened).unwrap();
    let mut next = || match Pin::new(&mut pieces).poll_next(&mut Context::from_waker(Waker::noop()))
    {
        Poll::Ready(piece) => Some(piece.unwrap().unwrap()),
        Poll::Pending => None,
    };
    let loads = || ["long_readers", "slices"].map(|name| load(&front, name));
    disk.until(&mut next);
    assert_eq!(disk.jobs(), 1);
    disk.run_jobs();
    assert_eq!((disk.jobs(), loads()), (0, [Load::default(); 2]));

    // A list takes the only turn behind each of its slices, so it cannot read ahead.
    loop {
        let other = holding_a_turn(&front, keys());
        if next().is_some() {
            let used = |used| Load { used, waiting: 0 };
            assert_eq!((disk.jobs(), loads()), (0, [used(0), used(1)]));
            break;
        }
        drop(other);
        assert!(next().is_none());
        disk.run_jobs();
    }
}
