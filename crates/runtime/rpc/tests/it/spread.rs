//! The work of one connection runs on several threads while its own is busy.
#![cfg(test)]

use std::{
    collections::BTreeSet,
    sync::Arc,
    task::{Context, Poll},
    thread,
    time::{Duration, Instant},
};

use bytes::{Buf, Bytes, BytesMut};
use h2::{
    RecvStream,
    client::{ResponseFuture, SendRequest},
};
use http::Request;
use prost::Message;
use quorate_rpc::{
    CallFuture, ClientTransport, Service, ServiceSpec, Status,
    admission::yield_to_io,
    grpc::{CallReply, GrpcCall, MethodSpec, PREFIX_BYTES, ReplySource, Segments, put_prefix},
    server::{ListenAddress, ListenConfig, Running, serve},
};
use tokio::{
    net::TcpStream,
    sync::{Semaphore, mpsc, watch},
};

/// The thread of a server's first connection.
const HOME: &str = "client-0";
const BURST: usize = 16;
/// A test fails if what it waits for has not happened by then.
const PATIENCE: Duration = Duration::from_mins(2);

/// Each reply is the name of the thread that made it, a space, and its content.
#[derive(Debug)]
struct Where {
    /// `Burn` keeps its thread busy while this is true.
    burns: watch::Sender<bool>,
    /// `Hold` waits for a permit.
    gate: Semaphore,
    /// Gets the thread of each `Hold` that waits, and a receiver that is closed when it has ended.
    held: mpsc::UnboundedSender<(String, mpsc::Receiver<()>)>,
}

fn here() -> String {
    thread::current().name().unwrap().to_owned()
}

impl Service for Where {
    fn spec(&self) -> ServiceSpec {
        let rules = quorate_calls::rules!(Anybody Never Believes NotProxied Serves Local Exempt);
        let methods = vec![
            MethodSpec::unary("/t.Where/Burn", rules).blocking(),
            MethodSpec::unary("/t.Where/Echo", rules),
            MethodSpec::unary("/t.Where/Hold", rules),
            MethodSpec::server_stream("/t.Where/Count", rules),
        ];
        ServiceSpec { methods, ..ServiceSpec::default() }
    }

    fn call(self: Arc<Self>, mut call: GrpcCall) -> CallFuture {
        Box::pin(async move {
            let text: String = call.message().await?;
            match call.method().name() {
                "Burn" => std::future::poll_fn(|cx| self.burn(cx)).await,
                "Count" => return Ok(CallReply::source(Count(0))),
                "Hold" => {
                    let (_open, ended) = mpsc::channel(1);
                    self.held.send((here(), ended)).unwrap();
                    self.gate.acquire().await.unwrap().forget();
                }
                _ => {}
            }
            Ok(CallReply::message(&format!("{} {text}", here())))
        })
    }
}

impl Where {
    fn burn(&self, cx: &mut Context<'_>) -> Poll<()> {
        if !*self.burns.borrow() {
            return Poll::Ready(());
        }
        let began = Instant::now();
        while began.elapsed() < Duration::from_millis(2) {
            std::hint::spin_loop();
        }
        yield_to_io(cx);
        Poll::Pending
    }
}

/// Counts without end, in messages of a kilobyte.
struct Count(u64);

impl ReplySource for Count {
    fn poll_message(
        &mut self,
        _: &mut Context<'_>,
        out: &mut Segments,
    ) -> Poll<Option<Result<(), Status>>> {
        self.0 += 1;
        out.push_message(&format!("{} {:01000}", here(), self.0));
        Poll::Ready(Some(Ok(())))
    }

    fn is_movable(&self) -> bool {
        true
    }
}

/// A client whose connection's thread is busy.
struct Fixture {
    service: Arc<Where>,
    held: mpsc::UnboundedReceiver<(String, mpsc::Receiver<()>)>,
    client: SendRequest<Bytes>,
    began: Instant,
    _burning: ResponseFuture,
}

impl Fixture {
    async fn start() -> (Self, Running) {
        let (sender, held) = mpsc::unbounded_channel();
        let burns = watch::Sender::new(true);
        let gate = Semaphore::new(0);
        let service = Arc::new(Where { burns, gate, held: sender });
        let listen = vec!["127.0.0.1:0".parse().unwrap()];
        let config = ListenConfig { listen, threads: 4, drain: PATIENCE, ..Default::default() };
        let services: Vec<Arc<dyn Service>> = vec![Arc::<Where>::clone(&service)];
        let running = serve(&Arc::new(ClientTransport::default()), services, &config).unwrap();
        let ListenAddress::Tcp(address) = running.addresses()[0] else { panic!("not TCP") };
        let socket = TcpStream::connect(address).await.unwrap();
        socket.set_nodelay(true).unwrap();
        let (mut client, connection) = h2::client::handshake(socket).await.unwrap();
        tokio::spawn(connection);
        let burning = call(&mut client, "Burn", "").await;
        (Self { service, held, client, began: Instant::now(), _burning: burning }, running)
    }

    fn check_patience(&self, problem: &str) {
        assert!(self.began.elapsed() < PATIENCE, "{problem}");
    }

    /// Sends calls at once; each one's text is its position.
    async fn burst(&mut self, method: &str) -> Vec<ResponseFuture> {
        let mut responses = Vec::new();
        for number in 0..BURST {
            responses.push(call(&mut self.client, method, &number.to_string()).await);
        }
        responses
    }

