//! A client that writes and reads frames by hand.

use std::collections::BTreeMap;

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream},
    time::timeout,
};

use super::MOMENT;
use crate::server::{
    http2::{
        frame::{
            DATA, END_HEADERS, END_STREAM, FrameHead, GOAWAY, HEAD_BYTES, HEADERS, RST_STREAM,
            SETTINGS, WINDOW_UPDATE,
        },
        hpack::Decoder,
    },
    protocol_detect::PREFACE,
};

pub(super) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&FrameHead { len: payload.len(), kind, flags, stream }.bytes(), payload].concat()
}

/// The preface of a client whose windows never close.
pub(super) fn greeting() -> Vec<u8> {
    let settings = frame(SETTINGS, 0, 0, &[0, 4, 0x3f, 0, 0, 0]);
    [PREFACE, &settings, &frame(WINDOW_UPDATE, 0, 0, &[0x3f, 0, 0, 0])].concat()
}

/// A literal field, which enters the table if `kind` is `0x40`.
pub(super) fn field(kind: u8, name: &str, value: &str) -> Vec<u8> {
    let mut out = vec![kind];
    for text in [name, value] {
        out.push(u8::try_from(text.len().min(127)).unwrap());
        if let Some(rest) = text.len().checked_sub(127) {
            out.extend([0x80 | (rest & 0x7f), rest >> 7].map(|it| u8::try_from(it).unwrap()));
        }
        out.extend(text.as_bytes());
    }
    out
}

/// The fields of a gRPC call of a method of [`Echo`](super::Echo).
pub(super) fn call_fields(method: &str) -> Vec<u8> {
    let path = field(0, ":path", &format!("/t.Echo/{method}"));
    [&[0x83, 0x86][..], &path, &field(0, "content-type", "application/grpc")].concat()
}

/// A whole call with an empty message.
pub(super) fn call(stream: u32, method: &str) -> Vec<u8> {
    let headers = frame(HEADERS, END_HEADERS, stream, &call_fields(method));
    [headers, frame(DATA, END_STREAM, stream, &[0; 5])].concat()
}

/// The server's frames so far.
#[derive(Debug, Default)]
pub(super) struct Heard {
    pub(super) streams: BTreeMap<u32, Reply>,
    /// The last stream and the code of each GOAWAY.
    pub(super) goaways: Vec<(u32, u32)>,
    /// The text of the last GOAWAY.
    pub(super) reason: String,
    /// Whether the server has shut its side down.
    pub(super) is_closed: bool,
    /// The type, flags and payload of the other frames.
    pub(super) others: Vec<(u8, u8, Vec<u8>)>,
    /// The sum of the window updates of each stream, and of the connection as stream 0.
    pub(super) credit: BTreeMap<u32, usize>,
    decoder: Decoder,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Reply {
    pub(super) fields: Vec<String>,
    pub(super) body: Vec<u8>,
    pub(super) has_ended: bool,
    pub(super) reset: Option<u32>,
}

impl Heard {
    /// Writes `said`, and reads until the server is idle or has closed.
    pub(super) async fn after(&mut self, pipe: &mut DuplexStream, said: &[u8]) {
        // The server may have closed the connection.
        let _ = pipe.write_all(said).await;
        let mut read = Vec::new();
        self.is_closed = timeout(MOMENT, pipe.read_to_end(&mut read)).await.is_ok();
        let mut rest = read.as_slice();
        while let Some(head) = FrameHead::read(rest) {
            let payload = &rest.split_off(..HEAD_BYTES + head.len).unwrap()[HEAD_BYTES..];
            self.take(head, payload);
        }
        assert!(rest.is_empty());
    }

    fn take(&mut self, head: FrameHead, payload: &[u8]) {
        let word = |at: usize| u32::from_be_bytes(payload[at..at + 4].try_into().unwrap());
        if head.kind == WINDOW_UPDATE {
            *self.credit.entry(head.stream).or_default() += word(0) as usize;
        }
        match head.kind {
            GOAWAY => {
                self.reason = payload[8..].escape_ascii().to_string();
                return self.goaways.push((word(0), word(4)));
            }
            DATA | HEADERS | RST_STREAM => {}
            kind => return self.others.push((kind, head.flags, payload.to_vec())),
        }
        let reply = self.streams.entry(head.stream).or_default();
        if head.kind == RST_STREAM {
            reply.reset.get_or_insert(word(0));
            return;
        }
        assert!(!reply.has_ended && reply.reset.is_none(), "a frame after the end: {head:?}");
        reply.has_ended = head.has(END_STREAM);
        if head.kind == DATA {
            return reply.body.extend(payload);
        }
        let note = |name: &[u8], value: &[u8]| {
            reply.fields.push(format!("{}={}", name.escape_ascii(), value.escape_ascii()));
            Some(())
        };
        self.decoder.decode(payload, note).unwrap();
    }
}
