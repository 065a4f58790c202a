//! Calls at a member that sends its clients to the others.

use std::time::{Duration, Instant};

use prost::Message;
use quorate_etcd_common::methods::FAILS_OVER_HEADER;
use quorate_etcd_proto::{
    etcdserverpb::{PutRequest, RangeRequest, StatusRequest},
    grpc::{kv_client::KvClient, maintenance_client::MaintenanceClient},
};
use tonic::{Code, Request, transport::Channel};

use crate::{
    raw::{Connection, DATA, END_HEADERS, END_STREAM, End, HEADERS, call, frame, message},
    server::{Home, assert_refused},
};

const HANDSHAKE_DELAY: Duration = Duration::from_millis(500);

async fn connect(home: &Home, agent: &'static str) -> Channel {
    let endpoint = Channel::from_shared(format!("http://{}", home.address)).unwrap();
    endpoint.user_agent(agent).unwrap().connect().await.unwrap()
}

fn with<M>(header: &'static str, message: M) -> Request<M> {
    let mut request = Request::new(message);
    request.metadata_mut().insert(header, "3.7".parse().unwrap());
    request
}

fn put() -> PutRequest {
    PutRequest { key: "k".into(), value: "v".into(), ..PutRequest::default() }
}

#[tokio::test]
async fn etcds_client_is_refused_once_and_served_when_it_comes_back() {
    let home = Home::open();
    let channel = connect(&home, "grpc-go/1.82.1").await;
    let mut kv = KvClient::new(channel.clone());
    let get = RangeRequest { key: "k".into(), serializable: true, ..RangeRequest::default() };
    let get = || with("client-api-version", get.clone());
    kv.range(get()).await.unwrap();
    home.server.redirect();
    let status = with("client-api-version", StatusRequest::default());
    MaintenanceClient::new(channel).status(status).await.unwrap();
    kv.range(get()).await.unwrap();

    let began = Instant::now();
    let refused = kv.put(with("client-api-version", put())).await;
    assert_refused(refused, Code::Unavailable, "there is no connection available");
    // As etcd's client does, it repeats the call on a new connection.
    let mut kv = KvClient::new(connect(&home, "grpc-go/1.82.1").await);
    assert_eq!(kv.range(get()).await.unwrap().get_ref().count, 0);
    assert!(began.elapsed() >= HANDSHAKE_DELAY);
    kv.put(with("client-api-version", put())).await.unwrap();
    assert_eq!(kv.range(get()).await.unwrap().get_ref().kvs[0].value, "v");
}

#[tokio::test]
async fn call_is_refused_only_if_its_client_repeats_it() {
    let home = Home::open();
    home.server.redirect();
    let began = Instant::now();
    let mut kv = KvClient::new(home.channel().await);
    kv.put(with("client-api-version", put())).await.unwrap();
    assert!(began.elapsed() >= HANDSHAKE_DELAY);
    let refusal = kv.put(with(FAILS_OVER_HEADER, put())).await.unwrap_err();
    assert!(refusal.message().contains("use another member"), "{refusal}");
}

#[test]
fn client_with_a_balancer_is_answered_and_dismissed() {
    let home = Home::open();
    home.server.redirect();
    let mut connection = Connection::open(home.address);
    let headers = call("/etcdserverpb.KV/Put", "x", &[("user-agent", "grpc-java-netty/1.70")]);
    let body = frame(DATA, END_STREAM, 1, &message(0, &put().encode_to_vec()));
    connection.send(&[frame(HEADERS, END_HEADERS, 1, &headers), body].concat());
    let ends = [connection.end_of(1), connection.end_of(1)];
    assert!(ends.contains(&End::GoAway(String::new())), "{ends:?}");
    assert!(ends.iter().any(|end| matches!(end, End::Bytes(1..))), "{ends:?}");
}

#[tokio::test]
async fn read_that_has_come_back_gets_its_cause_at_each_attempt() {
    let home = Home::open();
    home.server.redirect();
    home.server.set_catching_up(true);
    let get = || with("client-api-version", RangeRequest { key: "k".into(), ..<_>::default() });
    let mut kv = KvClient::new(connect(&home, "grpc-go/1.82.1").await);
    assert_refused(kv.range(get()).await, Code::Unavailable, "there is no connection available");
    let mut kv = KvClient::new(connect(&home, "grpc-go/1.82.1").await);
    for _ in 0..3 {
        let cause = "etcdserver: member is catching up: it lags";
        assert_refused(kv.range(get()).await, Code::Unavailable, cause);
    }
}
