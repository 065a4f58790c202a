//! The rates of users: what each method counts as, and which callers are charged.

use std::sync::Arc;

use quorate_calls::{Permission, Rate as Counts};
use quorate_etcd_api::{
    backend::{Backend, ServerError},
    handle::lease::KeepAlives,
};
use quorate_etcd_common::methods::Method;
use quorate_etcd_kv::{
    Command, FEATURE_LEVEL_TENANTS,
    auth::{AuthChange, Demand, ROOT},
};
use quorate_etcd_proto::{
    authpb::User,
    etcdserverpb::{self as pb, request_op::Request, watch_request::RequestUnion},
    inspect::{Rate, RateUsage},
};
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use tonic::Code;

use crate::{
    auth::{KEY, as_root, home, log_in, refusal},
    callers::{ANN, BOB, DENIED, Encoded, call, error_of, front, front_of, grant, member_at},
    server::{Memory, assert_refused},
};

const TOO_MANY: &str = "etcdserver: too many requests";

pub(crate) fn set_rate(server: &Memory, user: &str, requests: u64, bytes: u64) {
    let rate = Rate { user: user.into(), requests_per_second: requests, bytes_per_second: bytes };
    as_root(server, AuthChange::RateSet(rate));
}

/// Uses up the rate of `user` for centuries, so that no test depends on the time that it takes.
pub(crate) fn exhaust(server: &Memory, user: &str) {
    let reader = server.reader();
    assert!(reader.auth().tenants().pace(user).unwrap().admit(u64::MAX / 2, Demand::Write(1)));
}

fn usage(server: &Memory, user: &str) -> [u64; 3] {
    let RateUsage { requests, written_bytes, refused, .. } =
        server.reader().auth().tenants().pace(user).unwrap().usage();
    [requests, written_bytes, refused]
}

/// A member at which [`ANN`] may do everything, and has used up these limits.
fn exhausted(requests: u64, bytes: u64) -> Memory {
    let server = member_at(FEATURE_LEVEL_TENANTS);
    grant(&server, ANN, ROOT);
    set_rate(&server, ANN, requests, bytes);
    exhaust(&server, ANN);
    server
}

#[tokio::test]
async fn every_method_counts_against_its_users_rate_as_declared() {
    for method in Method::ALL {
        let counts = method.rules().rate;
        for (requests, bytes, is_refused) in
            [(1, 0, counts != Counts::Exempt), (0, 1, counts == Counts::Write)]
        {
            let server = exhausted(requests, bytes);
            let applied = server.reader().applied();
            let error = error_of(call(&front(&server), ANN, *method, &())).await;
            assert_eq!(error == TOO_MANY, is_refused, "{method:?} counts {counts:?}: {error}");
            let admitted = u64::from(!is_refused && counts != Counts::Exempt);
            let [requests, _, refused] = usage(&server, ANN);
            assert_eq!([requests, refused], [1 + admitted, is_refused.into()], "{method:?}");
            assert!(!is_refused || server.reader().applied() == applied, "{method:?} wrote");
        }
    }
}

#[tokio::test]
async fn user_above_its_rate_keeps_its_sessions_and_delays_no_other_user() {
    let server = exhausted(1, 1);
    set_rate(&server, BOB, 1, 0);
    let front = front(&server);
    let put = |key: &'static str| pb::PutRequest { key: key.into(), ..Default::default() };
    let refused = call(&front, ANN, Method::Put, &put("ann/key")).await;
    assert_refused(refused, Code::Unknown, TOO_MANY);
    for user in [BOB, ROOT] {
        call(&front, user, Method::Put, &put("bob/key")).await.unwrap();
    }
    assert_eq!(usage(&server, BOB), [1, 11, 0]);

    as_root(&server, Command::LeaseGrant(pb::LeaseGrantRequest { id: 1, ttl: 600 }));
    let mut renewals = call(&front, ANN, Method::LeaseKeepAlive, &1_i64).await.unwrap();
    assert_eq!(renewals.message::<pb::LeaseKeepAliveResponse>().await.unwrap().unwrap().ttl, 600);
    let create = pb::WatchCreateRequest { key: "ann/key".into(), ..Default::default() };
    let watch = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut events = call(&front, ANN, Method::Watch, &watch).await.unwrap();
    let created = events.message::<pb::WatchResponse>().await.unwrap().unwrap();
    assert!(created.created && !created.canceled, "{created:?}");
}

