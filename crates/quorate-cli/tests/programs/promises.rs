//! Every route, RPC and metric of a release is still served. The lists in `testdata/released` only grow.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
};

use bytes::Bytes;
use http_body_util::Full;
use tonic::{
    Code, Status,
    body::Body,
    codegen::{Service, http::Request},
    transport::{Channel, Endpoint},
};

use crate::{
    demo::Demo,
    process::{PATIENCE, ctl_at_last, free_ports},
};

/// Sends `METHOD PATH` with a body that is no JSON, so that nothing is carried out.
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

#[tokio::test]
async fn released_routes_rpcs_and_metrics_are_served() {
    let demo = Demo::start(free_ports(), &[]);
    let endpoint = demo.endpoint(0);
    ctl_at_last(&endpoint, &["put", "k", "v"]);

    assert!(!is_routed(&endpoint, "POST /v3/kv/none"));
    for route in include_str!("../../testdata/released/routes.txt").lines() {
        assert!(is_routed(&endpoint, route), "{route}");
    }

    let address = Endpoint::from_shared(format!("http://{endpoint}")).unwrap();
    let mut channel = address.timeout(PATIENCE).connect().await.unwrap();
    assert!(!is_served(&mut channel, "/etcdserverpb.KV/None").await);
    for path in include_str!("../../testdata/released/rpcs.txt").lines() {
        assert!(is_served(&mut channel, path).await, "{path}");
    }

    let mut page = String::new();
    send(&endpoint, "GET /metrics").read_to_string(&mut page).unwrap();
    for family in include_str!("../../testdata/released/metrics.txt").lines() {
        assert!(page.contains(&format!("# TYPE {family}\n")), "{family}");
    }
}
