use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

/// An inbox whose snapshots cannot be written, as on a full disk.
#[derive(Debug, Default)]
struct Unwritable {
    failures: Mutex<usize>,
}

impl Inbox for Unwritable {
    fn cluster_id(&self) -> u64 {
        0xc1
    }

    fn receive(&self, _: Message) {}

    fn snapshot_path(&self) -> Option<PathBuf> {
        Some(Path::new(env!("CARGO_MANIFEST_DIR")).join("Cargo.toml/base"))
    }

    fn receive_snapshot(&self, outcome: Result<Message>) -> bool {
        *self.failures.lock() += usize::from(outcome.is_err());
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

#[tokio::test]
async fn etcd_gets_no_answer_that_harms_it() {
    let inbox = Arc::default();
    let routes = routes_of(&inbox);
    for route in ["GET /members/hashkv", "GET /version", "GET /raft/stream/message/1"] {
        assert_eq!(exchange(&routes, route, 0, b"").await, "404");
    }
    assert_eq!(exchange(&routes, "POST /raft", 0, b"").await, "204");
    assert_eq!(exchange(&routes, "POST /raft", 1, b"\xff").await, "503");
    drop(inbox);
    assert_eq!(exchange(&routes, "POST /raft", 0, b"").await, "503");
}

#[tokio::test]
async fn snapshot_that_cannot_be_written_is_dropped_and_not_tried_again_at_once() {
    let inbox = Arc::default();
    let routes = routes_of(&inbox);
    for _ in 0..2 {
        assert_eq!(exchange(&routes, "POST /raft/snapshot", 1 << 30, &[0; 9]).await, "503");
    }
    assert_eq!(*inbox.failures.lock(), 1);
}

#[tokio::test(start_paused = true)]
async fn stalled_snapshot_is_closed() {
    let inbox = Arc::default();
    assert_eq!(exchange(&routes_of(&inbox), "POST /raft/snapshot", 1 << 30, &[0]).await, "503");
    assert_eq!(*inbox.failures.lock(), 1);
}
