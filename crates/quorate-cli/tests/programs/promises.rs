//! Every route, RPC and metric of a release is still served. The lists in `testdata/released` only
//! grow.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
};

use bytes::Bytes;
use http_body_util::Full;
use quorate_test_support::{PATIENCE, Wait};
use tonic::{
    Code, Status,
    body::Body,
    codegen::{Service, http::Request},
    transport::{Channel, Endpoint},
};

use crate::{
    demo::Demo,
    process::{cluster, ctl_at_last, free_ports},
};

/// Sends `METHOD PATH` with an invalid JSON body, so that nothing is executed.
fn send(endpoint: &str, route: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(endpoint).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let head = format!("{route} HTTP/1.1\r\nHost: {endpoint}\r\nConnection: close");
    let body = if route.starts_with("POST") { "1\r\n\r\n!" } else { "0\r\n\r\n" };
    stream.write_all(format!("{head}\r\nContent-Length: {body}").as_bytes()).unwrap();
    BufReader::new(stream)
}

fn is_routed(endpoint: &str, route: &str) -> bool {
    let status = send(endpoint, route).lines().next().unwrap().unwrap();
    !["404", "405", "501"].contains(&status.split(' ').nth(1).unwrap())
}

/// Calls a method with a message that cannot be decoded.
async fn is_served(channel: &mut Channel, path: &str) -> bool {
    let message = Body::new(Full::new(Bytes::from_static(&[0, 0, 0, 0, 1, 0xff])));
    let request = Request::post(path).header("content-type", "application/grpc");
    std::future::poll_fn(|context| channel.poll_ready(context)).await.unwrap();
    let response = channel.call(request.body(message).unwrap()).await.unwrap();
    let status = Status::from_header_map(response.headers());
    response.status() == 200 && status.is_none_or(|status| status.code() != Code::Unimplemented)
}

/// Waits until the member has each of these metric families, one on each line.
pub(crate) fn assert_metrics(endpoint: &str, families: &str) {
    let wait = Wait::begin();
    loop {
        let mut page = String::new();
        send(endpoint, "GET /metrics").read_to_string(&mut page).unwrap();
        let is_missing = |family: &&str| !page.contains(&format!("# TYPE {family}\n"));
        let Some(missing) = families.lines().find(is_missing) else { return };
        wait.pause(missing);
    }
}

async fn assert_served(endpoint: &str, routes: &str, rpcs: &str) {
    assert!(!is_routed(endpoint, "POST /v3/kv/none"));
    for route in routes.lines() {
        assert!(is_routed(endpoint, route), "{route}");
    }

    let address = Endpoint::from_shared(format!("http://{endpoint}")).unwrap();
    let mut channel = address.timeout(PATIENCE).connect().await.unwrap();
    assert!(!is_served(&mut channel, "/etcdserverpb.KV/None").await);
    for path in rpcs.lines() {
        assert!(is_served(&mut channel, path).await, "{path}");
    }
}

#[tokio::test]
async fn released_routes_rpcs_and_metrics_are_served() {
    let demo = Demo::start(free_ports(), &[]);
    let endpoint = demo.endpoint(0);
    ctl_at_last(&endpoint, &["put", "k", "v"]);
    let routes = include_str!("../../testdata/released/routes.txt");
    assert_served(&endpoint, routes, include_str!("../../testdata/released/rpcs.txt")).await;
    assert_metrics(&endpoint, include_str!("../../testdata/released/metrics.txt"));
}

#[tokio::test]
async fn released_routes_rpcs_and_metrics_of_stores_are_served() {
    let home = tempfile::tempdir().unwrap();
    let (_member, url) = cluster(home.path(), &["m0"], |_| "--tikv".to_owned());
    let endpoint = url.replace("http://", "");
    ctl_at_last(&endpoint, &["raw", "put", "k", "v"]);
    // A route answers 404 for a region or a store that this member does not know yet.
    let routes = include_str!("../../testdata/released/tikv-routes.txt");
    let wait = Wait::begin();
    while let Some(route) = routes.lines().find(|route| !is_routed(&endpoint, route)) {
        wait.pause(route);
    }
    assert_served(&endpoint, "", include_str!("../../testdata/released/tikv-rpcs.txt")).await;
    assert_metrics(&endpoint, include_str!("../../testdata/released/tikv-metrics.txt"));
}