#[tokio::test]
async fn transaction_is_a_write_only_if_it_may_put_a_key() {
    let front = front(&exhausted(0, 1));
    let ops = |request| vec![pb::RequestOp { request: Some(request) }];
    let on_success = |request| pb::TxnRequest { success: ops(request), ..Default::default() };
    let put = || Request::RequestPut(pb::PutRequest { key: "k".into(), ..Default::default() });
    let range = pb::RangeRequest { key: "k".into(), ..Default::default() };
    let delete = pb::DeleteRangeRequest { key: "k".into(), ..Default::default() };
    for (txn, error) in [
        (on_success(Request::RequestRange(range)), ""),
        (on_success(Request::RequestDeleteRange(delete)), ""),
        (on_success(put()), TOO_MANY),
        (pb::TxnRequest { failure: ops(put()), ..Default::default() }, TOO_MANY),
        (on_success(Request::RequestTxn(on_success(put()))), TOO_MANY),
    ] {
        assert_eq!(error_of(call(&front, ANN, Method::Txn, &txn)).await, error, "{txn:?}");
    }
}

#[tokio::test]
async fn no_method_fills_the_log_beyond_the_rate_of_bytes() {
    let mut refused = Vec::new();
    for method in Method::ALL {
        let server = exhausted(0, 1);
        let reader = server.reader();
        assert!(reader.auth().tenants().pace(ANN).unwrap().admit_logged(u64::MAX / 2, 1));
        let keyed = pb::DeleteRangeRequest { key: "k".into(), ..Default::default() };
        let front = front(&server);
        let errors = [
            error_of(call(&front, ANN, *method, &())).await,
            error_of(call(&front, ANN, *method, &keyed)).await,
        ];
        refused.extend(errors.iter().any(|error| error == TOO_MANY).then_some(*method));
        let changes_users = method.path().contains(".Auth/");
        assert!(changes_users || server.reader().applied() == reader.applied(), "{method:?}");
    }
    assert!(refused.contains(&Method::DeleteRange) && !refused.contains(&Method::Range));
}

#[tokio::test]
async fn call_costs_what_it_stored_and_at_least_its_log_entries() {
    let server = member_at(FEATURE_LEVEL_TENANTS);
    set_rate(&server, ANN, 0, 1 << 30);
    let front = front(&server);
    let long = |letter: &str| bytes::Bytes::from(format!("ann/{}", letter.repeat(996)));
    let put = pb::PutRequest { key: "ann/k".into(), value: long("v"), ..Default::default() };
    let kept = pb::PutRequest { key: "ann/k".into(), ignore_value: true, ..Default::default() };
    let ops = |put: &pb::PutRequest| {
        vec![pb::RequestOp { request: Some(Request::RequestPut(put.clone())) }]
    };
    let txn = |success, failure| Encoded::of(&pb::TxnRequest { compare: vec![], success, failure });
    // A lock's request has its name where a put has its key.
    let lock = pb::PutRequest { key: long("l"), ..Default::default() };
    let all =
        pb::DeleteRangeRequest { key: "ann/".into(), range_end: "ann0".into(), prev_kv: false };
    for (method, message, thousands) in [
        (Method::Put, Encoded::of(&put), 1),
        (Method::Put, Encoded::of(&kept), 1),
        (Method::Txn, txn(ops(&kept), vec![]), 1),
        (Method::Txn, txn(vec![], ops(&kept)), 0),
        (Method::Txn, txn(vec![], ops(&put)), 1),
        (Method::Lock, Encoded::of(&lock), 4),
        (Method::DeleteRange, Encoded::of(&all), 1),
    ] {
        let [_, before, _] = usage(&server, ANN);
        call(&front, ANN, method, &message).await.unwrap();
        let [_, after, _] = usage(&server, ANN);
        assert_eq!((after - before) / 1_000, thousands, "{method:?}");
    }
}

