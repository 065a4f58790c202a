//! Two services with different limits share one port, for gRPC and for plain HTTP.
#![cfg(test)]

use std::{io::Write, net::SocketAddr, sync::Arc};

use bytes::{Buf, Bytes};
use flate2::{Compression, write::GzEncoder};
use h2::{
    SendStream,
    client::{ResponseFuture, SendRequest},
};
use http::{Request, Response};
use prost::Message;
use quorate_rpc::{
    CallFuture, CallReporting, ClientConnection, ClientTransport, Code, HttpFuture, ReplyBody,
    RequestBody, Service, ServiceLimits, ServiceSpec, Status, TransportLimits,
    grpc::{CallReply, GrpcCall, MethodSpec, PREFIX_BYTES},
    metrics::{MetricsPage, TransportMetrics},
    server::{ListenAddress, ListenConfig, Running, ServeError, serve},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tokio_stream::StreamExt;

/// Takes small messages, and owns every HTTP path that no other service claims.
#[derive(Debug)]
struct Spell;

impl Service for Spell {
    fn spec(&self) -> ServiceSpec {
        let rules = quorate_calls::rules!(Anybody Never Believes NotProxied Serves Local Exempt);
        ServiceSpec {
            methods: vec![
                MethodSpec::unary("/toy.Spell/Upper", rules),
                MethodSpec::server_stream("/toy.Spell/Letters", rules),
            ],
            http_prefixes: vec![""],
            limits: ServiceLimits { message_bytes_max: 16, ..ServiceLimits::default() },
        }
    }

    fn call(self: Arc<Self>, mut call: GrpcCall) -> CallFuture {
        Box::pin(async move {
            let word: String = call.message().await?;
            if call.method().name() == "Upper" {
                return Ok(CallReply::message(&word.to_uppercase()));
            }
            let letters: Vec<_> = word.chars().map(|letter| Ok(letter.to_string())).collect();
            Ok(CallReply::stream(tokio_stream::iter(letters)))
        })
    }

    fn http(self: Arc<Self>, _: Arc<ClientConnection>, _: Request<RequestBody>) -> HttpFuture {
        Box::pin(async { Response::new(ReplyBody::Plain("spell".into())) })
    }
}

/// Takes large messages.
#[derive(Debug)]
struct Measure;

impl Service for Measure {
    fn spec(&self) -> ServiceSpec {
        let rules = quorate_calls::rules!(Anybody Never Believes NotProxied Serves Local Exempt);
        ServiceSpec {
            methods: vec![
                MethodSpec::unary("/toy.Measure/One", rules),
                MethodSpec::bidi_stream("/toy.Measure/Each", rules),
            ],
            http_prefixes: vec!["/measure/"],
            limits: ServiceLimits { message_bytes_max: 8 << 20, ..ServiceLimits::default() },
        }
    }

    fn call(self: Arc<Self>, mut call: GrpcCall) -> CallFuture {
        let length = |text: String| text.len().to_string();
        Box::pin(async move {
            Ok(match call.method().name() {
                "One" => CallReply::message(&length(call.message().await?)),
                _ => CallReply::stream(call.messages().map(move |text| text.map(length))),
            })
        })
    }

    fn http(self: Arc<Self>, client: Arc<ClientConnection>, _: Request<RequestBody>) -> HttpFuture {
        let text = format!("measure for {}", client.info.remote.unwrap().ip());
        Box::pin(async { Response::new(ReplyBody::Plain(text.into())) })
    }
}

struct Fixture {
    running: Running,
    metrics: TransportMetrics,
    client: SendRequest<Bytes>,
}

impl Fixture {
    async fn start() -> Self {
        let metrics = TransportMetrics::default();
        let transport = ClientTransport::new(
            TransportLimits::default(),
            CallReporting::default(),
            metrics.clone(),
        );
        let any_port = || vec!["127.0.0.1:0".parse().unwrap()];
        let listen = any_port();
        let listen_metrics = any_port();
        let config = ListenConfig { listen, listen_metrics, threads: 1, ..ListenConfig::default() };
        let services: Vec<Arc<dyn Service>> = vec![Arc::new(Spell), Arc::new(Measure)];
        let running = serve(&Arc::new(transport), services, &config).unwrap();
        let socket = TcpStream::connect(address(&running, 0)).await.unwrap();
        let (client, connection) = h2::client::handshake(socket).await.unwrap();
        tokio::spawn(connection);
        Self { running, metrics, client }
    }

    async fn open(&self, path: &str, header: (&str, &str)) -> (ResponseFuture, SendStream<Bytes>) {
        let request = Request::post(format!("http://localhost{path}"))
            .header("content-type", "application/grpc")
            .header(header.0, header.1);
        let mut client = self.client.clone().ready().await.unwrap();
        client.send_request(request.body(()).unwrap(), false).unwrap()
    }

    async fn call(&self, path: &str, message: Bytes) -> Result<Vec<String>, (Code, String)> {
        let (response, mut requests) = self.open(path, ("grpc-encoding", "gzip")).await;
        requests.send_data(message, true).unwrap();
        replies(response).await
    }

    async fn get(&self, listener: usize, path: &str) -> String {
        let mut socket = TcpStream::connect(address(&self.running, listener)).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
        socket.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        socket.read_to_string(&mut response).await.unwrap();
        response
    }
}

fn address(running: &Running, listener: usize) -> SocketAddr {
    let ListenAddress::Tcp(address) = running.addresses()[listener] else { panic!("not TCP") };
    address
}

fn prefixed(flag: u8, payload: &[u8]) -> Bytes {
    [&[flag][..], &u32::try_from(payload.len()).unwrap().to_be_bytes(), payload].concat().into()
}

fn plain(text: &str) -> Bytes {
    prefixed(0, &text.to_owned().encode_to_vec())
}

fn gzipped(text: &str) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(&text.to_owned().encode_to_vec()).unwrap();
    prefixed(1, &encoder.finish().unwrap())
}

