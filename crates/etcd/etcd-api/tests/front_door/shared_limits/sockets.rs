//! Fillers of the limits that only real connections reach. All users share one address, and are
//! known by their tokens.

use std::{
    io::{Read, Write},
    net::TcpStream,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use prost::Message;
use quorate_etcd_api::Limits;
use quorate_etcd_common::methods::Method;
use quorate_etcd_proto::{
    etcdserverpb as pb,
    grpc::{auth_client::AuthClient, kv_client::KvClient, watch_client::WatchClient},
};
use quorate_test_support::Wait;
use tokio_stream::StreamExt;
use tonic::{Request, Status, Streaming, transport::Channel};

use super::{CONNECTIONS, OTHERS, log_in, member, patient, put, store, watch};
use crate::{
    callers::ANN,
    http::ask,
    raw::{self, Connection, DATA, END_HEADERS, END_STREAM, End, HEADERS, frame},
    server::Home,
};

fn home(limits: Limits) -> Home {
    Home::over(member(), patient(limits))
}

async fn token(channel: Channel, user: &str) -> String {
    AuthClient::new(channel).authenticate(log_in(user)).await.unwrap().into_inner().token
}

fn with_token<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", token.parse().unwrap());
    request
}

/// The value of a series with the label `limit`; 0 if there is none.
fn metric(home: &Home, series: &str) -> u64 {
    let (_, page) = ask(home.address, "GET", "/metrics");
    let value = page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    value.map_or(0, |value| value.parse().unwrap())
}

async fn until_positive(home: &Home, series: &str) {
    let wait = Wait::begin();
    while metric(home, series) == 0 {
        wait.pause_async(series).await;
    }
}

/// A new connection with one stream of `watchers` watchers, once they are created.
async fn watching(
    home: &Home,
    user: &str,
    token: &str,
    watchers: usize,
) -> Result<Streaming<pb::WatchResponse>, Status> {
    let requests = tokio_stream::iter(vec![watch(user, "small", 0); watchers]);
    let request = with_token(token, requests.chain(tokio_stream::pending()));
    let mut events = WatchClient::new(home.channel().await).watch(request).await?.into_inner();
    for _ in 0..watchers {
        assert!(events.message().await?.unwrap().created);
    }
    Ok(events)
}

/// Logs in and puts, on a new connection of each of the other users; and probes.
async fn others_connect(home: &Home) {
    let mut kept = Vec::new();
    for user in OTHERS {
        let channel = home.channel().await;
        let token = token(channel.clone(), user).await;
        KvClient::new(channel.clone()).put(with_token(&token, put(user))).await.unwrap();
        kept.push(channel);
    }
    for path in ["/livez", "/readyz", "/health"] {
        assert_eq!(ask(home.address, "GET", path).0, 200, "{path}");
    }
}

/// One user leaks connections with open calls, and then `silent` connections that send nothing.
async fn of_leaks(limits: Limits, silent: usize, series: &str) {
    let home = home(limits);
    let token = token(home.channel().await, ANN).await;
    let mut leaked = Vec::new();
    for _ in 0..CONNECTIONS {
        leaked.push(watching(&home, ANN, &token, 1).await);
    }
    let hits = metric(&home, series);
    assert!(hits > 0);
    others_connect(&home).await;
    let _silent: Vec<_> = (0..silent).map(|_| TcpStream::connect(home.address).unwrap()).collect();
    others_connect(&home).await;
    assert!(metric(&home, series) > hits);
}

pub(super) async fn connections() {
    let limits = Limits { connections_max: 16, ..<_>::default() };
    of_leaks(limits, CONNECTIONS, "quorate_limit_hits_total{limit=\"connections\"}").await;
}

pub(super) async fn address_connections() {
    let limits = Limits { connections_of_address_max: 16, ..<_>::default() };
    // A burst of silent ones would fill the address until their grace has ended.
    of_leaks(limits, 3, "quorate_client_connections_refused_total").await;
}

#[tokio::test]
async fn leak_loses_its_idle_connections_and_keeps_its_watch() {
    let home = home(Limits { connections_max: 32, ..<_>::default() });
    let token = token(home.channel().await, ANN).await;
    let mut events = watching(&home, ANN, &token, 1).await.unwrap();
    let mut leaked = Vec::new();
    for _ in 0..CONNECTIONS {
        let channel = home.channel().await;
        KvClient::new(channel.clone()).put(with_token(&token, put(ANN))).await.unwrap();
        leaked.push(channel);
    }
    assert!(!events.message().await.unwrap().unwrap().events.is_empty());
    let _leaked_http1 = [(); CONNECTIONS].map(|()| {
        let mut socket = TcpStream::connect(home.address).unwrap();
        socket.write_all(b"GET /version HTTP/1.1\r\n\r\n").unwrap();
        socket.read_exact(&mut [0]).unwrap();
        socket
    });
}

