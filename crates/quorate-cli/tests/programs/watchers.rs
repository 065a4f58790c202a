//! The cost of a million watchers in a real process. `docs/limits.md` states the bound.

use quorate_etcd_proto::{
    etcdserverpb::{WatchCreateRequest, WatchRequest, watch_request::RequestUnion},
    grpc::watch_client::WatchClient,
};
use tonic::transport::Channel;

use crate::process::{Program, ctl_at_last, free_ports, lines_until, text};

const WATCHERS: i64 = 1_000_000;
const MEMORY_BYTES_MAX: u64 = 1280 << 20;

fn key(number: i64) -> String {
    format!("/registry/pods/default/{number:09}")
}

#[tokio::test]
async fn a_million_watchers_take_bounded_memory() {
    let (home, port) = (tempfile::tempdir().unwrap(), free_ports());
    let [url, peers] = [port, port + 1].map(|port| format!("http://127.0.0.1:{port}"));
    let line = format!(
        "server --listen-client-urls {url} --advertise-client-urls {url} --listen-peer-urls {peers} --max-watchers-per-stream {WATCHERS} --data-dir"
    );
    let mut member =
        Program::start(&line.split(' ').chain([text(home.path())]).collect::<Vec<_>>());
    lines_until(&mut member.stderr, "ready to serve client requests");
    let requests = (0..=WATCHERS).map(|number| {
        let create = WatchCreateRequest { key: key(number).into(), ..Default::default() };
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    });
    let channel = Channel::from_shared(url.clone()).unwrap().connect().await.unwrap();
    let mut answers =
        WatchClient::new(channel).watch(tokio_stream::iter(requests)).await.unwrap().into_inner();
    for number in 0..=WATCHERS {
        assert_eq!(answers.message().await.unwrap().unwrap().canceled, number == WATCHERS);
    }
    ctl_at_last(&url, &["put", &key(777_777), "v"]);
    assert_eq!(answers.message().await.unwrap().unwrap().watch_id, 777_777);
    assert!(member.peak_bytes() < MEMORY_BYTES_MAX, "{} bytes", member.peak_bytes());
}
