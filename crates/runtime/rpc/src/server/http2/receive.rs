//! A client's frames, and the work that one turn may spend on them.
//!
//! Frames of a stream that is closed are ignored, since the client may not have seen its end yet.
//! Only a new request with such a stream's id is an error.
//!
//! Source: RFC 9113, 5.1 (states of streams), 5.4 (errors), 6 (frames), 8.1.1 (malformed requests).

use bytes::BytesMut;
use http::{Method, StatusCode};

use super::{
    frame::{
        ACK, CONTINUATION, ConnectionError, DATA, ENABLE_PUSH, END_HEADERS, END_STREAM,
        FRAME_BYTES_MAX, FrameHead, GOAWAY, HAS_PRIORITY, HEAD_BYTES, HEADER_TABLE_SIZE, HEADERS,
        INITIAL_WINDOW_SIZE, MAX_FRAME_SIZE, PING, PRIORITY, PUSH_PROMISE, RST_STREAM, Reason,
        SETTINGS, U31_MAX, WINDOW_UPDATE,
    },
    request::{BadHead, HEADER_LIST_BYTES},
    session::{CALL_BYTES, FAREWELL_PING, Session, Stage},
    stream::{Phase, Stream},
    window::{ReceiveWindow, STREAM_WINDOW_BYTES},
};
use crate::admission::SMALL_BYTES;

/// The frames that a connection reads before its calls, and other connections, get their turn.
const TURN_FRAMES: usize = 128;
/// The cost of a frame, in DATA frames, which only append to a buffer.
const FRAME_COST: usize = 16;
/// The decoded bytes of headers that cost as much as a DATA frame. A block of a few bytes can name
/// large fields of the table.
const HEADER_BYTES_PER_COST: usize = 512;
/// Pings that may be read in one turn. A client has one or two outstanding, however often it pings.
const PINGS_AT_ONCE_MAX: usize = 32;
/// The size of the buffer that small requests share.
const ARENA_BYTES: usize = 4 << 10;
/// The size of a priority, in a frame of its own or before a header block.
const PRIORITY_BYTES: usize = 5;

const BAD_SIZE: ConnectionError =
    ConnectionError::new(Reason::FrameSize, "a frame has a wrong size");

type Received = Result<(), ConnectionError>;

/// The work that is left for frames in this turn.
#[derive(Debug)]
pub(super) struct Turn {
    cost_left: usize,
    pings: usize,
}

impl Turn {
    pub(super) fn begin() -> Self {
        Self { cost_left: TURN_FRAMES * FRAME_COST, pings: 0 }
    }

    pub(super) fn is_over(&self) -> bool {
        self.cost_left == 0
    }

    fn spend(&mut self, cost: usize) {
        self.cost_left = self.cost_left.saturating_sub(cost);
    }
}

