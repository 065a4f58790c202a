//! The memory of a real process with a million watchers. `docs/limits.md` states the bound.

use quorate_etcd_proto::{
    etcdserverpb::{WatchCreateRequest, WatchRequest, watch_request::RequestUnion},
    grpc::watch_client::WatchClient,
};
use quorate_test_support::cases;
use tonic::transport::Channel;

use crate::process::{Program, ctl_at_last, free_ports, lines_until, local_url, port_flags};

fn key(number: i64) -> String {
    format!("/registry/pods/default/{number:09}")
}

#[tokio::test]
async fn a_million_watchers_take_bounded_memory() {
    let (watchers, memory_bytes_max) = cases((10_000, 256 << 20), (1_000_000, 1280 << 20));
    let home = tempfile::tempdir().unwrap();
    let port = free_ports();
    let url = local_url(port);
    let line = format!("server {} --max-watchers-per-stream {watchers}", port_flags(port));
    let mut member = Program::start_in(home.path(), &line);
    lines_until(&mut member.stderr, "ready to serve client requests");
    let requests = (0..=watchers).map(|number| {
        let create = WatchCreateRequest { key: key(number).into(), ..Default::default() };
        WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    });
    let channel = Channel::from_shared(url.clone()).unwrap().connect().await.unwrap();
    let mut answers =
        WatchClient::new(channel).watch(tokio_stream::iter(requests)).await.unwrap().into_inner();
    for number in 0..=watchers {
        assert_eq!(answers.message().await.unwrap().unwrap().canceled, number == watchers);
    }
    ctl_at_last(&url, &["put", &key(7_777), "v"]);
    assert_eq!(answers.message().await.unwrap().unwrap().watch_id, 7_777);
    assert!(member.peak_bytes() < memory_bytes_max, "{} bytes", member.peak_bytes());
}
