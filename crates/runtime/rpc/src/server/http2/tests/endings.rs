//! The ends of connections, and of requests that are answered early.

use std::time::Duration;

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::Instant,
};

use super::{
    MOMENT, Served, after, after_with, pass,
    wire::{call, call_fields, field, frame, greeting},
};
use crate::{
    TransportLimits,
    server::drain::DRAIN_PERIOD,
    server::http2::{
        FAREWELL_WAIT,
        frame::{
            ACK, DATA, END_HEADERS, END_STREAM, GOAWAY, HEADERS, PING, Reason, SETTINGS, U31_MAX,
            WINDOW_UPDATE,
        },
        session::FAREWELL_PING,
    },
};

const SECOND: Duration = Duration::from_secs(1);

fn pong() -> Vec<u8> {
    frame(PING, ACK, 0, &FAREWELL_PING)
}

fn stream_window(bytes: u8) -> Vec<u8> {
    frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, bytes])
}

fn open_stream(id: u32) -> Vec<u8> {
    frame(HEADERS, END_HEADERS, id, &call_fields("Each"))
}

#[tokio::test(start_paused = true)]
async fn silent_client_gets_the_last_goaway_and_does_not_hold_up_a_stop() {
    let (served, mut pipe, mut heard) = after(&call(1, "One")).await;
    let began = Instant::now();
    served.stop.send_replace(true);
    pass(2 * SECOND).await;
    heard.after(&mut pipe, &call(3, "One")).await;
    served.task.await.unwrap();
    assert_eq!(began.elapsed().as_secs(), 5);
    heard.after(&mut pipe, &[]).await;
    assert_eq!(heard.goaways, [(U31_MAX, 0), (3, 0)]);
    assert!(heard.streams[&3].has_ended);
}

#[tokio::test(start_paused = true)]
async fn stop_waits_for_a_response_under_way_and_then_cuts_streams() {
    let said = [stream_window(2), call(1, "One"), open_stream(3)].concat();
    let (served, mut pipe, mut heard) = after(&said).await;
    served.stop.send_replace(true);
    heard.after(&mut pipe, &[]).await;
    heard.after(&mut pipe, &pong()).await;
    pass(6 * SECOND).await;
    heard.after(&mut pipe, &stream_window(9)).await;
    assert!(heard.streams[&1].has_ended && heard.is_closed);
    assert!(!heard.streams[&3].has_ended && heard.streams[&3].reset.is_none());
}

#[tokio::test(start_paused = true)]
async fn drain_waits_until_a_slow_client_has_its_response() {
    let body = [7; 5000];
    let http1 = [b"POST / HTTP/1.1\r\ncontent-length: 5000\r\n\r\n".as_slice(), &body].concat();
    let head = frame(HEADERS, END_HEADERS, 1, &[0x83, 0x86, 0x84]);
    for said in [http1, [greeting(), head, frame(DATA, END_STREAM, 1, &body)].concat()] {
        let (Served { server, task, stop, .. }, mut pipe) =
            Served::start(TransportLimits::default(), 1000);
        pipe.write_all(&said).await.unwrap();
        pass(MOMENT).await;
        stop.send_replace(true);
        let client = async move {
            pass(6 * SECOND).await;
            let mut read = Vec::new();
            pipe.read_to_end(&mut read).await.unwrap();
            assert!(read.windows(body.len()).any(|it| it == body));
        };
        let drain = server.unanswered.drain(DRAIN_PERIOD, async { task.await.unwrap() });
        assert!(tokio::join!(client, drain).1);
    }
}

