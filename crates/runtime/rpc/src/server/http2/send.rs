//! Responses as frames, within the client's windows.
//!
//! A call holds at most one piece of its body, and asks for the next when that is in the output.
//! The output takes data only up to a limit, so a client that does not read stops the bodies.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header::CONTENT_LENGTH};
use hyper::body::Body;

use super::{
    frame::{DATA, DEFAULT_WINDOW_BYTES, END_STREAM, FRAME_BYTES_MAX},
    hpack::Encoder,
    output::Output,
    stream::{Phase, Stream},
};
use crate::{
    ReplyBody,
    admission::{Charge, SMALL_BYTES},
    grpc::{
        Answer, Segments,
        deadline::{Deadline, Timer},
    },
    spread::CallWeight,
};

/// The output takes no more data when it holds this much.
pub(super) const OUTPUT_BYTES_MAX: usize = 256 << 10;
/// The data that a call sends before the other calls of its connection have their turn.
const SHARE_BYTES: usize = 64 << 10;
/// A piece counts as at least this much of a share, since it had to be made.
const PIECE_BYTES_MIN: usize = 512;

/// The sending half of a connection.
#[derive(Debug)]
pub(super) struct Sender {
    pub(super) output: Output,
    pub(super) encoder: Encoder,
    /// The client's window for the connection.
    pub(super) window: i64,
    /// The client's initial window for each stream.
    pub(super) stream_window: i64,
    pub(super) frame_bytes_max: usize,
    pub(super) weight: CallWeight,
}

/// A response whose head is sent.
pub(super) struct Sending {
    body: ReplyBody,
    /// The part of the last piece that is not in the output.
    piece: Bytes,
    /// The charge for the piece of a streamed body. A buffered body is charged to its call.
    pub(super) piece_charge: Option<Charge>,
    /// A body is not polled while its piece waits, so it can't see its deadline.
    timer: Timer,
    sent_bytes: usize,
}

/// The outcome of a call's poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// Its waker is woken when it can go on.
    Pending,
    /// It needs a turn at the output.
    WantsTurn,
    Done,
    /// It is to be reset.
    GivenUp,
}

impl Sending {
    fn new(body: ReplyBody, deadline: Deadline) -> Self {
        Self {
            body,
            piece: Bytes::new(),
            piece_charge: None,
            timer: deadline.timer(),
            sent_bytes: 0,
        }
    }

    pub(super) fn has_data(&self) -> bool {
        !self.piece.is_empty()
    }

    /// `waiting`, unless the deadline has passed.
    fn wait(&mut self, cx: &mut Context<'_>, waiting: Progress) -> Progress {
        let timed_out = self.timer.poll(cx, |_| Poll::<()>::Pending).is_ready();
        if timed_out { Progress::GivenUp } else { waiting }
    }
}

impl Default for Sender {
    fn default() -> Self {
        Self {
            output: Output::default(),
            encoder: Encoder::default(),
            window: DEFAULT_WINDOW_BYTES.into(),
            stream_window: DEFAULT_WINDOW_BYTES.into(),
            frame_bytes_max: FRAME_BYTES_MAX,
            weight: CallWeight::default(),
        }
    }
}

impl Sender {
    /// Whether the connection can take data.
    pub(super) fn has_room(&self) -> bool {
        self.window > 0 && self.output.len() < OUTPUT_BYTES_MAX
    }

    /// Polls a call's handler, and sends what it can of the response. Without `has_turn` it sends
    /// no data, since other calls wait to.
    pub(super) fn poll_call(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut Stream,
        has_turn: bool,
    ) -> Progress {
        if let Phase::Handling(handler) = &mut stream.phase {
            let Poll::Ready(answer) = handler.poll(cx) else { return Progress::Pending };
            let sending = match answer {
                Answer::Message(message) => self.begin_message(stream, message, has_turn),
                Answer::Response(response) => self.begin_response(stream, *response),
            };
            let Some(sending) = sending else { return Progress::Done };
            stream.charge.add(sending.body.made_bytes().saturating_sub(SMALL_BYTES));
            stream.phase = Phase::Sending(sending);
        }
        self.poll_body(cx, stream, has_turn)
    }

    /// Sends a response without a body. An interim one leaves the stream open.
    pub(super) fn status(&mut self, stream: u32, status: StatusCode) {
        let encode = |out: &mut _| self.encoder.block(Some(status), &HeaderMap::new(), out);
        self.output.headers(stream, !status.is_informational(), encode);
    }