async fn replies(response: ResponseFuture) -> Result<Vec<String>, (Code, String)> {
    let (head, mut body) = response.await.unwrap().into_parts();
    let mut status = Status::from_header_map(&head.headers);
    let mut bytes = Vec::new();
    while status.is_none() {
        match body.data().await {
            Some(data) => bytes.extend(data.unwrap()),
            None => status = Status::from_header_map(&body.trailers().await.unwrap().unwrap()),
        }
    }
    if let Some(status) = status.filter(|status| status.code() != Code::Ok) {
        return Err((status.code(), status.message().to_owned()));
    }
    let mut bytes = Bytes::from(bytes);
    let mut messages = Vec::new();
    while !bytes.is_empty() {
        let length = bytes.split_to(PREFIX_BYTES).slice(1..).get_u32() as usize;
        messages.push(String::decode(bytes.split_to(length)).unwrap());
    }
    Ok(messages)
}

#[tokio::test]
async fn one_connection_reaches_both_services() {
    let server = Fixture::start().await;
    assert_eq!(server.call("/toy.Spell/Upper", plain("ab")).await.unwrap(), ["AB"]);
    assert_eq!(server.call("/toy.Spell/Letters", plain("ab")).await.unwrap(), ["a", "b"]);
    assert_eq!(server.call("/toy.Measure/One", gzipped("abc")).await.unwrap(), ["3"]);
    let unknown = (Code::Unimplemented, "unknown method Two for service toy.Measure".to_owned());
    assert_eq!(server.call("/toy.Measure/Two", plain("")).await.unwrap_err(), unknown);

    let mut page = MetricsPage::default();
    server.metrics.grpc.write(&mut page);
    let page = page.into_text();
    for line in [
        r#"handled_total{grpc_code="OK",grpc_method="One",grpc_service="toy.Measure",grpc_type="unary"} 1"#,
        r#"msg_sent_total{grpc_method="Letters",grpc_service="toy.Spell",grpc_type="server_stream"} 2"#,
    ] {
        assert!(page.contains(line), "{line} is not in {page}");
    }
}