impl Session<'_> {
    /// Takes whole frames from the start of `input`, until the turn is over.
    pub(super) fn receive(&mut self, input: &mut &[u8], turn: &mut Turn) -> Received {
        while let Some(head) = FrameHead::read(input) {
            if head.len > FRAME_BYTES_MAX {
                return Err(BAD_SIZE);
            }
            let Some(payload) = input.get(HEAD_BYTES..HEAD_BYTES + head.len) else { break };
            // The data of the turn's last call still comes along, so that it starts whole.
            if turn.is_over() && (head.kind != DATA || head.stream != self.last_stream) {
                break;
            }
            *input = input.get(HEAD_BYTES + head.len..).unwrap_or_default();
            turn.spend(if head.kind == DATA { 1 } else { FRAME_COST });
            self.frame(head, payload, input, turn)?;
        }
        Ok(())
    }

    /// Whether the client has begun something that it has to finish in time: its preface, or a
    /// header block. `input` is what has arrived of the next frames.
    pub(super) fn is_owed(&self, input: &[u8]) -> bool {
        let is_partial = |it: FrameHead| it.kind == HEADERS && input.len() < HEAD_BYTES + it.len;
        self.completed == 0
            || self.block.is_some()
            || FrameHead::read(input).is_some_and(is_partial)
    }

    /// `later` has arrived after the frame.
    fn frame(
        &mut self,
        head: FrameHead,
        payload: &[u8],
        later: &[u8],
        turn: &mut Turn,
    ) -> Received {
        if self.completed == 0 && (head.kind != SETTINGS || head.has(ACK)) {
            return Err(ConnectionError::protocol("the preface has no settings"));
        }
        if self.block.is_some() != (head.kind == CONTINUATION) {
            return Err(ConnectionError::protocol("a header block was interrupted, or not begun"));
        }
        let is_for_stream = match head.kind {
            SETTINGS | PING | GOAWAY => false,
            DATA | HEADERS | PRIORITY | RST_STREAM | PUSH_PROMISE | CONTINUATION => true,
            WINDOW_UPDATE => head.stream != 0,
            _ => return Ok(()),
        };
        if is_for_stream != (head.stream != 0) {
            return Err(ConnectionError::protocol("a frame names the wrong kind of stream"));
        }
        let is_idle = head.stream > self.last_stream || head.stream.is_multiple_of(2);
        if is_for_stream && is_idle && matches!(head.kind, DATA | RST_STREAM | WINDOW_UPDATE) {
            return Err(ConnectionError::protocol("a frame names a stream that has not begun"));
        }
        match head.kind {
            DATA => self.data(head, payload, continuing_bytes(head, later)),
            HEADERS => self.headers(head, payload, turn),
            CONTINUATION => self.continuation(head, payload, turn),
            // Its stream may be idle or closed, and then must not be reset.
            PRIORITY if head.len != PRIORITY_BYTES => Err(BAD_SIZE),
            PRIORITY => Ok(()),
            RST_STREAM if head.len != 4 => Err(BAD_SIZE),
            RST_STREAM => {
                self.cancel(head.stream, turn);
                Ok(())
            }
            SETTINGS => self.settings(head, payload, turn),
            PING => self.ping(head, payload, turn),
            GOAWAY if head.len < 8 => Err(BAD_SIZE),
            GOAWAY => {
                // The client begins no more calls, and the server begins no streams of its own.
                self.leave();
                Ok(())
            }
            WINDOW_UPDATE => self.window_update(head, payload),
            _ => Err(ConnectionError::protocol("a client must not push")),
        }
    }

    fn data(&mut self, head: FrameHead, payload: &[u8], later_bytes: usize) -> Received {
        let data = head.unpadded(payload)?;
        if self.window.receive(head.len).is_none() {
            return Err(ConnectionError::new(Reason::FlowControl, "data beyond the window"));
        }
        if let Some(increment) = self.window.release(head.len) {
            self.sender.output.frame(WINDOW_UPDATE, 0, 0, &[&increment.to_be_bytes()]);
        }
        let kept_bytes = match self.streams.get(head.stream) {
            Some((stream, _)) => take_data(stream, head, data, later_bytes, &mut self.arena),
            None => Ok(0),
        };
        match kept_bytes {
            Ok(0) if head.has(END_STREAM) => self.close_if_answered(head.stream),
            Ok(kept_bytes) => self.release(head.stream, head.len - kept_bytes),
            Err(reason) => return self.refuse(head.stream, reason),
        }
        Ok(())
    }

    /// Closes a stream whose request has ended, if its response has ended before.
    fn close_if_answered(&mut self, id: u32) {
        if self.streams.get(id).is_some_and(|(it, _)| it.phase.is_discarding()) {
            self.close(id);
        }
    }

    fn headers(&mut self, head: FrameHead, payload: &[u8], turn: &mut Turn) -> Received {
        if head.stream.is_multiple_of(2) {
            return Err(ConnectionError::protocol("a client's streams have odd ids"));
        }
        let start = if head.has(HAS_PRIORITY) { PRIORITY_BYTES } else { 0 };
        let block = head.unpadded(payload)?.get(start..).ok_or(BAD_SIZE)?;
        if head.has(END_HEADERS) {
            return self.header_block(head, block, turn);
        }
        self.block = Some((head, block.to_vec()));
        Ok(())
    }

    fn continuation(&mut self, head: FrameHead, payload: &[u8], turn: &mut Turn) -> Received {
        let Some((first, mut block)) = self.block.take().filter(|it| it.0.stream == head.stream)
        else {
            return Err(ConnectionError::protocol("a header block was interrupted"));
        };
        if block.len() + payload.len() > HEADER_LIST_BYTES {
            return Err(ConnectionError::flood("a header block is too large"));
        }
        block.extend_from_slice(payload);
        if head.has(END_HEADERS) {
            return self.header_block(first, &block, turn);
        }
        self.block = Some((first, block));
        Ok(())
    }

    fn header_block(&mut self, frame: FrameHead, block: &[u8], turn: &mut Turn) -> Received {
        self.completed += 1;
        turn.spend(self.heads.decode(block)? / HEADER_BYTES_PER_COST);
        let id = frame.stream;
        let has_ended = frame.has(END_STREAM);
        if id <= self.last_stream {
            return self.trailers(id, has_ended);
        }
        self.last_stream = id;
        let limits = &self.connection.transport.limits;
        if self.is_closing() || self.streams.len() >= limits.concurrent_streams_max as usize {
            self.reset(id, Reason::RefusedStream);
            return Ok(());
        }
        let (head, timeout) = match self.heads.head() {
            Ok(head) => head,
            Err(BadHead::Malformed) => return self.refuse(id, Reason::Protocol),
            Err(BadHead::TooLarge) => {
                self.connection.transport.metrics.hit("frames");
                self.sender.status(id, StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE);
                if !has_ended {
                    self.discard_request(id);
                }
                return Ok(());
            }
        };
        let expected_bytes = head.content_length;
        if has_ended && expected_bytes.is_some_and(|bytes| bytes > 0) {
            return self.refuse(id, Reason::Protocol);
        }
        let stream = Stream {
            id,
            charge: self.connection.account.charge(CALL_BYTES + head.bytes),
            wants_body: head.method != Method::HEAD,
            is_grpc: head.is_grpc,
            is_awaited: false,
            phase: Phase::Arriving { head, timeout, data: BytesMut::new() },
            inbox: None,
            has_ended,
            expected_bytes,
            window: ReceiveWindow::new(STREAM_WINDOW_BYTES),
            credit: 0,
        };
        self.arrived.push(self.streams.insert(stream));
        Ok(())
    }

    /// Opens a stream for the body of a request that was refused for its head.
    fn discard_request(&mut self, id: u32) {
        let stream = Stream {
            id,
            charge: self.connection.account.charge(CALL_BYTES),
            wants_body: false,
            is_grpc: false,
            is_awaited: false,
            phase: Phase::discarding(),
            inbox: None,
            has_ended: false,
            expected_bytes: None,
            window: ReceiveWindow::new(STREAM_WINDOW_BYTES),
            credit: 0,
        };
        self.arrived.push(self.streams.insert(stream));
    }

    /// Ends a request's body. No handler reads the fields.
    fn trailers(&mut self, id: u32, ends: bool) -> Received {
        let is_request = self.heads.has_pseudo_header();
        let Some((stream, _)) = self.streams.get(id) else {
            let reused =
                ConnectionError::protocol("a new stream needs a higher id than all before");
            return if is_request { Err(reused) } else { Ok(()) };
        };
        let end = FrameHead { len: 0, kind: DATA, flags: END_STREAM, stream: id };
        let taken = if (ends && !is_request) || stream.has_ended {
            take_data(stream, end, &[], 0, &mut self.arena)
        } else {
            Err(Reason::Protocol)
        };
        if let Err(reason) = taken {
            return self.refuse(id, reason);
        }
        self.close_if_answered(id);
        Ok(())
    }

    /// A client that resets its calls waits for no response, so only short turns slow it down.
    fn cancel(&mut self, id: u32, turn: &mut Turn) {
        self.close(id);
        let transport = &self.connection.transport;
        let cost = (TURN_FRAMES * FRAME_COST).div_ceil(transport.limits.pending_resets_max.max(1));
        turn.spend(cost.saturating_sub(FRAME_COST));
        if turn.is_over() {
            transport.metrics.hit("pending_resets");
        }
    }

    fn settings(&mut self, head: FrameHead, payload: &[u8], turn: &mut Turn) -> Received {
        let (settings, rest) = payload.as_chunks::<6>();
        if !rest.is_empty() || (head.has(ACK) && !payload.is_empty()) {
            return Err(BAD_SIZE);
        }
        if head.has(ACK) {
            return Ok(());
        }
        for &[high, low, value @ ..] in settings {
            let value = u32::from_be_bytes(value);
            match u16::from_be_bytes([high, low]) {
                HEADER_TABLE_SIZE => self.sender.encoder.limit_table(value),
                ENABLE_PUSH if value > 1 => return Err(ConnectionError::protocol("a bad setting")),
                INITIAL_WINDOW_SIZE if value > U31_MAX => {
                    return Err(ConnectionError::new(Reason::FlowControl, "a window is too large"));
                }
                INITIAL_WINDOW_SIZE => {
                    self.has_wider_windows |= i64::from(value) > self.sender.stream_window;
                    self.sender.stream_window = value.into();
                }
                MAX_FRAME_SIZE if (FRAME_BYTES_MAX..1 << 24).contains(&(value as usize)) => {
                    self.sender.frame_bytes_max = value as usize;
                }
                MAX_FRAME_SIZE => return Err(ConnectionError::protocol("a bad size of frames")),
                _ => {}
            }
        }
        if self.has_wider_windows {
            // The turn's end will look at every stream.
            turn.spend(self.streams.slot_count());
        }
        self.completed = self.completed.max(1);
        self.sender.output.frame(SETTINGS, ACK, 0, &[]);
        Ok(())
    }

    fn ping(&mut self, head: FrameHead, payload: &[u8], turn: &mut Turn) -> Received {
        if head.len != 8 {
            return Err(BAD_SIZE);
        }
        turn.pings += 1;
        if turn.pings > PINGS_AT_ONCE_MAX {
            return Err(ConnectionError::flood("too many pings at once"));
        }
        if !head.has(ACK) {
            self.sender.output.frame(PING, ACK, 0, &[payload]);
        } else if self.stage == Stage::Leaving && payload == FAREWELL_PING {
            self.go_away(Reason::NoError, "");
        }
        Ok(())
    }

    fn window_update(&mut self, head: FrameHead, payload: &[u8]) -> Received {
        let increment = payload.try_into().map_err(|_| BAD_SIZE)?;
        let increment = i64::from(u32::from_be_bytes(increment) & U31_MAX);
        if increment == 0 {
            return Err(ConnectionError::protocol("a window update of no bytes"));
        }
        if head.stream == 0 {
            self.sender.window += increment;
            if self.sender.window > U31_MAX.into() {
                return Err(ConnectionError::new(Reason::FlowControl, "a window is too large"));
            }
        } else if let Some((stream, waker)) = self.streams.get(head.stream) {
            stream.credit += increment;
            if self.sender.stream_window + stream.credit > U31_MAX.into() {
                return self.refuse(head.stream, Reason::FlowControl);
            }
            if matches!(&stream.phase, Phase::Sending(sending) if sending.has_data()) {
                waker.wake_by_ref();
            }
        }
        Ok(())
    }

    /// Resets a stream for the client's error.
    fn refuse(&mut self, id: u32, reason: Reason) -> Received {
        self.error_resets += 1;
        if self.error_resets > self.connection.transport.limits.resets_max {
            return Err(ConnectionError::flood("too many malformed calls"));
        }
        self.reset(id, reason);
        Ok(())
    }
}

