//! Fillers of what a user keeps. The other users are served while it is still kept.

use futures_util::{
    future::{MaybeDone, join_all, maybe_done, pending},
    poll,
};
use prost::Message;
use quorate_etcd_api::{Front, Limits, Load};
use quorate_etcd_common::methods::Method;
use quorate_etcd_kv::{FEATURE_LEVEL_TENANTS, auth::AuthChange, watch::WatchLimits};
use quorate_etcd_proto::{etcdserverpb as pb, inspect::Quota};
use tokio::task::yield_now;

use super::{CONNECTIONS, OTHERS, front, list, log_in, member, put, store, watch, with_tenants};
use crate::{
    auth::as_root,
    callers::{ANN, Encoded, call, error_of, front_of, member_with, with_users},
    fairness::load,
    rates::set_rate,
    server::Memory,
};

const TOO_MANY: &str = "etcdserver: too many requests";
/// The values in each user's folder `large`, of 100 KiB each.
const LARGE_VALUES: usize = 8;

fn with_large_values(server: Memory) -> Memory {
    for user in OTHERS.into_iter().chain([ANN]) {
        store(&server, user, "large", LARGE_VALUES, 100 << 10);
    }
    server
}

/// Calls as [`ANN`] until that gets `refusal`, and then as the other users.
async fn until_refused<M: Message>(
    front: &Front,
    method: Method,
    refusal: &str,
    request: impl Fn(&str) -> M,
) {
    loop {
        match error_of(call(front, ANN, method, &request(ANN))).await.as_str() {
            "" => yield_now().await,
            error => break assert_eq!(error, refusal),
        }
    }
    for user in OTHERS {
        assert_eq!(error_of(call(front, user, method, &request(user))).await, "", "{user}");
    }
}

pub(super) async fn leases() {
    let front = front(&member(), Limits { leases_max: CONNECTIONS, ..<_>::default() });
    let grant = |_: &str| pb::LeaseGrantRequest { ttl: 600, id: 0 };
    until_refused(&front, Method::LeaseGrant, "etcdserver: too many leases", grant).await;
}

pub(super) async fn quota() {
    let server = member();
    let quota = Quota { prefix: "ann/".into(), bytes_max: 12_000, keys_max: 0 };
    as_root(&server, AuthChange::QuotaSet(quota));
    let no_space = "etcdserver: mvcc: database space exceeded";
    until_refused(&front(&server, Limits::default()), Method::Put, no_space, put).await;
}

pub(super) async fn rate() {
    let server = member();
    set_rate(&server, ANN, 1, 0);
    until_refused(&front(&server, Limits::default()), Method::Put, TOO_MANY, put).await;
}

pub(super) async fn failed_logins() {
    let front = front(&member(), Limits { failed_logins_max: 2, ..<_>::default() });
    let guess = pb::AuthenticateRequest { password: "guess".into(), ..log_in(ANN) };
    while error_of(call(&front, ANN, Method::Authenticate, &guess)).await != TOO_MANY {}
    for user in OTHERS {
        call(&front, user, Method::Authenticate, &log_in(user)).await.unwrap();
    }
}

pub(super) async fn watchers() {
    let limits = WatchLimits { watchers_max: CONNECTIONS, ..<_>::default() };
    let front = front(&with_tenants(member_with(FEATURE_LEVEL_TENANTS, limits)), <_>::default());
    let create = async |user| {
        let mut events = call(&front, user, Method::Watch, &watch(user, "small", 0)).await.unwrap();
        let first = events.message::<pb::WatchResponse>().await.unwrap().unwrap();
        (!first.canceled).then_some(events)
    };
    let mut kept = Vec::new();
    while let Some(events) = create(ANN).await {
        kept.push(events);
    }
    for user in OTHERS {
        kept.push(create(user).await.expect(user));
    }
}

pub(super) async fn watch_bytes() {
    const BYTES_MAX: u64 = 1 << 20;
    let server = with_tenants(with_users(Memory::holding(0, BYTES_MAX), FEATURE_LEVEL_TENANTS));
    let front = front(&server, Limits::default());
    let mut streams = Vec::new();
    for user in [ANN; CONNECTIONS].into_iter().chain(OTHERS) {
        let mut events = call(&front, user, Method::Watch, &watch(user, "large", 0)).await.unwrap();
        assert!(events.message::<pb::WatchResponse>().await.unwrap().unwrap().created);
        streams.push((user, events));
    }
    with_large_values(server);
    for (user, events) in &mut streams {
        let wanted = if *user == ANN {
            1
        } else {
            assert!(load(&front, "watch_bytes").used >= BYTES_MAX / 2);
            LARGE_VALUES
        };
        let mut seen = 0;
        while seen < wanted {
            seen += events.message::<pb::WatchResponse>().await.unwrap().unwrap().events.len();
        }
    }
}

