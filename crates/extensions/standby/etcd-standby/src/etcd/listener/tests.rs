use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

/// An inbox that has no room, and without a path cannot even create a file.
#[derive(Debug, Default)]
struct Unwritable {
    path: Option<PathBuf>,
    failures: Mutex<Vec<String>>,
}

impl Inbox for Unwritable {
    fn cluster_id(&self) -> u64 {
        0xc1
    }

    fn receive(&self, _: Message) {}

    fn snapshot_path(&self) -> Option<PathBuf> {
        let impossible = Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.toml/base");
        Some(self.path.clone().unwrap_or(impossible))
    }

    fn check_room(&self, _: usize) -> Result<()> {
        Err(anyhow!("no room"))
    }

    fn receive_snapshot(&self, outcome: Result<Message>) -> bool {
        self.failures.lock().extend(outcome.err().map(|error| error.to_string()));
        false
    }
}

/// The whole answer to a request that announces `length` bytes and sends `body`.
async fn exchange(routes: &Arc<Routes>, route: &str, length: usize, body: &[u8]) -> String {
    let (mut client, server) = tokio::io::duplex(1 << 16);
    let head = format!(
        "{route} HTTP/1.1\r\n{CLUSTER_ID}: c1\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n"
    );
    client.write_all(&[head.as_bytes(), body].concat()).await.unwrap();
    let mut answer = String::new();
    let (_, read) =
        tokio::join!(serve(server, Arc::clone(routes)), client.read_to_string(&mut answer));
    read.unwrap();
    assert!(!answer.contains("x-") && answer.ends_with("\r\n\r\n"), "{answer}");
    answer.split(' ').nth(1).unwrap().to_owned()
}

fn routes_of(inbox: &Arc<Unwritable>) -> Arc<Routes> {
    let weak: Weak<Unwritable> = Arc::downgrade(inbox);
    Routes::new(Arc::new(Mutex::new(weak)))
}

#[tokio::test(start_paused = true)]
async fn stream_carries_heartbeats_while_the_member_follows() {
    let inbox = Arc::default();
    let routes = routes_of(&inbox);
    let open = async |kind: &str| {
        let request = Request::get(format!("/raft/stream/{kind}/1")).header(CLUSTER_ID, "c1");
        let request = request.header(VERSION, "3.6.4-x").body(Empty::<Bytes>::new()).unwrap();
        routes.answer(request).await.response(&routes)
    };
    let messages = open("message").await;
    let mut appends = open("msgapp").await;
    assert_eq!(messages.status(), 200);
    assert_eq!(messages.headers()[VERSION], "3.6.4");
    let mut messages = BodyReader::new(messages.into_body(), STALL_MAX);
    for _ in 0..3 {
        assert_eq!(messages.message().await.unwrap().to, 0);
        assert_eq!(appends.frame().await.unwrap().unwrap().into_data().unwrap(), [0][..]);
    }
    drop(inbox);
    assert_eq!(messages.chunk().await.unwrap(), None);
    let asked = tokio::time::Instant::now();
    assert_eq!(open("message").await.status(), 404);
    assert!(asked.elapsed() >= STREAM_PAUSE);
}

#[tokio::test(start_paused = true)]
async fn etcd_gets_no_answer_that_harms_it() {
    let inbox = Arc::default();
    let routes = routes_of(&inbox);
    let paths = "members/hashkv version members downgrade/enabled raft/probing raft/stream/message/1 raft/stream/msgapp/1";
    for path in paths.split(' ') {
        assert_eq!(exchange(&routes, &format!("GET /{path}"), 0, b"").await, "404");
    }
    assert_eq!(exchange(&routes, "POST /raft", 0, b"").await, "204");
    assert_eq!(exchange(&routes, "POST /raft", 1, b"\xff").await, "503");
    drop(inbox);
    assert_eq!(exchange(&routes, "POST /raft", 0, b"").await, "503");
}

#[tokio::test]
async fn snapshot_that_cannot_be_written_is_closed_and_leaves_no_file() {
    let dir = tempfile::tempdir().unwrap();
    for (path, failure) in [(None, "write "), (Some(dir.path().join("base")), "no room")] {
        let inbox = Arc::new(Unwritable { path, ..Unwritable::default() });
        let status = exchange(&routes_of(&inbox), "POST /raft/snapshot", 1 << 30, &[0; 9]).await;
        assert_eq!(status, "503");
        assert!(inbox.failures.lock()[0].starts_with(failure));
    }
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
}

#[tokio::test(start_paused = true)]
async fn stalled_snapshot_is_closed() {
    let inbox = Arc::default();
    assert_eq!(exchange(&routes_of(&inbox), "POST /raft/snapshot", 1 << 30, &[0]).await, "503");
    assert_eq!(*inbox.failures.lock(), ["timed out"]);
}

#[tokio::test]
async fn connections_beyond_the_limit_are_closed() {
    let inbox = Arc::default();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let connect = || std::net::TcpStream::connect(address).unwrap();
    let mut sockets = [connect(), connect(), connect()].map(|socket| {
        socket.set_nonblocking(true).unwrap();
        TcpStream::from_std(socket).unwrap()
    });
    for socket in &mut sockets {
        socket.write_all(b"GET /version HTTP/1.1\r\n\r\n").await.unwrap();
    }
    tokio::spawn(accept(listener, 2, None, routes_of(&inbox)));
    let mut answered = Vec::new();
    for socket in &mut sockets {
        answered.push(socket.read_u8().await.is_ok());
    }
    assert_eq!(answered, [true, true, false]);
}

#[tokio::test]
async fn web_page_cannot_pose_as_a_member() {
    let inbox = Arc::default();
    let request = Request::post("/raft/snapshot").header(CLUSTER_ID, "c1");
    let request = request.header("origin", "http://ads.example").body(Empty::<Bytes>::new());
    assert_eq!(routes_of(&inbox).answer(request.unwrap()).await, Answer::NotFound);
}
