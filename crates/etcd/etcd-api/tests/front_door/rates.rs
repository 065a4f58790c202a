//! The rates of users: what each method counts as, and which callers are charged.

use quorate_calls::Rate as Counts;
use quorate_etcd_api::backend::Backend;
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
use tonic::Code;

use crate::{
    auth::{KEY, as_root, home, log_in, refusal},
    callers::{ANN, BOB, call, error_of, front, grant, member_at},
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
            assert_eq!(usage(&server, ANN), [1 + admitted, 1, is_refused.into()], "{method:?}");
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
    assert_eq!(usage(&server, BOB), [1, 9, 0]);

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
async fn lock_pays_for_every_copy_of_its_name() {
    let server = member_at(FEATURE_LEVEL_TENANTS);
    grant(&server, ANN, ROOT);
    set_rate(&server, ANN, 0, 1 << 20);
    assert!(server.reader().auth().tenants().pace(ANN).unwrap().admit_logged(u64::MAX / 2, 1));
    let named = pb::PutRequest { key: "name".into(), ..Default::default() };
    assert_eq!(error_of(call(&front(&server), ANN, Method::Lock, &named)).await, TOO_MANY);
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