/// Starts lists of [`ANN`] whose answers are not read. Once the load `name` is `reached`, each other
/// user must get all its values; `count` finds those in a message. Returns the refused lists.
async fn of_unread_lists<M: Message + Default>(
    limits: Limits,
    method: Method,
    name: &str,
    reached: fn(Load) -> bool,
    count: fn(M) -> usize,
) -> usize {
    let front = front(&with_large_values(member()), Limits { slice_steps: 200, ..limits });
    let begin = |user| call(&front, user, method, &list(user, "large"));
    let mut unread = [ANN; CONNECTIONS].map(|user| maybe_done(begin(user)));
    let flood = async {
        join_all(&mut unread).await;
        pending::<()>().await;
    };
    let others = async {
        while !reached(load(&front, name)) || load(&front, "slices") != Load::default() {
            yield_now().await;
        }
        for user in OTHERS {
            let mut replies = begin(user).await.unwrap();
            let mut seen = 0;
            while let Some(message) = replies.message().await.unwrap() {
                seen += count(message);
            }
            assert_eq!(seen, LARGE_VALUES, "{user}");
        }
    };
    tokio::select! {
        () = flood => {}
        () = others => {}
    }
    unread
        .iter()
        .filter(|it| matches!(it, MaybeDone::Done(Err(it)) if it.message() == TOO_MANY))
        .count()
}

async fn of_lists(limits: Limits, name: &str, reached: fn(Load) -> bool) -> usize {
    let limits = Limits { answer_bytes_max: 4 << 20, ..limits };
    let count = |listed: pb::RangeResponse| listed.kvs.len();
    of_unread_lists(limits, Method::Range, name, reached, count).await
}

pub(super) async fn answer_bytes() {
    of_lists(Limits::default(), "answer_bytes", |it| it.used > 0 && it.waiting > 0).await;
}

pub(super) async fn large_answers() {
    let limits = Limits { answers_waiting_max: 32, ..<_>::default() };
    assert!(of_lists(limits, "large_answers", |it| it.used > 0).await > 0);
}

pub(super) async fn range_streams() {
    let limits = Limits { range_streams_max: 8, range_streams_waiting_max: 8, ..<_>::default() };
    let count = |chunk: pb::RangeStreamResponse| chunk.range_response.unwrap().kvs.len();
    of_unread_lists(limits, Method::RangeStream, "range_streams", |it| it.waiting > 0, count).await;
}

async fn of_waits_for_the_leader<M: Message>(
    limits: Limits,
    name: &str,
    method: Method,
    request: fn(&str) -> M,
) {
    let server = member();
    let front = front(&server, limits);
    let answer = async |user| {
        let mut reply = call(&front, user, method, &request(user)).await.unwrap();
        reply.message::<Encoded>().await.unwrap().unwrap();
    };
    let delay = server.delay_leader();
    let mut kept: Vec<_> = (0..CONNECTIONS).map(|_| Box::pin(answer(ANN))).collect();
    while load(&front, name).waiting == 0 {
        for call in &mut kept {
            assert!(poll!(call).is_pending());
        }
        yield_now().await;
    }
    // Those calls are not polled again, so they keep their places.
    drop(delay);
    for user in OTHERS {
        answer(user).await;
    }
}

pub(super) async fn barriers() {
    let limits = Limits { barriers_max: 8, ..<_>::default() };
    of_waits_for_the_leader(limits, "barriers", Method::Range, |user| list(user, "small")).await;
}

pub(super) async fn leader_calls() {
    let limits = Limits { leader_calls_max: 8, ..<_>::default() };
    let renew = |_: &str| pb::LeaseKeepAliveRequest { id: 1 };
    of_waits_for_the_leader(limits, "leader_calls", Method::LeaseKeepAlive, renew).await;
}

pub(super) async fn catching_up() {
    let server = member();
    let front = front(&server, Limits { barriers_max: 8, ..<_>::default() });
    server.set_catching_up(true);
    let delay = server.delay_leader();
    let wait = |user| {
        let front = front_of(&front, user);
        Box::pin(maybe_done(async move { front.ready().await }))
    };
    let users = [ANN; CONNECTIONS].into_iter().chain(OTHERS);
    let mut calls: Vec<_> = users.map(wait).collect();
    let mut waiting = 0;
    for call in &mut calls {
        waiting += usize::from(poll!(call).is_pending());
    }
    assert_eq!(waiting, 4 + OTHERS.len());
    server.set_catching_up(false);
    drop(delay);
    for call in &mut calls[CONNECTIONS..] {
        call.as_mut().await;
        call.as_mut().take_output().unwrap().unwrap();
    }
}
