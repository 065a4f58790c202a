//! The same frames go to this server and to one on the crate `h2`. Both must make the same requests
//! of them, and refuse the same ones.

use bytes::Bytes;
use fastrand::Rng;
use http::Response;
use tokio::io::{DuplexStream, duplex};

use super::{
    Served, describe,
    wire::{Heard, field, frame, greeting},
};
use crate::{
    TransportLimits,
    server::http2::frame::{
        ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, GOAWAY, HAS_PRIORITY, HEADERS, PADDED,
        PING, PRIORITY, PUSH_PROMISE, RST_STREAM, SETTINGS, WINDOW_UPDATE,
    },
};

const PIPE_BYTES: usize = 1 << 20;

async fn serve_with_h2(socket: DuplexStream) {
    let Ok(mut connection) = h2::server::handshake(socket).await else { return };
    while let Some(Ok((request, mut reply))) = connection.accept().await {
        tokio::spawn(async move {
            let (head, mut stream) = request.into_parts();
            let mut body = Vec::new();
            while let Some(data) = stream.data().await {
                body.extend(data?);
            }
            stream.trailers().await?;
            let text: Bytes = describe(&head, &body);
            reply.send_response(Response::new(()), false)?.send_data(text, true)
        });
    }
}

/// The fields of a request, which is malformed one time in four.
fn fields(random: &mut Rng, body_len: usize) -> Vec<(&'static str, String)> {
    let mut pick = |values: &[&str]| (*random.choice(values).unwrap()).to_owned();
    let mut fields = vec![
        (":method", pick(&["GET", "POST", "PATCH"])),
        (":scheme", pick(&["http", "https"])),
        (":path", pick(&["/", "/a/b?c=d", "/%20"])),
        (":authority", pick(&["x", "db:2379", "[::1]:1"])),
    ];
    random.shuffle(&mut fields);
    for _ in 0..random.usize(..5) {
        let len = *random.choice(&[0, 1, 1, 30, 200, 1500]).unwrap();
        let name = *random.choice(&["a", "b", "user-agent", "token"]).unwrap();
        fields.push((name, random.char('a'..='b').to_string().repeat(len)));
    }
    let last = fields.len();
    let mut insert = |at, name, value: &str| fields.insert(at, (name, value.to_owned()));
    match random.usize(..28) {
        0 => insert(last, "connection", "close"),
        1 => insert(last, "te", "gzip"),
        2 => insert(0, ":path", "/again"),
        3 => insert(0, "early", "x"),
        4 => insert(last, "content-length", &(body_len + 1).to_string()),
        5 => insert(last, "content-length", "many"),
        6 => {
            let missing = *random.choice(&[":method", ":scheme"]).unwrap();
            fields.retain(|(name, _)| *name != missing);
        }
        7..10 => insert(last, "content-length", &body_len.to_string()),
        10..13 => insert(last, "te", "trailers"),
        _ => {}
    }
    fields
}