#[tokio::test]
async fn tenant_beyond_its_share_is_told_why_its_connection_ends() {
    let home = home(Limits { connections_max: 4, ..<_>::default() });
    let token = token(home.channel().await, ANN).await;
    let mut kept = Vec::new();
    while let Ok(events) = watching(&home, ANN, &token, 1).await {
        kept.push(events);
        assert!(kept.len() <= 2);
    }
    let mut beyond = Connection::open(home.address);
    let head = raw::call(Method::Put.path(), "x", &[("token", &token)]);
    beyond.send(&frame(HEADERS, END_HEADERS, 1, &head));
    let end = beyond.end_of(1);
    assert!(matches!(&end, End::GoAway(why) if why.contains("too many connections")), "{end:?}");
}

/// Each of the other users' connections is larger than any of the filler's.
pub(super) async fn client_bytes() {
    let home = home(Limits { client_bytes_max: 1 << 20, ..<_>::default() });
    let mut streams = Vec::new();
    for user in OTHERS {
        let token = token(home.channel().await, user).await;
        streams.push((user, watching(&home, user, &token, 250).await.unwrap()));
    }
    let token = token(home.channel().await, ANN).await;
    let mut kept = Vec::new();
    for _ in 0..CONNECTIONS {
        kept.push(watching(&home, ANN, &token, 60).await);
    }
    until_positive(&home, "quorate_limit_hits_total{limit=\"client_bytes\"}").await;
    for (user, mut events) in streams {
        store(&home.server, user, "small", 1, 1);
        assert_eq!(events.message().await.unwrap().unwrap().events.len(), 1, "{user}");
    }
}

/// Each user has two puts on one connection that have arrived in part.
pub(super) async fn partial_bytes() {
    let home = home(Limits { partial_bytes_max: 64 << 10, ..<_>::default() });
    let used = || metric(&home, "quorate_admitted{limit=\"partial_bytes\"}");
    let begin = async |user| {
        let token = token(home.channel().await, user).await;
        let head = |method: Method| raw::call(method.path(), "x", &[("token", &token)]);
        let request = pb::PutRequest { value: vec![0; 3_000].into(), ..put(user) };
        let mut message = raw::message(0, &request.encode_to_vec());
        let rest = message.split_off(2_000);
        let mut connection = Connection::open(home.address);
        for stream in [1, 3] {
            connection.send(&frame(HEADERS, END_HEADERS, stream, &head(Method::Put)));
            connection.send(&frame(DATA, 0, stream, &message));
        }
        // A later call that has ended shows that the member has read these.
        connection.send(&frame(HEADERS, END_HEADERS, 5, &head(Method::Status)));
        connection.send(&frame(DATA, END_STREAM, 5, &raw::message(0, &[])));
        assert!(matches!(connection.end_of(5), End::Bytes(1..)));
        (connection, rest)
    };
    let mut kept = Vec::new();
    loop {
        let before = used();
        kept.push(begin(ANN).await);
        if used() == before {
            break assert!(before >= 32 << 10, "{before}");
        }
        assert!(kept.len() < CONNECTIONS, "one user is never refused");
    }
    for user in OTHERS {
        let (mut connection, rest) = begin(user).await;
        for stream in [1, 3] {
            connection.send(&frame(DATA, END_STREAM, stream, &rest));
            assert!(matches!(connection.end_of(stream), End::Bytes(1..)), "{user}");
        }
    }
}

pub(super) async fn gateway_calls() {
    let limits =
        Limits { concurrent_streams_max: 8, gateway_calls_waiting_max: 8, ..<_>::default() };
    let home = home(limits);
    let post = |user: &str, token: &str| {
        let mut socket = TcpStream::connect(home.address).unwrap();
        socket.set_read_timeout(Some(super::DEADLINE)).unwrap();
        let key = BASE64_STANDARD.encode(put(user).key);
        let body = format!(r#"{{"create_request":{{"key":"{key}"}}}}"#);
        let head = format!("authorization: {token}\r\ncontent-length: {}", body.len());
        socket
            .write_all(format!("POST /v3/watch HTTP/1.1\r\n{head}\r\n\r\n{body}").as_bytes())
            .unwrap();
        socket
    };
    let ann = token(home.channel().await, ANN).await;
    let _kept = [(); CONNECTIONS].map(|()| post(ANN, &ann));
    until_positive(&home, "quorate_admission_waiting{limit=\"gateway_calls\"}").await;
    for user in OTHERS {
        let mut status = [0; 12];
        post(user, &token(home.channel().await, user).await).read_exact(&mut status).unwrap();
        assert_eq!(&status, b"HTTP/1.1 200", "{user}");
    }
}