#[tokio::test(start_paused = true)]
async fn refused_http1_request_is_read_on_for_a_limited_time() {
    // The pieces that the client sends, one a second, and the seconds until the socket is dropped.
    for (pieces, seconds) in [(5, 4 + 2), (100, 30)] {
        let (served, mut pipe) = Served::start(TransportLimits::default(), 1000);
        pipe.write_all(b"POST /early HTTP/1.1\r\ncontent-length: 9000000\r\n\r\n").await.unwrap();
        let began = Instant::now();
        let mut answer = Vec::new();
        pipe.read_to_end(&mut answer).await.unwrap();
        assert!(answer.ends_with(b"no"), "{}", answer.escape_ascii());
        let client = async {
            for _ in 0..pieces {
                if pipe.write_all(&[0; 10_000]).await.is_err() {
                    break;
                }
                pass(SECOND).await;
            }
            std::future::pending::<()>().await;
        };
        tokio::select! { () = client => {}, ended = served.task => ended.unwrap() }
        assert_eq!(began.elapsed().as_secs(), seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn goaway_of_a_client_cuts_no_stream_until_the_server_stops() {
    let said = [open_stream(1), frame(GOAWAY, 0, 0, &[0; 8])].concat();
    let (served, mut pipe, mut heard) = after(&said).await;
    pass(100 * FAREWELL_WAIT).await;
    heard.after(&mut pipe, &frame(DATA, 0, 1, &[0; 5])).await;
    assert_eq!(heard.goaways, [(U31_MAX, 0), (1, 0)]);
    assert!(heard.streams[&1].body.len() == 5 && !heard.is_closed);
    served.stop.send_replace(true);
    pass(SECOND).await;
    heard.after(&mut pipe, &[]).await;
    assert!(heard.is_closed);
}

#[tokio::test(start_paused = true)]
async fn closed_connection_is_read_for_a_limited_time() {
    let orderly = [call(1, "One"), frame(GOAWAY, 0, 0, &[0; 8]), pong()].concat();
    let violation = frame(PING, 0, 0, &[]);
    for (said, seconds) in [(orderly, 30), (violation, 2)] {
        let (served, mut pipe, heard) = after(&said).await;
        assert!(heard.is_closed);
        assert_eq!(served.transport.memory_load().used, 0);
        let began = Instant::now();
        while pipe.write_all(&frame(WINDOW_UPDATE, 0, 0, &[0, 0, 0, 1])).await.is_ok() {
            pass(SECOND / 10).await;
        }
        assert_eq!(began.elapsed().as_secs(), seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn calls_near_the_budget_are_refused_and_the_connection_stays() {
    let limits = TransportLimits { client_bytes_max: 64 << 10, ..TransportLimits::default() };
    let calls: Vec<_> = (1..14).step_by(2).flat_map(|stream| call(stream, "Never")).collect();
    let (_served, _pipe, heard) = after_with(limits, &calls).await;
    assert!(!heard.streams.is_empty() && heard.goaways.is_empty() && !heard.is_closed);
}

#[tokio::test(start_paused = true)]
async fn evicted_client_is_told_why() {
    let limits = TransportLimits { client_bytes_max: 64 << 10, ..TransportLimits::default() };
    let calls: Vec<_> = (1..40).step_by(2).flat_map(|stream| call(stream, "Never")).collect();
    let (served, _pipe, heard) = after_with(limits, &calls).await;
    assert_eq!(heard.goaways, [(39, Reason::EnhanceYourCalm as u32)]);
    assert!(heard.reason.contains("--max-client-bytes") && heard.is_closed);
    assert!(heard.streams.is_empty() && served.transport.memory_load().used == 0);
}

#[tokio::test(start_paused = true)]
async fn rest_of_an_answered_request_is_discarded_for_a_limited_time() {
    let early = [vec![0x83, 0x86], field(0, ":path", "/early"), field(0, "content-length", "9")];
    let too_large = [vec![0x83, 0x86, 0x84], field(0x40, "a", &"b".repeat(4000)), vec![0xbe; 20]];
    for block in [early.concat(), too_large.concat()] {
        let heads = [1, 3].map(|stream| frame(HEADERS, END_HEADERS, stream, &block));
        let (_served, mut pipe, mut heard) = after(&heads.concat()).await;
        // More than a window, and not the announced length.
        let body = frame(DATA, 0, 1, &[0; 16_384]).repeat(100);
        heard.after(&mut pipe, &[body, frame(DATA, END_STREAM, 1, &[])].concat()).await;
        assert!(heard.streams.values().all(|it| it.has_ended && it.reset.is_none()));
        pass(10 * SECOND).await;
        heard.after(&mut pipe, &[]).await;
        assert_eq!([1, 3].map(|stream| heard.streams[&stream].reset), [None, Some(0)]);
    }
}

#[tokio::test(start_paused = true)]
async fn answered_request_holds_its_stream_until_it_ends() {
    let limits = TransportLimits { concurrent_streams_max: 1, ..TransportLimits::default() };
    let early = [vec![0x83, 0x86], field(0, ":path", "/early")].concat();
    let trailers = frame(HEADERS, END_HEADERS | END_STREAM, 1, &field(0, "done", "yes"));
    for end in [frame(DATA, END_STREAM, 1, b"end"), trailers] {
        let (_served, mut pipe, mut heard) =
            after_with(limits, &frame(HEADERS, END_HEADERS, 1, &early)).await;
        let whole = frame(HEADERS, END_HEADERS | END_STREAM, 5, &early);
        for said in [frame(DATA, 0, 1, b"more"), call(3, "One"), end, whole, call(7, "One")] {
            heard.after(&mut pipe, &said).await;
        }
        let resets = [1, 3, 5, 7].map(|stream| heard.streams[&stream].reset);
        assert_eq!(resets, [None, Some(Reason::RefusedStream as u32), None, None]);
    }
}

#[tokio::test(start_paused = true)]
async fn call_that_is_answered_early_is_reset_at_once() {
    let (_served, _pipe, heard) =
        after(&frame(HEADERS, END_HEADERS, 1, &call_fields("Unknown"))).await;
    assert_eq!((heard.streams[&1].has_ended, heard.streams[&1].reset), (true, Some(0)));
}
