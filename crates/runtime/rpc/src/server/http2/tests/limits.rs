//! Clients that are slow, hostile or unusual.

use std::{
    io::Cursor,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadBuf},
    time::Instant,
};

use super::{
    MOMENT, Served, after, after_with, pass,
    wire::{Heard, call, call_fields, field, frame, greeting},
};
use crate::{
    TransportLimits,
    server::{
        http2::frame::{
            ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, HEADERS, PING, RST_STREAM, Reason,
            SETTINGS, U31_MAX, WINDOW_UPDATE,
        },
        protocol_detect::PREFACE,
    },
};

#[tokio::test(start_paused = true)]
async fn dripping_client_is_cut_off() {
    let block = frame(HEADERS, END_HEADERS, 1, &[0x83; 200]);
    let continued = frame(CONTINUATION, 0, 1, &[]).repeat(9);
    for (said, dripped) in [
        (PREFACE.to_vec(), frame(SETTINGS, 0, 0, &[])),
        ([&greeting(), &block[..9]].concat(), block[9..].to_vec()),
        ([greeting(), frame(HEADERS, 0, 1, &[])].concat(), continued),
    ] {
        let (served, mut pipe) = Served::start(TransportLimits::default(), 1000);
        pipe.write_all(&said).await.unwrap();
        let began = Instant::now();
        for byte in dripped {
            pass(Duration::from_millis(2500)).await;
            if served.task.is_finished() {
                break;
            }
            pipe.write_all(&[byte]).await.unwrap();
        }
        assert_eq!((began.elapsed().as_secs(), served.hits("header_timeout")), (12, 1));
    }
}

