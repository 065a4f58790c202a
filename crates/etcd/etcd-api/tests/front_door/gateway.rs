//! The JSON gateway, byte by byte over HTTP/1.1. `interop/python/gateway.py` compares its answers
//! with etcd's.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::{Shutdown, TcpStream},
    sync::Arc,
    time::Duration,
};

use quorate_etcd_api::{Front, HttpAccess, Limits, Settings, serve::converse};
use quorate_etcd_kv::watch::WatchLimits;
use quorate_rpc::web::WebAccess;
use serde_json::{Value, json};

use crate::server::{Home, Memory};

const KEY: &str = r#"{"key":"YQ=="}"#;
const WATCH: &str = r#"{"create_request":{"key":"YQ=="}}"#;
/// With the key of RFC 6455, 1.3.
pub(crate) const UPGRADE: &str = "GET /v3/watch HTTP/1.1\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
    sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n";

struct Client {
    stream: BufReader<TcpStream>,
    /// The head of the last response.
    head: String,
}

impl Client {
    fn new(home: &Home) -> Self {
        let stream = TcpStream::connect(home.address).unwrap();
        stream.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
        Self { stream: BufReader::new(stream), head: String::new() }
    }

    fn write(&mut self, bytes: impl AsRef<[u8]>) {
        self.stream.get_mut().write_all(bytes.as_ref()).unwrap();
    }

    fn read(&mut self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        self.stream.read_exact(&mut bytes).unwrap();
        bytes
    }

    /// Reads the head of a response.
    fn status(&mut self) -> u16 {
        self.head.clear();
        while self.stream.read_line(&mut self.head).unwrap() > 2 {}
        self.head.split(' ').nth(1).unwrap().parse().unwrap()
    }

    fn begin(&mut self, path: &str, headers: &str, body: &str) -> u16 {
        let length = body.len();
        self.write(format!(
            "POST {path} HTTP/1.1\r\n{headers}content-length: {length}\r\n\r\n{body}"
        ));
        self.status()
    }

    fn begin_chunked(&mut self, path: &str) {
        self.write(format!("POST {path} HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n"));
    }

    fn write_chunk(&mut self, text: &str) {
        self.write(format!("{:x}\r\n{text}\r\n", text.len()));
    }

    fn chunk(&mut self) -> Option<Vec<u8>> {
        let mut line = String::new();
        self.stream.read_line(&mut line).unwrap();
        let chunk = self.read(usize::from_str_radix(line.trim(), 16).unwrap());
        self.read(2);
        (!chunk.is_empty()).then_some(chunk)
    }

    fn result(&mut self) -> Value {
        parsed(&self.chunk().unwrap())["result"].take()
    }

    fn post(&mut self, path: &str, body: &str) -> (u16, Value) {
        let status = self.begin(path, "", body);
        let body = match self.head.lines().find_map(|line| line.strip_prefix("content-length: ")) {
            Some(length) => self.read(length.parse().unwrap()),
            None => std::iter::from_fn(|| self.chunk()).flatten().collect(),
        };
        (status, parsed(&body))
    }

    /// A short websocket frame under a mask of zeros.
    fn write_frame(&mut self, opcode: u8, text: &str) {
        self.write([0x80 | opcode, 0x80 | u8::try_from(text.len()).unwrap(), 0, 0, 0, 0]);
        self.write(text);
    }

    fn frame(&mut self, opcode: u8) -> Vec<u8> {
        let head = self.read(2);
        assert_eq!(head[0], 0x80 | opcode);
        let length = match head[1] {
            126 => u16::from_be_bytes(self.read(2).try_into().unwrap()),
            short => short.into(),
        };
        self.read(length.into())
    }
}

fn parsed(json: &[u8]) -> Value {
    serde_json::from_slice(json).unwrap()
}

fn home_for(web: WebAccess) -> Home {
    home_with(HttpAccess { web, ..HttpAccess::default() })
}

fn home_with(http: HttpAccess) -> Home {
    Home::with(Settings { http, ..Settings::default() }, WatchLimits::default())
}

#[test]
fn answers_and_errors_follow_each_other_on_one_connection() {
    let home = Home::open();
    let mut client = Client::new(&home);
    assert_eq!(client.post("/v3/kv/put", KEY).1["header"]["revision"], "2");
    let error = json!({"code": 3, "message": "etcdserver: key is not provided"});
    assert_eq!(client.post("/v3/kv/put", ""), (400, error));
    let pair = json!({"key": "YQ==", "create_revision": "2", "mod_revision": "2", "version": "1"});
    assert_eq!(client.post("/v3beta/kv/range", KEY).1["kvs"], json!([pair]));
    assert_eq!(client.post("/v3/kv/get", ""), (404, json!({"code": 5, "message": "Not Found"})));
}

