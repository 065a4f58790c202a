//! Checks the server's frames against the protocol, and against what the client has said.

use bytes::{Buf, Bytes, BytesMut};
use loona_hpack::Decoder;
use prost::Message;

use crate::{
    frame::*,
    head::{self, BadHead, Fields},
    said::{CONNECTION_WINDOW, Call, Said},
    service::{Behaviour, LARGE},
};

pub(crate) struct Heard {
    pub(crate) bytes: usize,
    frames: usize,
    rest: BytesMut,
    block: Option<(Frame, Vec<u8>)>,
    decoder: Decoder<'static>,
    /// The client's settings, as far as the server has acknowledged them.
    initial_window: i64,
    frame_bytes_max: usize,
    table_bytes: usize,
    /// The next block must make the table smaller.
    owes_resize: bool,
    /// The last stream and the code of the last GOAWAY.
    goaway: Option<(u32, u32)>,
}

impl Default for Heard {
    fn default() -> Self {
        Self {
            bytes: 0,
            frames: 0,
            rest: BytesMut::new(),
            block: None,
            decoder: Decoder::new(),
            initial_window: DEFAULT_WINDOW,
            frame_bytes_max: FRAME_BYTES,
            table_bytes: 4096,
            owes_resize: false,
            goaway: None,
        }
    }
}

impl Heard {
    pub(crate) fn take(&mut self, bytes: &[u8], said: &mut Said) {
        self.bytes += bytes.len();
        self.rest.extend_from_slice(bytes);
        while let Some(frame) = Frame::take(&mut self.rest) {
            self.frames += 1;
            self.frame(frame, said);
        }
    }

    /// For a connection that is open, and whose client holds nothing up.
    pub(crate) fn assert_nothing_is_owed(&self, said: &Said) {
        self.assert_calls_are_over(said, U31_MAX);
        assert!(said.unanswered.is_empty(), "not acknowledged: {:?}", said.unanswered);
        assert_eq!(self.goaway.map(|it| it.1), said.has_left.then_some(NO_ERROR));
        // The server may keep back half as much as is open.
        assert!(said.own_window >= CONNECTION_WINDOW * 2 / 3, "a part of the window is lost");
    }

    /// For a connection that the server has closed though its client did nothing wrong.
    pub(crate) fn assert_graceful_end(&self, said: &Said) {
        let Some((last, NO_ERROR)) = self.goaway.filter(|_| said.has_left) else {
            panic!("closed without cause: {:?}", self.goaway)
        };
        self.assert_calls_are_over(said, last);
    }

    fn assert_calls_are_over(&self, said: &Said, last: u32) {
        assert!(self.rest.is_empty() && self.block.is_none(), "the output ends halfway");
        for (id, call) in said.calls.range(..=last) {
            assert!(call.is_over(), "stream {id} was forgotten: {:?}", call.head);
        }
    }

    fn frame(&mut self, frame: Frame, said: &mut Said) {
        let Frame { kind, stream, flags, .. } = frame;
        let len = frame.payload.len();
        assert!(len <= self.frame_bytes_max, "a frame of {len} bytes");
        assert!(self.goaway.is_none_or(|it| it.1 == NO_ERROR), "a frame after an error");
        assert_eq!(self.frames == 1, (kind, flags) == (SETTINGS, 0), "settings come first");
        let continued = self.block.as_ref().map(|it| it.0.stream);
        assert_eq!(continued, (kind == CONTINUATION).then_some(stream), "a broken header block");
        match (kind, flags, stream, len) {
            (SETTINGS, 0, 0, _) | (PING, 0, 0, 8) => {}
            (SETTINGS, ACK, 0, 0) | (PING, ACK, 0, 8) => self.acknowledgement(&frame, said),
            (GOAWAY, 0, 0, 8..) => self.go_away(frame.word(0), frame.word(4), said),
            (WINDOW_UPDATE, 0, 0, 4) if self.frames == 2 => {
                assert_eq!(DEFAULT_WINDOW + i64::from(frame.word(0)), CONNECTION_WINDOW);
            }
            (WINDOW_UPDATE, 0, 0, 4) => {
                said.own_window += i64::from(frame.word(0));
                assert!(frame.word(0) > 0 && said.own_window <= CONNECTION_WINDOW);
            }
            (WINDOW_UPDATE, 0, _, 4) => {
                assert!((1..=U31_MAX).contains(&frame.word(0)));
                open(said, stream).own_window += i64::from(frame.word(0));
            }
            (RST_STREAM, 0, _, 4) => self.reset(stream, frame.word(0), said),
            (DATA, 0 | END_STREAM, ..) => self.data(&frame, said),
            (HEADERS | CONTINUATION, ..) if flags & !(END_STREAM | END_HEADERS) == 0 => {
                let (first, mut block) = self.block.take().unwrap_or((frame.clone(), Vec::new()));
                block.extend_from_slice(&frame.payload);
                if frame.has(END_HEADERS) {
                    let fields = self.decode(&block);
                    headers(open(said, stream), &fields, first.has(END_STREAM));
                } else {
                    self.block = Some((first, block));
                }
            }
            _ => panic!("an invalid frame: {frame:?}"),
        }
    }