/// The bytes in `later` that directly continue the data of a full frame. Room for them spares the
/// copies of a growing buffer, and only what has arrived is believed.
fn continuing_bytes(mut frame: FrameHead, mut later: &[u8]) -> usize {
    let mut bytes = 0;
    while frame.len == FRAME_BYTES_MAX
        && let Some(next) = FrameHead::read(later)
        && (next.kind, next.stream) == (DATA, frame.stream)
        && let Some(rest) = later.get(HEAD_BYTES + next.len..)
    {
        bytes += next.len;
        (frame, later) = (next, rest);
    }
    bytes
}

/// Adds the `data` of a frame to its request, with room for `later_bytes`. Returns the bytes that
/// are kept until they are read.
fn take_data(
    stream: &mut Stream,
    head: FrameHead,
    data: &[u8],
    later_bytes: usize,
    arena: &mut BytesMut,
) -> Result<usize, Reason> {
    if stream.has_ended {
        return Err(Reason::StreamClosed);
    }
    stream.window.receive(head.len).ok_or(Reason::FlowControl)?;
    let ends = head.has(END_STREAM);
    if let Some(expected) = &mut stream.expected_bytes {
        let left = expected.checked_sub(data.len() as u64).filter(|left| !ends || *left == 0);
        *expected = left.ok_or(Reason::Protocol)?;
    }
    stream.has_ended = ends;
    let Phase::Arriving { data: arrived, .. } = &mut stream.phase else {
        let is_kept =
            stream.inbox.as_ref().is_some_and(|inbox| inbox.push(data, later_bytes, ends));
        return Ok(if is_kept { data.len() } else { 0 });
    };
    if arrived.is_empty() && (1..=SMALL_BYTES).contains(&data.len()) {
        if !arena.try_reclaim(data.len()) {
            *arena = BytesMut::with_capacity(ARENA_BYTES);
        }
        arena.extend_from_slice(data);
        *arrived = arena.split();
    } else {
        arrived.reserve(data.len() + later_bytes);
        arrived.extend_from_slice(data);
    }
    Ok(data.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_is_made_only_for_data_of_the_stream_that_has_arrived() {
        let head = |stream, len| FrameHead { len, kind: DATA, flags: 0, stream };
        let frame = |stream, len| [&head(stream, len).bytes()[..], &vec![0; len]].concat();
        let later = [frame(1, FRAME_BYTES_MAX), frame(1, 70), frame(1, 5)].concat();
        let full = head(1, FRAME_BYTES_MAX);
        assert_eq!(continuing_bytes(full, &later), FRAME_BYTES_MAX + 70);
        assert_eq!(continuing_bytes(full, &later[..FRAME_BYTES_MAX + 50]), FRAME_BYTES_MAX);
        assert_eq!(continuing_bytes(head(3, FRAME_BYTES_MAX), &later), 0);
    }
}
