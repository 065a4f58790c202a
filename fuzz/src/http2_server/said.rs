//! What the client's bytes mean: its calls, its windows, and its first fatal error.
//!
//! Source: RFC 9113, 5 and 6.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use loona_hpack::Decoder;
use quorate_rpc::TransportLimits;

use crate::{
    frame::*,
    head::{self, BadHead, Head, LIST_BYTES_MAX},
};

/// The server's window for a stream.
const STREAM_WINDOW: i64 = 1 << 20;
/// The server's window for a connection.
pub(crate) const CONNECTION_WINDOW: i64 = 4 << 20;
/// The server takes this many pings at once.
const PINGS_MAX: usize = 32;

type Checked = Result<(), &'static str>;

pub(crate) struct Said {
    pub(crate) bytes: usize,
    /// Nothing after it is looked at.
    pub(crate) violation: Option<&'static str>,
    pub(crate) calls: BTreeMap<u32, Call>,
    /// The data that the server may send.
    pub(crate) window: i64,
    /// The data that the client may send.
    pub(crate) own_window: i64,
    /// The SETTINGS and PING frames that are not acknowledged.
    pub(crate) unanswered: VecDeque<Frame>,
    pub(crate) has_left: bool,
    /// For how long the server may have waited for the first settings or a header block.
    pub(crate) owed_for: Duration,
    pub(crate) streams_max: usize,
    /// Whether a timeout or the memory budget may have closed the connection.
    pub(crate) may_be_cut_off: bool,
    /// Whether a second request has used a stream, which is fatal if the server had closed it.
    has_reused_stream: bool,
    /// Whether a window of the connection may have been exceeded, depending on frames under way.
    may_overflow: bool,
    pings: usize,
    errors: usize,
    errors_max: usize,
    has_settings: bool,
    /// The window of a new stream, by the last settings that were sent.
    initial_window: i64,
    rest: BytesMut,
    block: Option<(Frame, Vec<u8>)>,
    decoder: Decoder<'static>,
}

pub(crate) struct Call {
    pub(crate) head: Result<Head, BadHead>,
    pub(crate) body: Vec<u8>,
    pub(crate) has_ended: bool,
    /// The client has made an error for which the server may reset the stream.
    pub(crate) is_spoiled: bool,
    pub(crate) is_canceled: bool,
    /// The client's window updates, less the server's data.
    pub(crate) credit: i64,
    pub(crate) own_window: i64,
    pub(crate) reply: Reply,
}

/// The server's frames on one stream.
#[derive(Default)]
pub(crate) struct Reply {
    pub(crate) has_head: bool,
    pub(crate) content_length: Option<usize>,
    pub(crate) bytes: usize,
    /// Kept for unary calls only.
    pub(crate) message: Vec<u8>,
    pub(crate) has_ended: bool,
    pub(crate) is_reset: bool,
}

impl Call {
    pub(crate) fn is_over(&self) -> bool {
        self.is_canceled || self.reply.has_ended || self.reply.is_reset
    }

    /// Adds to the request. Returns whether that was right.
    fn add(&mut self, data: &[u8], ends: bool) -> bool {
        let len = (self.body.len() + data.len()) as u64;
        let announced = self.head.as_ref().ok().and_then(|it| it.content_length);
        if self.has_ended || announced.is_some_and(|it| len > it || (ends && len < it)) {
            return false;
        }
        self.body.extend_from_slice(data);
        self.has_ended = ends;
        true
    }
}

impl Said {
    pub(crate) fn new(limits: &TransportLimits) -> Self {
        let mut decoder = Decoder::new();
        decoder.set_max_allowed_table_size(4096);
        Self {
            bytes: 0,
            violation: None,
            calls: BTreeMap::new(),
            window: DEFAULT_WINDOW,
            own_window: CONNECTION_WINDOW,
            unanswered: VecDeque::new(),
            has_left: false,
            owed_for: Duration::ZERO,
            streams_max: limits.concurrent_streams_max as usize,
            may_be_cut_off: false,
            has_reused_stream: false,
            may_overflow: false,
            pings: 0,
            errors: 0,
            errors_max: limits.resets_max,
            has_settings: false,
            initial_window: DEFAULT_WINDOW,
            rest: BytesMut::new(),
            block: None,
            decoder,
        }
    }