    fn acknowledgement(&mut self, frame: &Frame, said: &mut Said) {
        let asked = said.unanswered.pop_front().expect("a frame to acknowledge");
        assert_eq!(frame.kind, asked.kind);
        if frame.kind == PING {
            return assert_eq!(frame.payload, asked.payload);
        }
        for (name, value) in asked.settings() {
            match name {
                INITIAL_WINDOW_SIZE => self.initial_window = value.into(),
                MAX_FRAME_SIZE => self.frame_bytes_max = value as usize,
                HEADER_TABLE_SIZE => {
                    self.owes_resize |= (value as usize) < self.table_bytes;
                    self.decoder.set_max_allowed_table_size(value as usize);
                }
                _ => {}
            }
        }
    }

    fn go_away(&mut self, last: u32, code: u32, said: &Said) {
        assert!(self.goaway.is_none_or(|it| last <= it.0), "the last stream has risen");
        let has_cause = said.violation.is_some() || said.may_exceed_limit() || said.may_be_cut_off;
        assert!(code == NO_ERROR || has_cause, "error {code} without cause");
        // The client would repeat such a call.
        let mut later = said.calls.range(last + 1..);
        assert!(later.all(|(_, it)| !it.reply.has_head), "an answered call is disowned");
        self.goaway = Some((last, code));
    }

    fn reset(&self, stream: u32, code: u32, said: &mut Said) {
        let may_refuse = said.calls.range(..stream).count() >= said.streams_max
            || self.goaway.is_some_and(|it| stream > it.0);
        let call = open(said, stream);
        let may_give_up = |it: &head::Head| it.behaviour == Behaviour::Panic || it.has_timeout;
        let has_cause = match code {
            NO_ERROR => call.reply.has_ended,
            REFUSED_STREAM => may_refuse && !call.reply.has_head,
            INTERNAL_ERROR => call.head.as_ref().is_ok_and(may_give_up),
            PROTOCOL_ERROR => call.is_spoiled,
            _ => call.is_spoiled && !matches!(call.head, Err(BadHead::Malformed)),
        };
        assert!(has_cause, "stream {stream} is reset with {code}: {:?}", call.head);
        call.reply.is_reset = true;
    }

    fn data(&self, frame: &Frame, said: &mut Said) {
        let len = frame.payload.len();
        said.window -= len as i64;
        assert!(said.window >= 0, "data beyond the connection's window");
        let call = open(said, frame.stream);
        call.credit -= len as i64;
        assert!(
            len == 0 || self.initial_window + call.credit >= 0,
            "data beyond a stream's window"
        );
        assert!(call.reply.has_head && !call.reply.has_ended, "data outside a response");
        if let Some(expected) = expected_body(call) {
            let mut expected = expected;
            let mut data = &*frame.payload;
            expected.advance(call.reply.bytes);
            while !data.is_empty() {
                let part = data.split_off(..data.len().min(expected.chunk().len())).unwrap();
                assert!(!part.is_empty() && expected.chunk().starts_with(part), "a wrong body");
                expected.advance(part.len());
            }
        } else {
            call.reply.message.extend_from_slice(&frame.payload);
        }
        call.reply.bytes += len;
        if frame.has(END_STREAM) {
            end(call, &Fields::new());
        }
    }

