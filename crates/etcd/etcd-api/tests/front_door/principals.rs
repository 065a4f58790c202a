//! Calls are charged to their principals, so one tenant's slow or costly calls hold up no other's.
//! Time is paused, so a sleep ends only when the member has nothing left to do.

use std::{sync::Arc, time::Duration};

use futures_util::FutureExt;
use prost::Message;
use quorate_etcd_api::{
    Front, Limits, Load,
    handle::{auth::authenticate, kv, lease},
    in_process,
    serve::converse,
};
use quorate_etcd_kv::{Command, FEATURE_LEVEL_TENANTS, auth::AuthChange};
use quorate_etcd_proto::{
    authpb::User,
    etcdserverpb::{self as pb, request_op::Request},
    inspect::Quota,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex},
    time::{Instant, sleep},
};

use crate::{
    auth::{LEASE, as_root, home},
    callers::{front_of, grant, settings},
    fairness::{ask, load, poll},
    raw::{DATA, END_HEADERS, END_STREAM, HEADERS, call, frame, greeting, message},
    server::Memory,
};

const RANGE: &str = "/etcdserverpb.KV/Range";
const TXN: &str = "/etcdserverpb.KV/Txn";
const PUT: &str = "/etcdserverpb.KV/Put";
/// The user of the prefix `k`.
const RED: &str = "owner";
/// The user of the prefix `l`.
const BLUE: &str = "stranger";
/// Each prefix has 200 keys, with at least this many bytes in all.
const LIST_BYTES: usize = 1_000_000;

struct Member {
    server: Memory,
    front: Arc<Front>,
}

impl Member {
    fn new(is_divided: bool, limits: Limits) -> Self {
        let server = home().server;
        as_root(&server, Command::RaiseLevel(FEATURE_LEVEL_TENANTS));
        if is_divided {
            let quota = Quota { prefix: "any/".into(), bytes_max: 0, keys_max: 1 };
            as_root(&server, AuthChange::QuotaSet(quota));
        }
        for number in 0..400 {
            let key = format!("{}{number}", ["k", "l"][number % 2]).into();
            let value = vec![7; LIST_BYTES / 200].into();
            as_root(&server, Command::Put(pb::PutRequest { key, value, ..<_>::default() }));
        }
        let front = Arc::new(Front::new(server.clone(), settings(limits), Arc::default()));
        Self { server, front }
    }

    async fn token(&self, user: &str) -> String {
        let request = pb::AuthenticateRequest { name: user.into(), password: user.into() };
        authenticate(&self.front.for_client(), request).await.unwrap().token
    }

    /// Sends `bytes` on a new connection, and waits until the member is idle.
    async fn hear(&self, bytes: &[u8]) -> DuplexStream {
        let (mut client, socket) = duplex(64 << 20);
        tokio::spawn(converse(Arc::clone(&self.front), socket));
        client.write_all(bytes).await.unwrap();
        sleep(Duration::from_millis(100)).await;
        client
    }

    /// Makes these calls on a new connection, with a window of `window` bytes for each response.
    async fn connect(&self, window: u32, calls: &[(&str, &str, &[u8])]) -> DuplexStream {
        let mut bytes = greeting(window);
        for (stream, (token, path, body)) in (1..).step_by(2).zip(calls) {
            bytes.extend(frame(
                HEADERS,
                END_HEADERS,
                stream,
                &call(path, "x", &[("token", token)]),
            ));
            // A put is left unfinished.
            let flags = if *path == PUT { 0 } else { END_STREAM };
            bytes.extend(frame(DATA, flags, stream, body));
        }
        self.hear(&bytes).await
    }

    /// Whether a client that reads at once gets a list in answer to this call.
    async fn is_answered(&self, token: &str, path: &str, body: &[u8]) -> bool {
        let mut client = self.connect(1 << 30, &[(token, path, body)]).await;
        client.read_exact(&mut vec![0; LIST_BYTES]).now_or_never().is_some()
    }
}

fn range(user: &str) -> pb::RangeRequest {
    let [key, range_end] = if user == RED { ["k", "l"] } else { ["l", "m"] }.map(Into::into);
    pb::RangeRequest { key, range_end, ..<_>::default() }
}

fn list(user: &str) -> Vec<u8> {
    message(0, &range(user).encode_to_vec())
}

/// A transaction that lists its user's prefix `times` times, and may write too.
fn txn(user: &str, times: usize, writes: bool) -> pb::TxnRequest {
    let put = Request::RequestPut(pb::PutRequest { key: range(user).key, ..<_>::default() });
    let lists = vec![Request::RequestRange(range(user)); times];
    let success = lists.into_iter().chain(writes.then_some(put));
    let success = success.map(|it| pb::RequestOp { request: Some(it) }).collect();
    pb::TxnRequest { success, ..<_>::default() }
}