#[tokio::test(start_paused = true)]
async fn silent_client_is_pinged_and_then_closed() {
    let seconds = Duration::from_secs;
    let year = 365 * 24 * 3600;
    // Each pair: the interval and the timeout.
    for (given, taken) in [
        ((seconds(2), seconds(10)), (2, 10)),
        ((seconds(10), seconds(2)), (10, 2)),
        ((Duration::from_nanos(1), seconds(3)), (1, 3)),
        ((Duration::MAX, Duration::MAX), (year, year)),
        ((seconds(0), seconds(3)), (7200, 20)),
        ((seconds(3), seconds(0)), (7200, 20)),
    ] {
        let (keepalive_interval, keepalive_timeout) = given;
        let limits =
            TransportLimits { keepalive_interval, keepalive_timeout, ..TransportLimits::default() };
        let (_served, mut pipe, _) = after_with(limits, &[]).await;
        let began = Instant::now();
        let elapsed = || (began.elapsed() + Duration::from_millis(100)).as_secs();
        let mut ping = [0; 17];
        for round in 1..=3 {
            pipe.read_exact(&mut ping).await.unwrap();
            assert_eq!((ping[3], elapsed()), (PING, round * taken.0), "{given:?}");
            if round < 3 {
                pipe.write_all(&frame(PING, ACK, 0, &[0; 8])).await.unwrap();
            }
        }
        let mut rest = Vec::new();
        pipe.read_to_end(&mut rest).await.unwrap();
        assert_eq!(elapsed(), 3 * taken.0 + taken.1, "{given:?}");
        assert!(rest.ends_with(b"did not answer a ping"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_turn_ends_though_there_are_more_frames() {
    let calls = (1..4000).step_by(2).flat_map(|stream| call(stream, "One")).collect();
    let unknown = frame(0x55, 0, 0, &[0; 16_000]).repeat(100);
    for said in [calls, unknown] {
        let (served, mut pipe, _) = after(&[]).await;
        pipe.write_all(&said).await.unwrap();
        let metrics = &served.transport.metrics;
        let before = metrics.received_bytes.get();
        while metrics.received_bytes.get() == before {
            tokio::task::yield_now().await;
        }
        // 2,000 responses have 68,000 bytes.
        assert!(metrics.received_bytes.get() < 600_000 && metrics.sent_bytes.get() < 20_000);
    }
}

#[tokio::test(start_paused = true)]
async fn a_turn_ends_after_a_few_resets() {
    let canceled = |stream| [call(stream, "Never"), frame(RST_STREAM, 0, stream, &[0; 4])].concat();
    let said: Vec<_> = (1..200).step_by(2).flat_map(canceled).chain(call(201, "One")).collect();
    let (served, _pipe, heard) = after(&said).await;
    assert_eq!(served.hits("pending_resets"), 25);
    assert_eq!(heard.streams.keys().collect::<Vec<_>>(), [&201]);
}

#[tokio::test(start_paused = true)]
async fn blocks_that_never_end_are_refused() {
    let more = frame(CONTINUATION, 0, 1, &[0x83; 16_000]).repeat(5);
    let (served, _pipe, heard) = after(&[frame(HEADERS, 0, 1, &[]), more].concat()).await;
    assert_eq!(heard.goaways, [(0, Reason::EnhanceYourCalm as u32)]);
    assert!(heard.is_closed && served.hits("frames") == 1);
}

#[tokio::test(start_paused = true)]
async fn small_block_that_names_large_fields_is_refused() {
    let fields = [call_fields("One"), field(0x40, "a", &"b".repeat(4000))].concat();
    let bomb = frame(HEADERS, END_HEADERS | END_STREAM, 1, &[fields, vec![0xbe; 20]].concat());
    let next = frame(HEADERS, END_HEADERS | END_STREAM, 3, &[0x82, 0x86, 0x84, 0xbe]);
    let (served, mut pipe, mut heard) = after(&[bomb, next].concat()).await;
    assert_eq!(heard.streams[&1].fields, [":status=431"]);
    assert!(heard.streams[&3].body.starts_with(b"GET /\na: bbb"));
    heard.after(&mut pipe, &frame(HEADERS, END_HEADERS, 1, &[0xbe; 10_000])).await;
    assert!(heard.is_closed && served.hits("frames") == 2);
}

#[tokio::test(start_paused = true)]
async fn calls_with_other_headers_do_not_share_a_head() {
    let request = |stream: u32| {
        let token = field(0, "token", &(stream % 22).to_string());
        let timeout = field(0x40, "grpc-timeout", &format!("{stream}u"));
        let block = [&[0x82, 0x86, 0x84][..], &token, &timeout].concat();
        frame(HEADERS, END_HEADERS | END_STREAM, stream, &block)
    };
    let streams = (1..400).step_by(2).filter(|it| it % 22 < 12 || it % 3 == 0);
    let (_served, _pipe, heard) =
        after(&streams.clone().flat_map(request).collect::<Vec<_>>()).await;
    for stream in streams {
        let expected = format!("GET /\ntoken: {}\ngrpc-timeout: {stream}u\n", stream % 22);
        assert_eq!(str::from_utf8(&heard.streams[&stream].body).unwrap(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn timeout_before_a_pseudo_header_is_malformed() {
    let timeout = field(0, "grpc-timeout", "1S");
    let pseudo = vec![0x82, 0x86, 0x84];
    let blocks = [(1, [&pseudo, &timeout]), (3, [&timeout, &pseudo]), (5, [&pseudo, &timeout])];
    let said = blocks.map(|(stream, parts)| {
        frame(HEADERS, END_HEADERS | END_STREAM, stream, &parts.map(Vec::as_slice).concat())
    });
    let (_served, _pipe, heard) = after(&said.concat()).await;
    let resets: Vec<_> = heard.streams.values().map(|it| it.reset).collect();
    assert_eq!(resets, [None, Some(Reason::Protocol as u32), None]);
}

#[tokio::test(start_paused = true)]
async fn response_to_head_has_a_length_and_no_body() {
    let block = [field(0, ":method", "HEAD"), vec![0x86, 0x84]].concat();
    let (_served, _pipe, heard) = after(&frame(HEADERS, END_HEADERS | END_STREAM, 1, &block)).await;
    let reply = &heard.streams[&1];
    assert_eq!(reply.fields, [":status=200", "content-length=7"]);
    assert!(reply.has_ended && reply.body.is_empty());
}

#[tokio::test(start_paused = true)]
async fn grpc_call_needs_post() {
    let block = [&[0x82], &call_fields("One")[1..]].concat();
    let said = [frame(HEADERS, END_HEADERS, 1, &block), frame(DATA, END_STREAM, 1, &[0; 5])];
    let (_served, _pipe, heard) = after(&said.concat()).await;
    let reply = &heard.streams[&1];
    assert!(reply.fields[0] == ":status=405" && reply.body.is_empty());
    assert!(reply.fields.contains(&"grpc-status=13".to_owned()), "{reply:?}");
}

#[tokio::test(start_paused = true)]
async fn client_that_expects_it_is_asked_for_its_body() {
    let block = [vec![0x83, 0x86, 0x84], field(0, "expect", "100-Continue")].concat();
    let (_served, mut pipe, mut heard) = after(&frame(HEADERS, END_HEADERS, 1, &block)).await;
    assert_eq!(heard.streams[&1].fields, [":status=100"]);
    heard.after(&mut pipe, &frame(DATA, END_STREAM, 1, b"body")).await;
    let reply = &heard.streams[&1];
    assert!(reply.fields[1] == ":status=200" && reply.body.ends_with(b"body"));
}

#[tokio::test(start_paused = true)]
async fn request_on_a_lower_stream_is_an_error_and_late_trailers_are_not() {
    let (_served, mut pipe, mut heard) = after(&call(5, "One")).await;
    let trailers = frame(HEADERS, END_HEADERS | END_STREAM, 5, &field(0, "done", "yes"));
    heard.after(&mut pipe, &trailers).await;
    assert!(heard.goaways.is_empty());
    heard.after(&mut pipe, &call(3, "One")).await;
    assert_eq!(heard.goaways, [(5, Reason::Protocol as u32)]);
}

#[tokio::test(start_paused = true)]
async fn trailers_must_end_the_request_and_have_no_pseudo_header() {
    for (flags, block) in [(0, field(0, "done", "yes")), (END_STREAM, vec![0x84])] {
        let head = frame(HEADERS, END_HEADERS, 1, &[0x83, 0x86, 0x84]);
        let trailers = frame(HEADERS, END_HEADERS | flags, 1, &block);
        let (_served, _pipe, heard) = after(&[head, trailers].concat()).await;
        assert_eq!(heard.streams[&1].reset, Some(Reason::Protocol as u32));
    }
}

#[tokio::test(start_paused = true)]
async fn data_that_comes_with_the_head_is_given_back_to_the_window() {
    let data = frame(DATA, 0, 1, &[0; 16_384]);
    let head = frame(HEADERS, END_HEADERS, 1, &[0x83, 0x86, 0x84]);
    let (_served, mut pipe, mut heard) = after(&[head, data.clone()].concat()).await;
    heard.others.clear();
    // An update is due at a third of the window.
    heard.after(&mut pipe, &data.repeat(21)).await;
    assert_eq!(heard.others, [(WINDOW_UPDATE, 0, (22 * 16_384_u32).to_be_bytes().to_vec())]);
}

#[tokio::test(start_paused = true)]
async fn response_is_charged_until_it_is_written() {
    let (served, mut pipe) = Served::start(TransportLimits::default(), 1000);
    let head = frame(HEADERS, END_HEADERS, 1, &[0x83, 0x86, 0x84]);
    let body = frame(DATA, 0, 1, &[0; 16_384]).repeat(3);
    let said = [greeting(), head, body, frame(DATA, END_STREAM, 1, &[])];
    pipe.write_all(&said.concat()).await.unwrap();
    pass(MOMENT).await;
    assert!(served.transport.memory_load().used >= 48 << 10);
    Heard::default().after(&mut pipe, &[]).await;
    assert!(served.transport.memory_load().used < 8 << 10);
}

#[tokio::test(start_paused = true)]
async fn panic_of_a_handler_ends_only_its_call() {
    let (_served, _pipe, heard) = after(&[call(1, "Panic"), call(3, "One")].concat()).await;
    assert_eq!(heard.streams[&1].reset, Some(Reason::Internal as u32));
    let fields = [":status=200", "content-type=application/grpc", "grpc-status=0"];
    assert_eq!(heard.streams[&3].fields, fields);
}

#[tokio::test(start_paused = true)]
async fn raised_initial_window_resumes_a_response() {
    let window = |bytes| frame(SETTINGS, 0, 0, &[0, 4, 0, 0, 0, bytes]);
    let (_served, mut pipe, mut heard) = after(&[window(2), call(1, "One")].concat()).await;
    for (bytes, sent) in [(0, 2), (2, 2), (4, 4), (9, 5)] {
        heard.after(&mut pipe, &window(bytes)).await;
        assert_eq!((heard.streams[&1].body.len(), heard.streams[&1].has_ended), (sent, sent == 5));
    }
}

#[tokio::test(start_paused = true)]
async fn unread_data_holds_up_only_its_own_stream() {
    let flood = |stream, frames| {
        let data = frame(DATA, 0, stream, &[0; 16_384]).repeat(frames);
        [frame(HEADERS, END_HEADERS, stream, &call_fields("Never")), data].concat()
    };
    let (served, mut pipe, mut heard) = after(&flood(1, 65)).await;
    let flow_control = Reason::FlowControl as u32;
    assert_eq!((heard.streams[&1].reset, heard.goaways.len()), (Some(flow_control), 0));
    heard.after(&mut pipe, &[3, 5, 7, 9, 11].map(|stream| flood(stream, 64)).concat()).await;
    heard.after(&mut pipe, &call(13, "One")).await;
    assert!(heard.streams[&13].has_ended && heard.goaways.is_empty());
    assert!(served.transport.memory_load().used >= 5 << 20);
}

#[tokio::test(start_paused = true)]
async fn stop_takes_calls_until_the_client_has_seen_it() {
    let (served, mut pipe, mut heard) = after(&call(1, "Never")).await;
    served.stop.send_replace(true);
    heard.after(&mut pipe, &[]).await;
    let pong = frame(PING, ACK, 0, &heard.others.pop().unwrap().2);
    heard.after(&mut pipe, &[call(3, "One"), pong, call(5, "One")].concat()).await;
    assert_eq!(heard.goaways, [(U31_MAX, 0), (3, 0)]);
    assert!(heard.streams[&3].has_ended && !served.task.is_finished());
    assert_eq!(heard.streams[&5].reset, Some(Reason::RefusedStream as u32));
    heard.after(&mut pipe, &frame(PING, 0, 0, &[])).await;
    assert_eq!(heard.goaways[2], (3, Reason::FrameSize as u32));
}

#[tokio::test(start_paused = true)]
async fn remembered_heads_are_charged() {
    let request = |stream: u32| {
        let fields = (0..45).flat_map(|number| field(0, &format!("{stream}-{number}"), ""));
        let block: Vec<_> = [0x82, 0x86, 0x84].into_iter().chain(fields).collect();
        frame(HEADERS, END_HEADERS | END_STREAM, stream, &block)
    };
    let (served, _pipe, _) = after(&[1, 3, 5, 7, 9, 11, 13, 15].map(request).concat()).await;
    assert!(served.transport.memory_load().used >= 48 << 10);
}

/// Stands for TLS, under which a client can send records without data for ever.
#[tokio::test]
async fn read_that_yields_no_data_lets_other_tasks_run() {
    struct Discarding(tokio::io::Repeat);
    impl AsyncRead for Discarding {
        fn poll_read(
            mut self: Pin<&mut Self>,
            cx: &mut Context<'_>,
            _: &mut ReadBuf<'_>,
        ) -> Poll<std::io::Result<()>> {
            for _ in 0..10_000 {
                ready!(Pin::new(&mut self.0).poll_read(cx, &mut ReadBuf::new(&mut [0])))?;
            }
            Poll::Ready(Err(std::io::Error::other("the read was never interrupted")))
        }
    }
    let input = Cursor::new(greeting()).chain(Discarding(tokio::io::repeat(0)));
    let socket = tokio::io::join(input, tokio::io::sink());
    let served = Served::over(TransportLimits::default(), socket);
    for _ in 0..5 {
        tokio::task::yield_now().await;
    }
    assert!(served.transport.metrics.sent_bytes.get() > 0 && !served.task.is_finished());
}