#[tokio::test]
async fn bidirectional_stream_answers_each_message_before_the_next() {
    let server = Fixture::start().await;
    let (response, mut requests) = server.open("/toy.Measure/Each", ("te", "trailers")).await;
    let mut body = response.await.unwrap().into_body();
    for (text, length) in [("a", "1"), ("abcd", "4")] {
        requests.send_data(plain(text), false).unwrap();
        assert_eq!(body.data().await.unwrap().unwrap(), plain(length));
    }
    requests.send_data(Bytes::new(), true).unwrap();
    assert!(body.data().await.is_none());
    assert_eq!(body.trailers().await.unwrap().unwrap()["grpc-status"], "0");
}

#[tokio::test]
async fn each_service_has_its_own_message_limit() {
    let server = Fixture::start().await;
    let large = plain(&"x".repeat(6_000_000));
    assert_eq!(server.call("/toy.Measure/One", large).await.unwrap(), ["6000000"]);
    let text = "grpc: received message larger than max (17 vs. 16)".to_owned();
    let refused = server.call("/toy.Spell/Upper", plain(&"x".repeat(15))).await;
    assert_eq!(refused.unwrap_err(), (Code::ResourceExhausted, text));
}

#[tokio::test]
async fn calls_and_streams_end_at_their_deadline() {
    let server = Fixture::start().await;
    for path in ["/toy.Measure/One", "/toy.Measure/Each"] {
        let (response, _silent) = server.open(path, ("grpc-timeout", "20m")).await;
        assert_eq!(replies(response).await.unwrap_err().0, Code::DeadlineExceeded, "{path}");
    }
}

#[tokio::test]
async fn http_goes_to_the_longest_prefix_but_not_at_a_metrics_address() {
    let server = Fixture::start().await;
    assert!(server.get(0, "/measure/a").await.ends_with("measure for 127.0.0.1"));
    assert!(server.get(0, "/measured").await.ends_with("spell"));
    assert!(server.get(1, "/measure/a").await.ends_with("spell"));
}

#[tokio::test]
async fn no_service_or_address_answers_a_foreign_page() {
    let server = Fixture::start().await;
    for (address, path) in [(0, "/"), (0, "/measure/a"), (1, "/")] {
        // The header goes between the request's line and the helper's own.
        let target = format!("{path} HTTP/1.1\r\norigin: http://ads.example\r\nx-end:");
        assert!(server.get(address, &target).await.starts_with("HTTP/1.1 403"), "{path}");
    }
}

#[tokio::test]
async fn further_addresses_close_without_the_first() {
    let server = Fixture::start().await;
    let port = server.running.port();
    let taken = port.open(server.running.addresses()[..1].to_vec());
    assert!(matches!(taken, Err(ServeError::Listen { .. })));

    let further = port.open(vec!["127.0.0.1:0".parse().unwrap()]).unwrap();
    let mut socket = TcpStream::connect(address(&further, 0)).await.unwrap();
    socket.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
    let mut response = String::from(char::from(socket.read_u8().await.unwrap()));
    further.stop();
    socket.read_to_string(&mut response).await.unwrap();
    assert!(response.ends_with("spell"), "{response}");
    assert!(server.get(0, "/").await.ends_with("spell"));
}

#[test]
fn path_claimed_twice_stops_the_start() {
    let services: Vec<Arc<dyn Service>> = vec![Arc::new(Measure), Arc::new(Measure)];
    let started = serve(&Arc::default(), services, &ListenConfig::default());
    assert!(matches!(started, Err(ServeError::PathClaimedTwice("/toy.Measure/One"))));
}