    /// Sends the head of a unary call's response, and all of it if it is small.
    fn begin_message(
        &mut self,
        stream: &Stream,
        message: Segments,
        has_turn: bool,
    ) -> Option<Sending> {
        self.output.headers(stream.id, false, |out| self.encoder.grpc_head(out));
        let len_max = self.window_of(stream.credit).min(FRAME_BYTES_MAX);
        let whole = message.contiguous().filter(|it| it.len() <= len_max);
        let Some(whole) = whole.filter(|_| has_turn && self.has_room()) else {
            return Some(Sending::new(ReplyBody::Message(message), Deadline::default()));
        };
        self.output.frame(DATA, 0, stream.id, &[whole]);
        self.window -= signed(whole.len());
        self.output.headers(stream.id, true, |out| self.encoder.success(out));
        None
    }

    /// Sends the head of any other response. `None` if it has no body.
    fn begin_response(
        &mut self,
        stream: &Stream,
        response: Response<ReplyBody>,
    ) -> Option<Sending> {
        let (mut head, body) = response.into_parts();
        if let ReplyBody::Plain(bytes) = &body {
            head.headers.entry(CONTENT_LENGTH).or_insert(HeaderValue::from(bytes.len()));
        }
        let ends = body.is_end_stream() || !stream.wants_body;
        let encode = |out: &mut _| self.encoder.block(Some(head.status), &head.headers, out);
        self.output.headers(stream.id, ends, encode);
        let deadline = head.extensions.get::<Deadline>().copied().unwrap_or_default();
        (!ends).then(|| Sending::new(body, deadline))
    }

    fn poll_body(&mut self, cx: &mut Context<'_>, stream: &mut Stream, has_turn: bool) -> Progress {
        let Stream { id, phase, charge, credit, is_awaited, .. } = stream;
        let sending = match phase {
            Phase::Sending(sending) => sending,
            Phase::Discarding(deadline) => {
                let is_over = deadline.as_mut().poll(cx).is_ready();
                return if is_over { Progress::Done } else { Progress::Pending };
            }
            Phase::Arriving { .. } | Phase::Handling(_) => return Progress::Pending,
        };
        let mut share = if has_turn { SHARE_BYTES } else { 0 };
        loop {
            while sending.has_data() {
                if self.stream_window + *credit <= 0 {
                    return sending.wait(cx, Progress::Pending);
                }
                if share == 0 || !self.has_room() {
                    return sending.wait(cx, Progress::WantsTurn);
                }
                let len_max = self.window_of(*credit).min(SHARE_BYTES);
                let len = self.output.data(*id, &mut sending.piece, len_max, self.frame_bytes_max);
                self.window -= signed(len);
                *credit -= signed(len);
                // The messages of a stream do not add up to one response.
                if *is_awaited {
                    sending.sent_bytes = sending.sent_bytes.saturating_add(len);
                    self.weight.note_sent(sending.sent_bytes);
                }
                share = share.saturating_sub(len.max(PIECE_BYTES_MIN));
            }
            // An empty piece would still keep its buffer alive.
            sending.piece = Bytes::new();
            if let Some(charge) = sending.piece_charge.take() {
                self.output.hold(charge);
            }
            let Poll::Ready(frame) = Pin::new(&mut sending.body).poll_frame(cx) else {
                return Progress::Pending;
            };
            let Some(Ok(frame)) = frame else {
                self.output.frame(DATA, END_STREAM, *id, &[]);
                return Progress::Done;
            };
            match frame.into_data() {
                Ok(piece) if piece.is_empty() => {
                    // It takes none of the share, so nothing else would end this loop.
                    cx.waker().wake_by_ref();
                    return Progress::Pending;
                }
                Ok(piece) => {
                    let is_streamed = matches!(sending.body, ReplyBody::Stream(_));
                    sending.piece_charge =
                        is_streamed.then(|| charge.account().charge_piece(&piece));
                    sending.piece = piece;
                }
                Err(other) => {
                    let trailers = other.into_trailers().unwrap_or_default();
                    self.output.headers(*id, true, |out| self.encoder.block(None, &trailers, out));
                    return Progress::Done;
                }
            }
        }
    }

    /// The bytes that both windows allow a stream with `credit` to send.
    fn window_of(&self, credit: i64) -> usize {
        usize::try_from(self.window.min(self.stream_window + credit)).unwrap_or(0)
    }
}

fn signed(bytes: usize) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