#[tokio::test]
async fn put_that_keeps_a_value_pays_for_it_before_it_is_applied() {
    let server = member_at(FEATURE_LEVEL_TENANTS);
    let put = pb::PutRequest { key: "ann/k".into(), ..Default::default() };
    as_root(
        &server,
        Command::Put(pb::PutRequest { value: vec![0; 100_000].into(), ..put.clone() }),
    );
    set_rate(&server, ANN, 0, 20);
    let front = front(&server);
    server.keep_proposals(true);
    let mut kept =
        call(&front, ANN, Method::Put, &pb::PutRequest { ignore_value: true, ..put.clone() });
    assert!(futures_util::poll!(&mut kept).is_pending());
    server.keep_proposals(false);
    assert_eq!(error_of(call(&front, ANN, Method::Put, &put)).await, TOO_MANY);
}

fn delete_user(server: &Memory, name: &str) {
    as_root(server, server.reader().auth().proposed_form(AuthChange::UserDelete(name.into())));
}

#[tokio::test]
async fn deleted_user_is_refused_by_every_method_that_needs_a_user() {
    let server = member_at(FEATURE_LEVEL_TENANTS);
    set_rate(&server, ANN, 1, 0);
    delete_user(&server, ANN);
    let front = front(&server);
    let applied = server.reader().applied();
    // A watch and a renewal report their refusal in the stream.
    let has_stream = |it: &Method| it.is_request_stream() || *it == Method::Observe;
    let needs_user = |it: &&Method| it.rules().permission != Permission::Anybody;
    for method in Method::ALL.iter().filter(needs_user).filter(|it| !has_stream(it)) {
        assert_ne!(error_of(call(&front, ANN, *method, &())).await, "", "{method:?}");
    }
    assert_eq!(server.reader().applied(), applied);
    assert_eq!(error_of(call(&front, ANN, Method::LeaseGrant, &600_i64)).await, DENIED);
    as_root(&server, AuthChange::UserAdd(User { name: ANN.into(), ..User::default() }));
    assert_eq!(error_of(call(&front, ANN, Method::LeaseGrant, &600_i64)).await, "");
}

#[tokio::test]
async fn deleted_user_renews_no_lease_on_an_open_stream() {
    let server = member_at(FEATURE_LEVEL_TENANTS);
    as_root(&server, Command::LeaseGrant(pb::LeaseGrantRequest { id: 1, ttl: 600 }));
    let (renew, requests) = tokio::sync::mpsc::channel(1);
    let front = Arc::new(front_of(&front(&server), ANN));
    let mut answers = KeepAlives::<_, ServerError>::new(&front, ReceiverStream::new(requests));
    for is_user in [true, false] {
        renew.send(Ok(pb::LeaseKeepAliveRequest { id: 1 })).await.unwrap();
        assert_eq!(answers.next().await.unwrap().is_ok(), is_user);
        if is_user {
            delete_user(&server, ANN);
        }
    }
}

#[tokio::test]
async fn name_that_was_never_a_user_writes_nothing_once_tenants_have_limits() {
    let server = member_at(FEATURE_LEVEL_TENANTS);
    let front = front(&server);
    let stranger = |method| error_of(call(&front, "stranger", method, &()));
    assert_eq!(stranger(Method::LeaseGrant).await, "", "as in etcd");
    set_rate(&server, BOB, 1, 0);
    for method in [Method::LeaseGrant, Method::LeaseRevoke, Method::Txn] {
        let nested = pb::RequestOp { request: Some(Request::RequestTxn(<_>::default())) };
        let txn = pb::TxnRequest { success: vec![nested], ..<_>::default() };
        let message = if method == Method::Txn { Encoded::of(&txn) } else { Encoded::of(&1_i64) };
        assert_eq!(error_of(call(&front, "stranger", method, &message)).await, DENIED);
    }
    for of_probes in [Method::Status, Method::MemberList, Method::Alarm] {
        assert_eq!(stranger(of_probes).await, "");
    }
}

#[tokio::test]
async fn token_that_has_ended_uses_up_nothing() {
    let home = home();
    as_root(&home.server, Command::RaiseLevel(FEATURE_LEVEL_TENANTS));
    set_rate(&home.server, "owner", 1, 0);
    let token = log_in(&home, "owner", "owner").await.ok();
    let message = prost::Message::encode_to_vec(&KEY.to_owned());
    let read = || refusal(&home, Method::Range.path(), message.clone(), token.clone());
    assert_eq!(read().await, "");
    let user = User { name: "owner".into(), ..User::default() };
    as_root(&home.server, AuthChange::UserChangePassword(user));
    assert_eq!(read().await, "etcdserver: invalid auth token");
    assert_eq!(usage(&home.server, "owner"), [1, 0, 0]);
}
