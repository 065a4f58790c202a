//! `grpc-timeout`, from clients that reset nothing.

use std::{
    io::{Read, Write},
    net::TcpStream,
    time::Duration,
};

use prost::Message;
use quorate_etcd_kv::Command;
use quorate_etcd_proto::{
    etcdserverpb::{
        LeaseGrantRequest, PutRequest, WatchCreateRequest, WatchRequest,
        watch_request::RequestUnion,
    },
    grpc::watch_client::WatchClient,
    mvccpb::event::EventType,
    v3lockpb::LockRequest,
};

use crate::{
    raw::{self, Connection, DATA, END_HEADERS, END_STREAM, End, HEADERS},
    server::Home,
};

fn call(home: &Home, path: &str, timeout: &str, request: &impl Message) -> End {
    let mut connection = Connection::open(home.address);
    let head = raw::call(path, "home", &[("grpc-timeout", timeout)]);
    let body = raw::message(0, &request.encode_to_vec());
    connection.send(
        &[raw::frame(HEADERS, END_HEADERS, 1, &head), raw::frame(DATA, END_STREAM, 1, &body)]
            .concat(),
    );
    connection.end_of(1)
}

fn watch(key: &'static str, start_revision: i64) -> WatchRequest {
    let create = WatchCreateRequest { key: key.into(), start_revision, ..Default::default() };
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

#[tokio::test]
async fn waiter_past_its_deadline_loses_its_key() {
    // A campaign's request begins with the same two fields.
    for path in ["/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign"] {
        let home = Home::open();
        let holder = PutRequest { key: "L/holder".into(), ..Default::default() };
        home.server.apply(&Command::Put(holder)).unwrap();
        home.server.apply(&Command::LeaseGrant(LeaseGrantRequest { ttl: 600, id: 7 })).unwrap();
        let lock = LockRequest { name: "L".into(), lease: 7 };
        assert_eq!(call(&home, path, "2S", &lock), End::Bytes(0));
        deletion_of_waiter(&home).await;
    }
}

#[tokio::test]
async fn key_that_is_written_after_the_deadline_is_removed() {
    for path in ["/v3lockpb.Lock/Lock", "/v3electionpb.Election/Campaign"] {
        let home = Home::open();
        home.server.apply(&Command::LeaseGrant(LeaseGrantRequest { ttl: 600, id: 7 })).unwrap();
        let delay = home.server.delay_proposals();
        let lock = LockRequest { name: "L".into(), lease: 7 };
        assert_eq!(call(&home, path, "2S", &lock), End::Bytes(0));
        assert_eq!(quorate_etcd_api::backend::Backend::reader(&home.server).revision(), 1);
        drop(delay);
        deletion_of_waiter(&home).await;
    }
}

/// Resolves once the key of lease 7 in the queue `L` has been written and deleted.
async fn deletion_of_waiter(home: &Home) {
    let mut client = WatchClient::new(home.channel().await);
    let mut events = client.watch(tokio_stream::once(watch("L/7", 1))).await.unwrap().into_inner();
    let deleted = async {
        let is_deletion =
            |event: &quorate_etcd_proto::mvccpb::Event| event.r#type() == EventType::Delete;
        while !events.message().await.unwrap().unwrap().events.iter().any(is_deletion) {}
    };
    tokio::time::timeout(Duration::from_mins(1), deleted).await.unwrap();
}

#[test]
fn stream_ends_at_its_deadline_and_expired_call_does_nothing() {
    let home = Home::open();
    let ended = call(&home, "/etcdserverpb.Watch/Watch", "100m", &watch("a", 0));
    assert!(matches!(ended, End::Bytes(_) | End::Reset(_)), "{ended:?}");
    let put = PutRequest { key: "a".into(), ..Default::default() };
    for timeout in ["0n", "soon"] {
        assert_eq!(call(&home, "/etcdserverpb.KV/Put", timeout, &put), End::Bytes(0));
    }
    assert_eq!(quorate_etcd_api::backend::Backend::reader(&home.server).revision(), 1);
}

#[test]
fn gateway_honours_the_header() {
    let home = Home::open();
    let post = |path: &str, timeout: &str, body: &str| {
        let mut stream = TcpStream::connect(home.address).unwrap();
        stream.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
        let head = format!("grpc-timeout: {timeout}\r\ncontent-length: {}", body.len());
        write!(stream, "POST {path} HTTP/1.1\r\nconnection: close\r\n{head}\r\n\r\n{body}")
            .unwrap();
        let mut text = String::new();
        stream.read_to_string(&mut text).unwrap();
        text
    };
    let key = r#"{"key":"YQ=="}"#;
    let watched = post("/v3/watch", "100000000n", &format!(r#"{{"create_request":{key}}}"#));
    assert!(watched.contains("context deadline exceeded"), "{watched}");
    assert!(post("/v3/kv/put", "0S", key).starts_with("HTTP/1.1 200"), "0 is no timeout there");
    assert!(post("/v3/kv/put", "soon", key).starts_with("HTTP/1.1 400"));
    home.server.keep_proposals(true);
    assert!(post("/v3/kv/put", "50m", key).starts_with("HTTP/1.1 504"));
}