    pub(crate) fn take(&mut self, bytes: &[u8]) {
        self.bytes += bytes.len();
        self.rest.extend_from_slice(bytes);
        while self.violation.is_none() {
            if Frame::announced(&self.rest).is_some_and(|len| len > FRAME_BYTES) {
                self.violation = Some("a frame that is too large");
            } else if let Some(frame) = Frame::take(&mut self.rest) {
                self.violation = self.frame(frame).err();
            } else {
                break;
            }
        }
    }

    pub(crate) fn pass(&mut self, time: Duration) {
        if !self.has_settings || self.block.is_some() || self.rest.get(3) == Some(&HEADERS) {
            // The runtime rounds each wait up.
            self.owed_for += time + Duration::from_millis(1);
        }
    }

    /// Whether the server may end the connection though no frame is wrong by itself.
    pub(crate) fn may_exceed_limit(&self) -> bool {
        self.may_overflow
            || self.has_reused_stream
            || self.pings > PINGS_MAX
            || self.errors > self.errors_max
    }

    /// Bytes that help to complete the frame or header block that is begun.
    pub(crate) fn completion(&self) -> Option<Vec<u8>> {
        if self.violation.is_some() {
            None
        } else if self.rest.is_empty() {
            self.block
                .as_ref()
                .map(|(first, _)| frame(CONTINUATION, END_HEADERS, first.stream, &[]))
        } else {
            Some(vec![0; HEAD_BYTES + Frame::announced(&self.rest).unwrap_or(0) - self.rest.len()])
        }
    }

    fn last_stream(&self) -> u32 {
        self.calls.last_key_value().map_or(0, |it| *it.0)
    }

    fn frame(&mut self, frame: Frame) -> Checked {
        let Frame { kind, stream, .. } = frame;
        let len = frame.payload.len();
        require(self.has_settings || (kind == SETTINGS && !frame.has(ACK)), "no first settings")?;
        let continued = self.block.as_ref().map(|it| it.0.stream);
        require(continued == (kind == CONTINUATION).then_some(stream), "a broken header block")?;
        let has_begun = stream % 2 == 1 && stream <= self.last_stream();
        let is_right = match kind {
            DATA => has_begun,
            HEADERS => stream % 2 == 1,
            PRIORITY => stream != 0 && len == 5,
            RST_STREAM => has_begun && len == 4,
            SETTINGS => stream == 0 && len % 6 == 0 && (len == 0 || !frame.has(ACK)),
            PUSH_PROMISE => false,
            PING => stream == 0 && len == 8,
            GOAWAY => stream == 0 && len >= 8,
            WINDOW_UPDATE => (stream == 0 || has_begun) && len == 4 && frame.word(0) & U31_MAX != 0,
            _ => true,
        };
        require(is_right, "a frame with a wrong stream or size")?;
        match kind {
            DATA => return self.data(&frame),
            HEADERS | CONTINUATION => return self.fragment(frame),
            SETTINGS if !frame.has(ACK) => return self.settings(frame),
            RST_STREAM => self.on_call(stream, |call| {
                call.is_canceled = true;
                true
            }),
            PING => {
                self.pings += 1;
                self.unanswered.extend(Some(frame).filter(|it| !it.has(ACK)));
            }
            GOAWAY => self.has_left = true,
            WINDOW_UPDATE if stream == 0 => {
                self.window += i64::from(frame.word(0) & U31_MAX);
                self.may_overflow |= self.window > U31_MAX.into();
            }
            WINDOW_UPDATE => self.widen(stream, frame.word(0) & U31_MAX),
            _ => {}
        }
        Ok(())
    }

