//! Fillers of queues. The calls are polled by hand, so their order does not depend on time.

use std::{sync::Arc, task::Poll};

use futures_util::poll;
use prost::Message;
use quorate_etcd_api::{Front, Limits};
use quorate_etcd_common::methods::Method;
use quorate_etcd_kv::FEATURE_LEVEL_TENANTS;
use quorate_etcd_proto::etcdserverpb::{self as pb, request_op::Request};
use tokio::task::{unconstrained, yield_now};

use super::{CONNECTIONS, OTHERS, front, list, log_in, member, put, with_tenants};
use crate::{
    callers::{ANN, Call, call, occupy_blocking_thread, with_users},
    cold_reads::{Disk, member_on},
    fairness::load,
};

const TOO_MANY: &str = "etcdserver: too many requests";

/// A queue, and the call that waits in it.
struct Queue<'a, M> {
    front: &'a Front,
    /// Its name among the front's loads.
    name: &'static str,
    method: Method,
    request: fn(&str) -> M,
}

impl<M: Message> Queue<'_, M> {
    /// Fills the queue while `blocker` keeps its head from finishing. The other users come last, and
    /// must be served before half of the calls that were there. `advance` does the disk's work.
    async fn serves_in_turn(&self, blocker: impl Sized, advance: impl Fn()) {
        let begin = |user| (user, call(self.front, user, self.method, &(self.request)(user)));
        let mut calls = Vec::from([ANN; CONNECTIONS].map(begin));
        poll_each(&mut calls).await;
        while load(self.front, self.name).waiting == 0 {
            assert!(!calls.is_empty(), "no call has waited");
            advance();
            poll_each(&mut calls).await;
        }
        let ahead = calls.len();
        assert!(ahead >= 12, "only {ahead} calls are open");
        calls.extend(OTHERS.map(begin));
        poll_each(&mut calls).await;
        drop(blocker);
        while calls.iter().any(|(user, _)| *user != ANN) {
            advance();
            poll_each(&mut calls).await;
        }
        assert!(calls.len() > ahead / 2, "{} of {ahead} calls came first", ahead - calls.len());
    }
}

/// Polls each call once, and removes those that have ended. Only [`ANN`] may be refused.
async fn poll_each(calls: &mut Vec<(&str, Call<'_>)>) {
    for (user, mut call) in std::mem::take(calls) {
        match poll!(unconstrained(&mut call)) {
            Poll::Pending => calls.push((user, call)),
            Poll::Ready(Ok(_)) => {}
            Poll::Ready(Err(status)) => {
                assert_eq!((user, status.message()), (ANN, TOO_MANY));
            }
        }
    }
    yield_now().await;
}

/// A read of about ten slices.
fn count(user: &str) -> pb::RangeRequest {
    pb::RangeRequest { count_only: true, ..list(user, "small") }
}

fn short_slices() -> Limits {
    Limits { slice_steps: 10, ..Limits::default() }
}

async fn of_reads(name: &'static str, limits: Limits) {
    let front = &front(&member(), limits);
    Queue { front, name, method: Method::Range, request: count }.serves_in_turn((), || {}).await;
}

pub(super) async fn slices() {
    of_reads("slices", Limits { slices_at_once: 1, ..short_slices() }).await;
}

pub(super) async fn long_reads() {
    let limits = Limits { long_reads_max: 1, long_reads_waiting_max: 32, ..short_slices() };
    of_reads("long_reads", limits).await;
}

async fn of_cold_reads(name: &'static str, limits: Limits, request: fn(&str) -> pb::RangeRequest) {
    let disk = Arc::<Disk>::default();
    let server = with_tenants(with_users(member_on(&disk), FEATURE_LEVEL_TENANTS));
    let front = &front(&server, limits).with_readers(disk.clone());
    disk.hold_all();
    let queue = Queue { front, name, method: Method::Range, request };
    queue.serves_in_turn((), || disk.run_jobs()).await;
}

pub(super) async fn readers() {
    let get = |user: &str| pb::RangeRequest { key: put(user).key, ..<_>::default() };
    of_cold_reads("readers", Limits { readers_max: 1, ..Limits::default() }, get).await;
}

pub(super) async fn long_readers() {
    of_cold_reads("long_readers", Limits { long_readers_max: 1, ..short_slices() }, count).await;
}

async fn of_writes(name: &'static str, limits: Limits, request: fn(&str) -> pb::TxnRequest) {
    let server = member();
    let queue = Queue { front: &front(&server, limits), name, method: Method::Txn, request };
    queue.serves_in_turn(server.stall_next_wait(), || {}).await;
}

/// A transaction with `counts` scans of 100 keys, and `put`.
fn txn(user: &str, counts: usize, put: pb::PutRequest) -> pb::TxnRequest {
    let requests = vec![Request::RequestRange(count(user)); counts];
    let requests = requests.into_iter().chain([Request::RequestPut(put)]);
    let success = requests.map(|request| pb::RequestOp { request: Some(request) }).collect();
    pb::TxnRequest { success, ..<_>::default() }
}

pub(super) async fn proposals() {
    let limits =
        Limits { proposal_bytes_max: 1, proposal_bytes_waiting_max: 160 << 10, ..<_>::default() };
    of_writes("proposals", limits, |user| txn(user, 0, put(user))).await;
}

pub(super) async fn heavy_txns() {
    let limits = Limits { heavy_txn_keys: 50, heavy_txns_waiting_max: 32, ..<_>::default() };
    of_writes("heavy_txns", limits, |user| txn(user, 1, put(user))).await;
}

pub(super) async fn write_steps() {
    let limits = Limits { write_steps_max: 250, ..<_>::default() };
    of_writes("write_steps", limits, |user| txn(user, 2, put(user))).await;
}

pub(super) async fn kept_pairs() {
    let keep = |user: &str| txn(user, 0, pb::PutRequest { ignore_value: true, ..put(user) });
    of_writes("kept_pairs", Limits { kept_pairs_max: 1, ..<_>::default() }, keep).await;
}

pub(super) async fn passwords() {
    let limits = Limits { passwords_max: 1, passwords_waiting_max: 32, ..<_>::default() };
    let front = &front(&member(), limits);
    let queue = Queue { front, name: "passwords", method: Method::Authenticate, request: log_in };
    queue.serves_in_turn(occupy_blocking_thread(), || {}).await;
}