#[test]
fn a_large_range_comes_in_pieces_and_a_large_event_in_one() {
    let home = Home::open();
    let mut client = Client::new(&home);
    let mut watch = Client::new(&home);
    assert_eq!(watch.begin("/v3/watch", "", WATCH), 200);
    assert_eq!(watch.result()["created"], true);
    let value = "QUJD".repeat(100_000);
    for key in ["YQ==", "Yg==", "Yw=="] {
        client.post("/v3/kv/put", &json!({"key": key, "value": value}).to_string());
    }
    assert_eq!(watch.result()["events"][0]["kv"]["value"], value);
    let (_, range) = client.post("/v3/kv/range", r#"{"key":"AA==","range_end":"AA=="}"#);
    assert!(client.head.contains("transfer-encoding: chunked"));
    assert_eq!(range["kvs"][2]["value"], value);
    assert_eq!(range["count"], "3");
}

#[test]
fn requests_of_a_stream_are_answered_as_they_come_however_they_are_cut() {
    let home = Home::open();
    let mut client = Client::new(&home);
    client.begin_chunked("/v3/lease/keepalive");
    client.write_chunk(r#"{"ID":1} {"ID":2}{"x":"\"#);
    assert_eq!(client.status(), 200);
    assert_eq!(client.result()["ID"], "1");
    assert_eq!(client.result()["ID"], "2");
    client.write_chunk(r#""}","ID":3}"#);
    assert_eq!(client.result()["ID"], "3");
    client.write_chunk("");
    assert_eq!(client.chunk(), None);
}

#[test]
fn a_stream_that_asked_for_a_leader_ends_with_an_error_line() {
    let settings = Settings { election_timeout: Duration::from_millis(10), ..Settings::default() };
    let home = Home::with(settings, WatchLimits::default());
    let mut watch = Client::new(&home);
    watch.begin("/v3/watch", "Grpc-Metadata-Hasleader: true\r\n", WATCH);
    watch.result();
    home.server.set_leader(false);
    let error = json!({"error": {"code": 14, "message": "etcdserver: no leader"}});
    assert_eq!(parsed(&watch.chunk().unwrap()), error);
    assert_eq!(watch.chunk(), None);
}

#[test]
fn a_websocket_carries_a_watch_and_refuses_a_huge_frame() {
    let home = Home::open();
    let mut socket = Client::new(&home);
    socket.write(format!("{UPGRADE}\r\n"));
    assert_eq!(socket.status(), 101);
    assert!(socket.head.contains("s3pPLMBiTxaQ9kYGzzhZRbK+xOo="));
    socket.write_frame(1, WATCH);
    assert_eq!(parsed(&socket.frame(1))["result"]["created"], true);
    socket.write_frame(9, "ping");
    assert_eq!(socket.frame(10), b"ping");
    Client::new(&home).post("/v3/kv/put", KEY);
    assert_eq!(parsed(&socket.frame(1))["result"]["events"][0]["kv"]["key"], "YQ==");
    socket.write_frame(1, r#"{"cancel_request":{}}"#);
    assert_eq!(parsed(&socket.frame(1))["result"]["canceled"], true);
    socket.write([0x81, 0xff, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0]);
    socket.stream.read_to_end(&mut Vec::new()).unwrap();
}

#[test]
fn a_watch_ends_with_its_client_whatever_that_has_sent_behind_it() {
    let home = Home::open();
    let mut client = Client::new(&home);
    client.write(format!(
        "POST /v3/watch HTTP/1.1\r\ncontent-length: {}\r\n\r\n{WATCH}more",
        WATCH.len()
    ));
    assert_eq!(client.status(), 200);
    client.stream.get_ref().shutdown(Shutdown::Write).unwrap();
    client.stream.read_to_end(&mut Vec::new()).unwrap();
}

#[test]
fn the_gateway_can_be_switched_off() {
    let home = home_with(HttpAccess { has_gateway: false, ..HttpAccess::default() });
    assert_eq!(Client::new(&home).begin("/v3/kv/put", "", KEY), 404);
}

#[test]
fn cve_2018_1098_a_page_of_another_origin_writes_nothing() {
    let home = home_for(WebAccess { origins: vec!["http://good".into()], ..WebAccess::default() });
    let [mut form, mut socket, mut page] = [(); 3].map(|()| Client::new(&home));
    assert_eq!(
        form.begin("/v3/kv/put", "origin: http://evil\r\ncontent-type: text/plain\r\n", KEY),
        403
    );
    assert!(!form.head.contains("access-control"));
    socket.write(format!("{UPGRADE}origin: http://evil\r\n\r\n"));
    assert_eq!(socket.status(), 403);
    assert_eq!(page.post("/v3/kv/range", KEY).1["header"]["revision"], "1");
    assert_eq!(page.begin("/v3/kv/put", "origin: http://good\r\n", KEY), 200);
    assert!(page.head.contains("access-control-allow-origin: http://good\r\n"));
}

#[test]
fn any_page_is_served_only_with_a_star_in_cors() {
    let page = "host: evil\r\norigin: http://evil\r\n";
    assert_eq!(Client::new(&Home::open()).begin("/v3/kv/put", page, KEY), 421);
    let home = home_for(WebAccess { origins: vec!["*".into()], ..WebAccess::default() });
    let mut served = Client::new(&home);
    assert_eq!(served.begin("/v3/kv/put", page, KEY), 200);
    assert!(served.head.contains("access-control-allow-origin: *\r\n"));
}

#[test]
fn cve_2018_1099_a_rebound_host_name_is_refused() {
    let home =
        home_for(WebAccess { hosts: vec!["good".into(), "::1".into()], ..WebAccess::default() });
    let ask = |host| Client::new(&home).begin("/v3/kv/put", &format!("host: {host}\r\n"), KEY);
    assert_eq!(["good", "good:2379", "[::1]:2379"].map(ask), [200; 3]);
    assert_eq!(["evil", "good.evil:2379", ""].map(ask), [421; 3]);
}

#[test]
fn cve_2025_11374_a_body_without_a_length_is_bounded() {
    let home = Home::open();
    for path in ["/v3/kv/put", "/v3/watch"] {
        let mut client = Client::new(&home);
        client.begin_chunked(path);
        client.write(format!("ffffffff\r\n{{{}", " ".repeat(4 << 20)));
        assert_eq!(client.status(), 429);
    }
}

#[test]
fn a_request_that_stalls_is_given_up() {
    let limits = Limits { stall_max: Duration::from_millis(50), ..Limits::default() };
    let home = Home::with(Settings { limits, ..Settings::default() }, WatchLimits::default());
    let mut client = Client::new(&home);
    client.begin_chunked("/v3/kv/put");
    client.write_chunk("{");
    assert_eq!(client.status(), 504);
}

#[test]
fn unfinished_requests_take_bounded_room_and_others_go_on() {
    use crate::raw::{Connection, DATA, END_HEADERS, HEADERS, field, frame};
    let limits =
        Limits { partial_bytes_max: 3000, stall_max: Duration::from_hours(1), ..Limits::default() };
    let home = Home::with(Settings { limits, ..Settings::default() }, WatchLimits::default());
    let head =
        [(":method", "POST"), (":scheme", "http"), (":path", "/v3/kv/put"), (":authority", "x")];
    let head = head.map(|(name, value)| field(name, value)).concat();
    // The document is unfinished, or only the body is.
    for end in ["", "}"] {
        let body = format!(r#"{{"key":"{}"{end}"#, "A".repeat(2000));
        let mut connection = Connection::open(home.address);
        for stream in [1, 3] {
            connection.send(
                &[
                    frame(HEADERS, END_HEADERS, stream, &head),
                    frame(DATA, 0, stream, body.as_bytes()),
                ]
                .concat(),
            );
        }
        // Only a refusal comes before the end of a body.
        connection.head();
        assert_eq!(Client::new(&home).post("/v3/kv/put", KEY).0, 200);
    }
}

/// Source: etcd pull request 9379.
#[test]
fn a_malformed_election_request_is_an_error() {
    let home = Home::open();
    let error = json!({"code": 2, "message": "\"leader\" field must be provided"});
    for path in ["/v3/election/proclaim", "/v3/election/resign"] {
        for body in ["", "{}", r#"{"leader":null}"#] {
            assert_eq!(Client::new(&home).post(path, body), (500, error.clone()));
        }
        assert_eq!(Client::new(&home).post(path, r#"{"leader":7}"#).0, 400);
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_first_head_has_seconds_and_an_idle_connection_minutes() {
    use tokio::io::AsyncWriteExt;
    for (sent, seconds) in
        [("GET /version HTTP/1.1\r\n", 10), ("GET /version HTTP/1.1\r\n\r\n", 300)]
    {
        let front =
            Front::new(Memory::new(WatchLimits::default()), Settings::default(), Arc::default());
        let (mut client, server) = tokio::io::duplex(4096);
        client.write_all(sent.as_bytes()).await.unwrap();
        let began = tokio::time::Instant::now();
        converse(Arc::new(front), server).await;
        assert_eq!(began.elapsed().as_secs(), seconds);
    }
}

/// More keys than the hub matches in one go, and a line of many slices.
#[test]
fn large_deletion_is_one_line() {
    use quorate_etcd_kv::Command;
    use quorate_etcd_proto::etcdserverpb::{
        DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, request_op::Request,
    };
    const KEYS: usize = 33_000;
    let home = Home::open();
    let put = |number| {
        let put = PutRequest { key: format!("a{number}").into(), ..Default::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    };
    for first in (0..KEYS).step_by(3000) {
        let success = (first..first + 3000).map(put).collect();
        home.server.apply(&Command::Txn(TxnRequest { success, ..Default::default() })).unwrap();
    }
    let mut client = Client::new(&home);
    let watch = r#"{"create_request":{"key":"YQ==","range_end":"Yg==","prev_kv":true}}"#;
    assert_eq!(client.begin("/v3/watch", "", watch), 200);
    assert_eq!(client.result()["created"], true);
    let all = DeleteRangeRequest { key: "a".into(), range_end: "b".into(), prev_kv: false };
    home.server.apply(&Command::DeleteRange(all)).unwrap();
    let result = client.result();
    let events = result["events"].as_array().unwrap();
    assert_eq!(events.len(), KEYS);
    assert!(events.iter().all(|event| event["prev_kv"]["key"] == event["kv"]["key"]));
}
