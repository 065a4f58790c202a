//! The client of the crate `h2`, which checks each frame and each window, gets its messages back.

use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use futures_util::future::{join, join_all};
use h2::client::{Builder, SendRequest};
use http::Request;
use tokio::time::timeout;

use super::{MOMENT, Served, pass};
use crate::{TransportLimits, grpc::Segments};

async fn connect(settings: &Builder, pipe_bytes: usize) -> (Served, SendRequest<Bytes>) {
    let (served, pipe) = Served::start(TransportLimits::default(), pipe_bytes);
    let (client, connection) = settings.handshake(pipe).await.unwrap();
    tokio::spawn(connection);
    (served, client)
}

fn messages(random: &mut Rng, count: usize, len_max: usize) -> Bytes {
    let mut framed = Segments::default();
    for _ in 0..count {
        let len = random.usize(..=len_max) >> random.u32(..12);
        let word = random.u64(..).to_be_bytes();
        framed.push_message(&Bytes::from(word[..7].repeat(len / 7)));
    }
    std::iter::from_fn(|| framed.pop()).collect::<Vec<_>>().concat().into()
}

/// Checks that a call of `method` returns `sent`.
async fn echo(client: &SendRequest<Bytes>, method: &str, sent: Bytes) {
    let request = Request::post(format!("http://x/t.Echo/{method}"))
        .header("content-type", "application/grpc")
        .header("grpc-timeout", "1H");
    let mut client = client.clone().ready().await.unwrap();
    let (response, mut call) = client.send_request(request.body(()).unwrap(), false).unwrap();
    call.send_data(sent.clone(), true).unwrap();
    let (head, mut body) = response.await.unwrap().into_parts();
    assert_eq!(head.headers["content-type"], "application/grpc");
    let mut received = Vec::new();
    while let Some(data) = body.data().await {
        let data = data.unwrap();
        body.flow_control().release_capacity(data.len()).unwrap();
        received.extend_from_slice(&data);
    }
    assert!(received == sent, "{} bytes came back as {}", sent.len(), received.len());
    assert_eq!(body.trailers().await.unwrap().unwrap()["grpc-status"], "0");
}

#[tokio::test(start_paused = true)]
async fn messages_come_back_under_any_windows() {
    for seed in 0..12 {
        let random = &mut Rng::with_seed(seed);
        let window = *random.choice(&[300, 5000, 65_535, 1 << 22]).unwrap();
        let mut settings = Builder::new();
        settings
            .initial_window_size(window)
            .initial_connection_window_size(*random.choice(&[65_535, 1 << 22]).unwrap())
            .max_frame_size(*random.choice(&[16_384, 1 << 20]).unwrap())
            .header_table_size(*random.choice(&[0, 60, 4096, 1 << 16]).unwrap());
        let pipe_bytes = *random.choice(&[1001, 1 << 20]).unwrap();
        let (served, client) = connect(&settings, pipe_bytes).await;
        let len_max = (40 * window as usize).min(300_000);
        let calls = (0..8).map(|_| match random.usize(..4) {
            0 => echo(&client, "Each", messages(random, 4, len_max)),
            _ => echo(&client, "One", messages(random, 1, len_max)),
        });
        timeout(Duration::from_secs(1), join_all(calls)).await.unwrap();
        pass(Duration::from_secs(2)).await;
        assert_eq!(served.transport.memory_load().used, 0, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn windows_are_given_back_for_data_that_is_read_or_discarded() {
    let (_served, client) = connect(&Builder::new(), 1 << 20).await;
    let mut large = Segments::default();
    large.push_message(&Bytes::from(vec![7; 1_500_000]));
    let large = large.pop().unwrap();
    for _ in 0..5 {
        let request =
            Request::post("http://x/t.Echo/Never").header("content-type", "application/grpc");
        let mut opener = client.clone().ready().await.unwrap();
        let (_response, mut call) = opener.send_request(request.body(()).unwrap(), false).unwrap();
        call.send_data(large.clone(), false).unwrap();
        pass(MOMENT).await;
        timeout(MOMENT, echo(&client, "One", large.clone())).await.unwrap();
        call.send_reset(h2::Reason::CANCEL);
    }
}

#[tokio::test(start_paused = true)]
async fn small_reply_passes_a_large_one() {
    let mut settings = Builder::new();
    settings.initial_window_size(1 << 24).initial_connection_window_size(1 << 24);
    let (served, mut client) = connect(&settings, 16 << 10).await;
    let request = Request::post("http://x/").body(()).unwrap();
    let (response, mut call) = client.send_request(request, false).unwrap();
    call.send_data(vec![7; 4 << 20].into(), true).unwrap();
    let _large = response.await.unwrap();
    echo(&client, "One", vec![0; 5].into()).await;
    assert!(served.transport.metrics.sent_bytes.get() < 1 << 20);
}

#[tokio::test(start_paused = true)]
async fn large_header_blocks_pass_both_ways() {
    let (_served, mut client) = connect(&Builder::new(), 1 << 20).await;
    let text = (b' '..=b'~').chain(128..=255).skip(1).cycle().take(20_000).collect::<Vec<_>>();
    let request = Request::get("http://x/").header("mirror", &*text).body(()).unwrap();
    let response = client.send_request(request, true).unwrap().0.await.unwrap();
    assert!(response.headers()["mirror"] == *text);
}

#[tokio::test(start_paused = true)]
async fn stop_lets_open_calls_finish() {
    let (served, client) = connect(&Builder::new(), 1000).await;
    pass(MOMENT).await;
    let call = echo(&client, "Each", messages(&mut Rng::with_seed(1), 9, 50_000));
    join(call, async { served.stop.send_replace(true) }).await;
    timeout(MOMENT, served.task).await.unwrap().unwrap();
}