    fn decode(&mut self, block: &[u8]) -> Fields {
        let resizes = matches!(block.first(), Some(0x20..0x40));
        assert!(resizes || !self.owes_resize, "the table exceeds the client's limit");
        self.owes_resize = false;
        if block.first() == Some(&0x20) {
            self.table_bytes = 0;
        }
        head::decode(&mut self.decoder, block).expect("a valid block").0
    }
}

/// A stream that the client has begun, and that the server has not reset.
fn open(said: &mut Said, stream: u32) -> &mut Call {
    let call = said.calls.get_mut(&stream).expect("a frame only on a stream that has begun");
    assert!(!call.reply.is_reset, "a frame after a reset");
    call
}

fn values<'a>(fields: &'a Fields, name: &'a str) -> impl Iterator<Item = &'a [u8]> {
    fields.iter().filter(move |it| it.0 == name.as_bytes()).map(|it| &*it.1)
}

fn headers(call: &mut Call, fields: &Fields, ends: bool) {
    assert!(!call.reply.has_ended, "headers after the end");
    let pseudo = fields.iter().filter(|it| it.0.starts_with(b":")).count();
    if values(fields, ":status").eq([b"100"]) {
        return assert!(!ends && !call.reply.has_head, "a misplaced interim response");
    }
    if std::mem::replace(&mut call.reply.has_head, true) {
        assert!(ends && pseudo == 0, "invalid trailers");
    } else {
        let status = match &call.head {
            Ok(head) if head.lacks_post => "405",
            Ok(_) => "200",
            Err(BadHead::TooLarge) => "431",
            Err(BadHead::Malformed) => panic!("a malformed request is answered"),
        };
        assert_eq!((pseudo, &fields[0]), (1, &(b":status".to_vec(), status.into())));
        let length = values(fields, "content-length").next();
        call.reply.content_length = length.map(|it| str::from_utf8(it).unwrap().parse().unwrap());
        if let Some(head) = call.head.as_ref().ok().filter(|it| it.behaviour == Behaviour::Early) {
            assert!(values(fields, "x").eq(head.mirrored.iter().map(|it| it.as_bytes())));
        }
    }
    if ends {
        end(call, fields);
    }
}

/// The response's body, as far as the request is known. `None` for gRPC.
fn expected_body(call: &Call) -> Option<impl Buf> {
    let nothing = &[][..];
    let (first, second) = match &call.head {
        Ok(head) if !head.wants_no_body => match head.behaviour {
            Behaviour::Whole | Behaviour::Late | Behaviour::Stream => {
                (&*head.description, &*call.body)
            }
            Behaviour::Early => (&*head.description, nothing),
            Behaviour::Large => (&LARGE[..], nothing),
            Behaviour::Never | Behaviour::Panic => panic!("a response without a handler's"),
            Behaviour::Unary | Behaviour::OtherCall => return None,
        },
        _ => (nothing, nothing),
    };
    Some(first.chain(second))
}

/// `fields` are those of the block that ends the response.
fn end(call: &mut Call, fields: &Fields) {
    call.reply.has_ended = true;
    let Some(head) = call.head.as_ref().ok().filter(|it| !it.wants_no_body) else { return };
    let reply = &call.reply;
    assert!(reply.content_length.is_none_or(|it| it == reply.bytes), "a wrong content-length");
    if let Some(expected) = expected_body(call) {
        assert_eq!(reply.bytes, expected.remaining(), "the body is cut short");
        let reads_all = !matches!(head.behaviour, Behaviour::Early | Behaviour::Large);
        return assert!(call.has_ended || !reads_all, "a part of a request passes for the whole");
    }
    let status = values(fields, "grpc-status").next().expect("a call ends with a status");
    if let (Behaviour::Unary, b"0", [0, rest @ ..]) = (head.behaviour, status, &*call.body) {
        let message = &rest[4..][..(&rest[..4]).get_u32() as usize];
        assert_eq!(reply.message, grpc_message(message), "a wrong message");
    }
}

/// A message of gRPC whose only field is `bytes`.
pub(crate) fn grpc_message(bytes: &[u8]) -> Vec<u8> {
    let encoded = Bytes::copy_from_slice(bytes).encode_to_vec();
    [&[0][..], &(encoded.len() as u32).to_be_bytes(), &encoded].concat()
}