    /// Calls `Hold` until one waits on another thread. Returns all calls, and the signs of their
    /// handlers' ends.
    async fn hold_elsewhere(&mut self) -> (Vec<ResponseFuture>, Vec<mpsc::Receiver<()>>) {
        loop {
            self.check_patience("no call was lent");
            let responses = self.burst("Hold").await;
            let mut held = Vec::new();
            while held.len() < BURST {
                held.push(self.held.recv().await.unwrap());
            }
            if held.iter().any(|(thread, _)| thread != HOME) {
                return (responses, held.into_iter().map(|(_, ended)| ended).collect());
            }
            self.service.gate.add_permits(BURST);
            threads_of(responses).await;
        }
    }
}

async fn call(client: &mut SendRequest<Bytes>, method: &str, text: &str) -> ResponseFuture {
    let request = Request::post(format!("http://localhost/t.Where/{method}"));
    let request = request.header("content-type", "application/grpc").body(()).unwrap();
    std::future::poll_fn(|cx| client.poll_ready(cx)).await.unwrap();
    let (response, mut body) = client.send_request(request, false).unwrap();
    let message = text.to_owned().encode_to_vec();
    let mut framed = Vec::new();
    put_prefix(&mut framed, message.len());
    body.send_data([framed, message].concat().into(), true).unwrap();
    response
}

struct Replies(RecvStream, BytesMut);

impl Replies {
    async fn of(response: ResponseFuture) -> Self {
        Self(response.await.unwrap().into_body(), BytesMut::new())
    }

    /// The thread and the number of the next reply.
    async fn next(&mut self) -> (String, usize) {
        let len = (&self.take(PREFIX_BYTES).await[1..]).get_u32();
        let reply = String::decode(self.take(len as usize).await).unwrap();
        let (thread, number) = reply.split_once(' ').unwrap();
        (thread.to_owned(), number.parse().unwrap())
    }

    async fn take(&mut self, len: usize) -> BytesMut {
        while self.1.len() < len {
            let data = self.0.data().await.unwrap().unwrap();
            self.0.flow_control().release_capacity(data.len()).unwrap();
            self.1.extend_from_slice(&data);
        }
        self.1.split_to(len)
    }
}

/// Checks that each call of a burst got its own answer, and returns the threads that made them.
async fn threads_of(responses: Vec<ResponseFuture>) -> BTreeSet<String> {
    let mut threads = BTreeSet::new();
    for (position, response) in responses.into_iter().enumerate() {
        let (thread, number) = Replies::of(response).await.next().await;
        assert_eq!(number, position);
        threads.insert(thread);
    }
    threads
}

#[tokio::test]
async fn calls_of_a_busy_connection_run_on_other_threads_with_the_same_answers() {
    let (mut fixture, _running) = Fixture::start().await;
    let mut threads = BTreeSet::new();
    while threads.iter().filter(|thread| *thread != HOME).count() < 2 {
        fixture.check_patience("the calls were not spread");
        threads.extend(threads_of(fixture.burst("Echo").await).await);
    }
    fixture.service.burns.send_replace(false);
}

#[tokio::test]
async fn single_calls_with_large_responses_run_on_other_threads() {
    let (mut fixture, _running) = Fixture::start().await;
    let mut threads = BTreeSet::new();
    let large = "0".repeat(100_000);
    while threads.iter().filter(|thread| *thread != HOME).count() < 2 {
        fixture.check_patience("the calls were not spread");
        threads.extend(threads_of(vec![call(&mut fixture.client, "Echo", &large).await]).await);
    }
    fixture.service.burns.send_replace(false);
}

#[tokio::test]
async fn stream_keeps_its_order_when_it_leaves_its_thread_and_comes_back() {
    let (mut fixture, _running) = Fixture::start().await;
    let mut replies = Replies::of(call(&mut fixture.client, "Count", "").await).await;
    let mut expected = 0;
    for is_home in [true, false, true] {
        loop {
            fixture.check_patience("the stream did not move");
            let (thread, number) = replies.next().await;
            expected += 1;
            assert_eq!(number, expected);
            if (thread == HOME) == is_home {
                break;
            }
        }
    }
    fixture.service.burns.send_replace(false);
}

#[tokio::test]
async fn canceled_call_ends_on_the_thread_that_runs_it() {
    let (mut fixture, _running) = Fixture::start().await;
    let (responses, handlers) = fixture.hold_elsewhere().await;
    fixture.service.burns.send_replace(false);
    drop(responses);
    for mut handler in handlers {
        assert_eq!(tokio::time::timeout(PATIENCE, handler.recv()).await, Ok(None));
    }
}

#[tokio::test]
async fn stopping_server_answers_the_calls_that_it_has_lent() {
    let (mut fixture, running) = Fixture::start().await;
    let (responses, _handlers) = fixture.hold_elsewhere().await;
    fixture.service.burns.send_replace(false);
    let stopped = tokio::task::spawn_blocking(|| running.stop());
    // A call fails once the client has heard of the end. The helpers have no connection to wait for.
    while let Ok(()) = std::future::poll_fn(|cx| fixture.client.poll_ready(cx)).await {
        fixture.check_patience("the server did not announce its end");
        tokio::task::yield_now().await;
    }
    fixture.service.gate.add_permits(BURST);
    assert!(threads_of(responses).await.iter().any(|thread| thread != HOME));
    drop(fixture);
    stopped.await.unwrap();
}