/// A write that counts the keys of [`RED`] many times.
fn scan() -> pb::TxnRequest {
    let mut scan = txn(RED, 30, true);
    for operation in &mut scan.success[..30] {
        let count = pb::RangeRequest { count_only: true, ..range(RED) };
        operation.request = Some(Request::RequestRange(count));
    }
    scan
}

fn limits() -> Limits {
    Limits { answer_bytes_max: 8 << 20, slice_steps: 100, heavy_txn_keys: 100, ..Limits::default() }
}

#[tokio::test(start_paused = true)]
async fn slow_connection_may_hold_the_whole_limit_and_holds_up_no_other() {
    let member = Member::new(false, limits());
    let red = member.token(RED).await;
    let _slow = member.connect(0, &[(&*red, RANGE, &*list(RED)); 12]).await;
    assert!(load(&member.front, "answer_bytes").used > 6 << 20);
    assert!(load(&member.front, "large_answers").waiting > 0);
    assert!(member.is_answered(&red, RANGE, &list(RED)).await);
}

#[tokio::test(start_paused = true)]
async fn slow_tenant_holds_half_and_holds_up_no_kind_of_large_answer() {
    let member = Member::new(true, limits());
    let red = member.token(RED).await;
    let blue = member.token(BLUE).await;
    let body = |user, times, writes| message(0, &txn(user, times, writes).encode_to_vec());
    let mut slow = Vec::new();
    for _ in 0..12 {
        slow.push(member.connect(0, &[(&red, RANGE, &list(RED))]).await);
    }
    let used = load(&member.front, "answer_bytes").used;
    assert!((3 << 20..5 << 20).contains(&used), "{used}");
    // A heavy write waits for its tenant's bytes.
    slow.push(member.connect(0, &[(&red, TXN, &body(RED, 1, true))]).await);
    assert!(member.is_answered(&blue, RANGE, &list(BLUE)).await);
    assert!(member.is_answered(&blue, TXN, &body(BLUE, 1, true)).await);
    assert!(member.is_answered(&blue, TXN, &body(BLUE, 9, false)).await);
    assert!(!member.is_answered(&red, RANGE, &list(RED)).await);
}

#[tokio::test(start_paused = true)]
async fn unread_answers_to_transactions_stay_within_their_tenants_share() {
    let member = Member::new(true, limits());
    let red = member.token(RED).await;
    let mut slow = Vec::new();
    for writes in [true, false].repeat(6) {
        let body = message(0, &txn(RED, 1, writes).encode_to_vec());
        slow.push(member.connect(0, &[(&red, TXN, &body)]).await);
    }
    let used = load(&member.front, "answer_bytes").used;
    assert!((3 << 20..5 << 20).contains(&used), "{used}");
    assert!(load(&member.front, "client_bytes").used < 6 << 20);
    assert!(member.is_answered(&member.token(BLUE).await, RANGE, &list(BLUE)).await);
}

#[tokio::test(start_paused = true)]
async fn tenant_keeps_only_one_answer_beyond_the_limit_and_its_neighbour_gets_one_too() {
    for (is_divided, kib) in [(true, 900), (true, 1_600), (false, 900)] {
        let limits = Limits { answer_bytes_max: kib << 10, slice_steps: 10, ..limits() };
        let member = Member::new(is_divided, limits);
        let red = member.token(RED).await;
        let _slow = member.connect(0, &[(&*red, RANGE, &*list(RED)); 4]).await;
        let used = load(&member.front, "answer_bytes").used;
        assert!((900 << 10..1_100 << 10).contains(&used), "{used}");
        assert!(member.is_answered(&member.token(BLUE).await, RANGE, &list(BLUE)).await);
    }
}

#[tokio::test(start_paused = true)]
async fn users_of_one_connection_have_shares_of_their_own() {
    let member = Member::new(true, Limits { partial_bytes_max: 16_000, ..limits() });
    let red = member.token(RED).await;
    let blue = member.token(BLUE).await;
    let part = &message(0, &[0; 2_000])[..1_000];
    let mut calls = vec![(&*red, PUT, part); 20];
    calls.extend([(&*blue, PUT, part); 20]);
    let third = member.token("reader").await;
    calls.extend([(&*third, PUT, part); 20]);
    let _proxy = member.connect(0, &calls).await;
    assert_eq!(load(&member.front, "partial_bytes").used, 8_000 + 4_000 + 2_000);
}