    /// `change` returns whether the frame was right for the call.
    fn on_call(&mut self, stream: u32, change: impl FnOnce(&mut Call) -> bool) {
        if let Some(call) = self.calls.get_mut(&stream)
            && !change(call)
        {
            call.is_spoiled = true;
            self.errors += 1;
        }
    }

    fn widen(&mut self, stream: u32, increment: u32) {
        let initial = self.initial_window;
        self.on_call(stream, |call| {
            call.credit += i64::from(increment);
            initial + call.credit <= U31_MAX.into()
        });
    }

    fn settings(&mut self, frame: Frame) -> Checked {
        for (name, value) in frame.settings() {
            let is_right = match name {
                ENABLE_PUSH => value <= 1,
                INITIAL_WINDOW_SIZE => {
                    self.initial_window = value.into();
                    value <= U31_MAX
                }
                MAX_FRAME_SIZE => (1 << 14..1 << 24).contains(&value),
                _ => true,
            };
            require(is_right, "a bad setting")?;
        }
        self.has_settings = true;
        self.unanswered.push_back(frame);
        Ok(())
    }

    fn data(&mut self, frame: &Frame) -> Checked {
        let data = unpadded(frame)?;
        let len = frame.payload.len() as i64;
        self.own_window -= len;
        self.may_overflow |= self.own_window < 0;
        self.on_call(frame.stream, |call| {
            call.own_window -= len;
            call.add(&data, frame.has(END_STREAM)) && call.own_window >= 0
        });
        Ok(())
    }

    fn fragment(&mut self, frame: Frame) -> Checked {
        let is_last = frame.has(END_HEADERS);
        let (first, block) = if let Some((first, mut block)) = self.block.take() {
            block.extend_from_slice(&frame.payload);
            (first, block)
        } else {
            let start = if frame.has(HAS_PRIORITY) { 5 } else { 0 };
            let block = unpadded(&frame)?.get(start..).ok_or("no room for a priority")?.to_vec();
            (frame, block)
        };
        require(block.len() <= LIST_BYTES_MAX, "a block that is too large")?;
        if !is_last {
            self.block = Some((first, block));
            return Ok(());
        }
        let (fields, bytes) = head::decode(&mut self.decoder, &block).ok_or("an invalid block")?;
        require(bytes <= 4 * LIST_BYTES_MAX, "a list that is far too large")?;
        let ends = first.has(END_STREAM);
        if first.stream <= self.last_stream() {
            let is_request =
                bytes <= LIST_BYTES_MAX && fields.iter().any(|it| it.0.starts_with(b":"));
            require(!is_request || self.calls.contains_key(&first.stream), "a lower stream id")?;
            self.has_reused_stream |= is_request;
            self.on_call(first.stream, |call| ends && !is_request && call.add(&[], true));
            return Ok(());
        }
        let head = match bytes {
            ..=LIST_BYTES_MAX => Head::of(&fields).ok_or(BadHead::Malformed),
            _ => Err(BadHead::TooLarge),
        };
        let call = Call {
            head,
            body: Vec::new(),
            has_ended: false,
            is_spoiled: false,
            is_canceled: false,
            credit: 0,
            own_window: STREAM_WINDOW,
            reply: Reply::default(),
        };
        self.calls.insert(first.stream, call);
        self.on_call(first.stream, |call| call.add(&[], ends) && call.head.is_ok());
        Ok(())
    }
}

fn unpadded(frame: &Frame) -> Result<Bytes, &'static str> {
    if !frame.has(PADDED) {
        return Ok(frame.payload.clone());
    }
    let len = frame.payload.len();
    let padding = frame.payload.first().map(|it| usize::from(*it)).filter(|it| *it < len);
    Ok(frame.payload.slice(1..len - padding.ok_or("too much padding")?))
}

fn require(holds: bool, violation: &'static str) -> Checked {
    if holds { Ok(()) } else { Err(violation) }
}