/// Encodes fields, and names those in the table by their index.
#[derive(Default)]
struct Table(Vec<(&'static str, String)>);

impl Table {
    fn encode(&mut self, random: &mut Rng, fields: Vec<(&'static str, String)>) -> Vec<u8> {
        let mut block = Vec::new();
        for (name, value) in fields {
            let age = self.0.iter().position(|it| it.0 == name && it.1 == value);
            if let Some(age) = age.filter(|age| *age < 60) {
                block.push(0x80 | u8::try_from(62 + age).unwrap());
                continue;
            }
            let kind = *random.choice(&[0x00, 0x10, 0x40, 0x40]).unwrap();
            block.extend(field(kind, name, &value));
            if kind == 0x40 {
                self.0.insert(0, (name, value));
                while self.0.iter().map(|it| it.0.len() + it.1.len() + 32).sum::<usize>() > 4096 {
                    self.0.pop();
                }
            }
        }
        block
    }
}

fn maybe_padded(random: &mut Rng, kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    if random.usize(..4) > 0 {
        return frame(kind, flags, stream, payload);
    }
    let padding = random.u8(..);
    frame(kind, flags | PADDED, stream, &[&[padding], payload, &vec![0; padding.into()]].concat())
}

/// The frames of a request. Those of its header block are one item.
fn request(random: &mut Rng, table: &mut Table, stream: u32) -> Vec<Vec<u8>> {
    let pieces: Vec<Vec<u8>> = (0..random.usize(..4))
        .map(|_| vec![random.u8(..); *random.choice(&[0, 1, 9, 700, 1500]).unwrap()])
        .collect();
    let fields = fields(random, pieces.iter().map(Vec::len).sum());
    // `h2` stops decoding a malformed block at the end of the frame, and then loses its table.
    let is_plain = fields.iter().skip(4).all(|it| it.0.len() == 1) && fields[0].0.starts_with(':');
    let block = table.encode(random, fields);
    let cut = if is_plain && random.bool() { random.usize(..=block.len()) } else { block.len() };
    let (first, rest) = block.split_at(cut);
    let has_trailers = random.usize(..5) == 0;
    let ends = |is_last: bool| if is_last && !has_trailers { END_STREAM } else { 0 };
    let (flag, priority): (u8, &[u8]) =
        if random.bool() { (HAS_PRIORITY, &[0; 5]) } else { (0, &[]) };
    let flags = ends(pieces.is_empty()) | flag | if rest.is_empty() { END_HEADERS } else { 0 };
    let mut frames =
        vec![maybe_padded(random, HEADERS, flags, stream, &[priority, first].concat())];
    if !rest.is_empty() {
        frames[0].extend(frame(CONTINUATION, END_HEADERS, stream, rest));
    }
    for (at, piece) in pieces.iter().enumerate() {
        frames.push(maybe_padded(random, DATA, ends(at + 1 == pieces.len()), stream, piece));
    }
    if has_trailers {
        frames.push(frame(HEADERS, END_HEADERS | END_STREAM, stream, &field(0, "done", "yes")));
    }
    frames
}

/// A frame that changes no request.
fn noise(random: &mut Rng) -> Vec<u8> {
    match random.usize(..5) {
        0 => frame(PING, 0, 0, &random.u64(..).to_be_bytes()),
        1 => frame(SETTINGS, 0, 0, &[0, 0x77, 1, 2, 3, 4]),
        2 => frame(PRIORITY, 0, 999, &[0; 5]),
        3 => frame(WINDOW_UPDATE, 0, 0, &[0, 0, 1, 0]),
        _ => frame(0x55, 0xff, random.u32(..9), b"unknown"),
    }
}

/// What both servers have said after `steps`, each of which they get when they are idle.
async fn both(steps: &[Vec<u8>]) -> [Heard; 2] {
    let (_served, mut ours) = Served::start(TransportLimits::default(), PIPE_BYTES);
    let (mut theirs, socket) = duplex(PIPE_BYTES);
    tokio::spawn(serve_with_h2(socket));
    let mut heard = [Heard::default(), Heard::default()];
    for step in [greeting()].iter().chain(steps) {
        heard[0].after(&mut ours, step).await;
        heard[1].after(&mut theirs, step).await;
    }
    heard
}

#[tokio::test(start_paused = true)]
async fn requests_are_read_and_refused_as_h2_does() {
    let mut answered = 0;
    let mut refused = 0;
    for seed in 0..60 {
        let random = &mut Rng::with_seed(seed);
        let mut table = Table::default();
        let mut waiting: Vec<Vec<Vec<u8>>> = Vec::new();
        let mut said = Vec::new();
        let mut streams = (1..24).step_by(2).peekable();
        while streams.peek().is_some() || !waiting.is_empty() {
            if let Some(stream) = streams.next_if(|_| waiting.is_empty() || random.bool()) {
                let mut frames = request(random, &mut table, stream);
                said.extend(frames.remove(0));
                waiting.push(frames);
            } else if random.usize(..4) == 0 {
                said.extend(noise(random));
            } else {
                let at = random.usize(..waiting.len());
                said.extend(waiting[at].remove(0));
            }
            waiting.retain(|frames| !frames.is_empty());
        }
        let step = *random.choice(&[97, 1000, said.len()]).unwrap();
        let steps: Vec<_> = said.chunks(step).map(<[u8]>::to_vec).collect();
        let [ours, theirs] = both(&steps).await.map(|heard| {
            let acks = heard.others.iter().filter(|it| it.1 == ACK).cloned().collect::<Vec<_>>();
            let replies = heard.streams.into_iter().map(|(stream, it)| {
                (stream, it.has_ended.then(|| it.body.escape_ascii().to_string()))
            });
            (heard.goaways, acks, replies.collect::<Vec<_>>())
        });
        assert_eq!(ours, theirs, "seed {seed}");
        answered += ours.2.iter().filter(|it| it.1.is_some()).count();
        refused += ours.2.iter().filter(|it| it.1.is_none()).count();
    }
    assert!(answered > 400 && refused > 100, "{answered} and {refused}");
}

#[tokio::test(start_paused = true)]
async fn violations_close_the_connection_as_with_h2() {
    let begun = frame(HEADERS, 0, 1, &[0x82]);
    for (what, said) in [
        ("data without a stream", frame(DATA, 0, 0, b"x")),
        ("data of an idle stream", frame(DATA, 0, 1, b"x")),
        ("an even stream", frame(HEADERS, END_HEADERS, 2, &[0x82, 0x86, 0x84])),
        ("an index beyond the table", frame(HEADERS, END_HEADERS, 1, &[0xbe])),
        ("too much padding", frame(HEADERS, END_HEADERS | PADDED, 1, &[9, 0x82])),
        ("an interrupted block", [&begun[..], &frame(PING, 0, 0, &[0; 8])].concat()),
        ("another's block", [&begun[..], &frame(CONTINUATION, END_HEADERS, 3, &[])].concat()),
        ("a stray continuation", frame(CONTINUATION, END_HEADERS, 1, &[0x82])),
        ("a large frame", frame(0x55, 0, 0, &vec![0; 16_385])),
        ("a short priority", frame(PRIORITY, 0, 1, &[0; 4])),
        ("a short ping", frame(PING, 0, 0, &[0; 7])),
        ("a stream's ping", frame(PING, 0, 1, &[0; 8])),
        ("a short reset", frame(RST_STREAM, 0, 1, &[0; 3])),
        ("a reset of no stream", frame(RST_STREAM, 0, 0, &[0; 4])),
        ("half a setting", frame(SETTINGS, 0, 0, &[0; 3])),
        ("settings in an ack", frame(SETTINGS, ACK, 0, &[0; 6])),
        ("a large initial window", frame(SETTINGS, 0, 0, &[0, 4, 0x80, 0, 0, 0])),
        ("small frames", frame(SETTINGS, 0, 0, &[0, 5, 0, 0, 0, 1])),
        ("a third way to push", frame(SETTINGS, 0, 0, &[0, 2, 0, 0, 0, 2])),
        ("an empty update", frame(WINDOW_UPDATE, 0, 0, &[0; 4])),
        ("a large window", frame(WINDOW_UPDATE, 0, 0, &[0x7f, 0, 0, 0])),
        ("a short goaway", frame(GOAWAY, 0, 0, &[0; 7])),
        ("a push", frame(PUSH_PROMISE, END_HEADERS, 1, &[0, 0, 0, 2, 0x82])),
    ] {
        for (server, heard) in ["ours", "h2"].into_iter().zip(both(&[said]).await) {
            assert!(matches!(heard.goaways[..], [(_, 1..)]), "{what}, {server}: {heard:?}");
        }
    }
}

/// The fuzzers `http2_server` and `client_conversation` do this for longer.
#[tokio::test(start_paused = true)]
async fn damaged_frames_leave_nothing_behind() {
    for seed in 0..300 {
        let random = &mut Rng::with_seed(seed);
        let mut table = Table::default();
        let frames = [1, 3, 5].into_iter().flat_map(|stream| request(random, &mut table, stream));
        let mut frames: Vec<_> = frames.collect();
        for _ in 0..3 {
            let at = random.usize(..frames.len());
            let byte = random.usize(..frames[at].len().min(24));
            frames[at][byte] ^= 1 << random.u8(..8);
        }
        let (served, mut pipe) = Served::start(TransportLimits::default(), PIPE_BYTES);
        Heard::default().after(&mut pipe, &[greeting(), frames.concat()].concat()).await;
        drop(pipe);
        served.task.await.unwrap();
        assert_eq!(served.transport.memory_load().used, 0, "seed {seed}");
    }
}