#[tokio::test(start_paused = true)]
async fn gateway_charges_a_call_to_the_user_of_its_token_while_that_is_valid() {
    let member = Member::new(true, Limits { concurrent_streams_max: 8, ..limits() });
    let begin_calls = async |token: &str| {
        let head = format!("POST /v3/kv/put HTTP/1.1\r\nauthorization: {token}\r\n");
        let mut clients = Vec::new();
        for _ in 0..6 {
            clients.push(member.hear(format!("{head}content-length: 9\r\n\r\n").as_bytes()).await);
        }
        clients
    };
    let red = member.token(RED).await;
    let _red = begin_calls(&red).await;
    assert_eq!(load(&member.front, "gateway_calls"), Load { used: 4, waiting: 2 });
    let _blue = begin_calls(&member.token(BLUE).await).await;
    assert_eq!(load(&member.front, "gateway_calls").used, 6);
    let user = User { name: RED.into(), password: "new".into(), ..User::default() };
    as_root(&member.server, AuthChange::UserChangePassword(user));
    let _ended = begin_calls(&red).await;
    assert_eq!(load(&member.front, "gateway_calls").used, 7, "its address has a share");
    let _crowd = begin_calls(&member.token("reader").await).await;
    let _root = begin_calls(&member.token("root").await).await;
    assert_eq!(load(&member.front, "gateway_calls").used, 9);
}

#[tokio::test(start_paused = true)]
async fn scans_are_spaced_only_in_a_divided_cluster_and_not_for_root() {
    for (is_divided, user, is_spaced) in
        [(false, RED, false), (true, RED, true), (true, "root", false)]
    {
        let member = Member::new(is_divided, limits());
        let begun = Instant::now();
        for _ in 0..4 {
            kv::txn(&front_of(&member.front, user), scan()).await.unwrap();
        }
        assert_eq!(begun.elapsed() > Duration::ZERO, is_spaced, "{user}");
    }
}

#[tokio::test(start_paused = true)]
async fn connection_of_a_certificate_loses_roots_priority_with_the_role() {
    let member = Member::new(true, limits());
    grant(&member.server, RED, "root");
    let connection = Arc::new(member.front.for_client());
    let is_spaced = async || {
        let begun = Instant::now();
        for _ in 0..4 {
            let request = tokio_stream::once(scan());
            in_process::call_on(Arc::clone(&connection), TXN, Some(RED), request).await.unwrap();
        }
        begun.elapsed() > Duration::ZERO
    };
    assert!(!is_spaced().await);
    let revoke = pb::AuthUserRevokeRoleRequest { name: RED.into(), role: "root".into() };
    as_root(&member.server, AuthChange::UserRevokeRole(revoke));
    assert!(is_spaced().await);
}

#[tokio::test(start_paused = true)]
async fn reads_at_the_barrier_are_counted_only_in_a_divided_cluster() {
    for is_divided in [false, true] {
        let member = Member::new(is_divided, limits());
        let _stalled = member.server.stall_next_wait();
        let front = front_of(&member.front, RED);
        let mut read = Box::pin(kv::range(&front, range(RED)));
        assert!(read.as_mut().now_or_never().is_none());
        assert_eq!(load(&front, "barriers").used, u64::from(is_divided));
    }
}

#[tokio::test(start_paused = true)]
async fn tenant_whose_renewals_are_slow_has_half_of_the_calls_to_the_leader() {
    for (is_divided, expected) in [(false, Load::default()), (true, Load { used: 2, waiting: 2 })] {
        let member = Member::new(is_divided, Limits { leader_calls_max: 4, ..limits() });
        let _delayed = member.server.delay_leader();
        let fronts = [RED; 4].map(|user| front_of(&member.front, user));
        let mut renewals = fronts.each_ref().map(|it| Box::pin(lease::keep_alive(it, vec![LEASE])));
        assert!(renewals.iter_mut().all(|it| it.now_or_never().is_none()));
        assert_eq!(load(&member.front, "leader_calls"), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn batch_of_renewals_counts_by_its_size() {
    let member = Member::new(true, limits());
    let _delayed = member.server.delay_leader();
    let front = front_of(&member.front, RED);
    let mut renewal = Box::pin(lease::keep_alive(&front, vec![LEASE; 640]));
    assert!(tokio::time::timeout(Duration::from_secs(1), &mut renewal).await.is_err());
    assert_eq!(load(&member.front, "leader_calls").used, 11);
}

#[test]
fn expensive_write_does_not_hold_its_permit_behind_its_tenants_backlog() {
    let limits = Limits { proposal_bytes_of_client_max: 1, kept_pairs_max: 1, ..limits() };
    let member = Member::new(true, limits);
    let red = Arc::new(front_of(&member.front, RED));
    let put = |ignore_value| {
        let request = pb::PutRequest { key: "k0".into(), ignore_value, ..<_>::default() };
        ask(&red, async |front| kv::put(&front, request).await)
    };
    let mut puts: Vec<_> = (0..10).map(|number| put(number == 9)).collect();
    for kept_pairs in [1, 1, 1, 0] {
        // This answers the one proposal in flight.
        member.server.keep_proposals(true);
        assert!(puts.iter_mut().all(|one| poll(one).is_none()));
        assert_eq!(load(&red, "kept_pairs").used, kept_pairs);
    }
}
