//! The state of one connection, apart from its socket: it runs the calls and closes their streams.
//! [`super::receive`] feeds it the client's frames.

use std::{
    collections::VecDeque,
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    task::Context,
};

use bytes::BytesMut;
use http::StatusCode;
use tokio::task::coop::has_budget_remaining;

use super::{
    body::Http2Body,
    frame::{
        DEFAULT_WINDOW_BYTES, FrameHead, GOAWAY, INITIAL_WINDOW_SIZE, MAX_CONCURRENT_STREAMS,
        MAX_HEADER_LIST_SIZE, PING, RST_STREAM, Reason, SETTINGS, U31_MAX, WINDOW_UPDATE,
    },
    request::{HEADER_LIST_BYTES, HeadReader},
    send::{Progress, Sender},
    stream::{Phase, Slot, Stream, Streams},
    window::{CONNECTION_WINDOW_BYTES, ReceiveWindow, STREAM_WINDOW_BYTES},
};
use crate::{
    ClientConnection, RequestBody,
    admission::{Charge, SMALL_BYTES},
    server::router::Dispatcher,
    spread::CallBatch,
};

/// The calls that a connection polls, of those woken and of those that wait to send, before other
/// connections have their turn.
const TURN_POLLS: usize = 256;
/// The charge for an open call, on top of its headers: its handler, a small request with the buffer
/// that it lies in, and a small response.
pub(super) const CALL_BYTES: usize = 8 << 10;
/// The payload of the ping whose answer shows that the client has seen the first GOAWAY.
pub(super) const FAREWELL_PING: [u8; 8] = *b"farewell";

/// One connection.
pub(super) struct Session<'a> {
    dispatcher: &'a Dispatcher<'a>,
    pub(super) connection: &'a ClientConnection,
    pub(super) stage: Stage,
    pub(super) streams: Streams,
    pub(super) sender: Sender,
    pub(super) heads: HeadReader,
    /// The first frame and the content of a header block that is incomplete.
    pub(super) block: Option<(FrameHead, Vec<u8>)>,
    /// The number of complete header blocks, and of first settings.
    pub(super) completed: u64,
    /// The highest stream id that the client has used.
    pub(super) last_stream: u32,
    pub(super) window: ReceiveWindow,
    /// Small requests are cut from this buffer, and so need no allocation of their own.
    pub(super) arena: BytesMut,
    /// The number of streams that were reset for the client's errors.
    pub(super) error_resets: usize,
    /// Whether the client has raised the initial window of streams in this turn.
    pub(super) has_wider_windows: bool,
    /// The slots of the calls that began in this turn.
    pub(super) arrived: Vec<usize>,
    /// The slots of the calls that were woken.
    ready: VecDeque<usize>,
    /// The slots of the calls that wait for room in the output or the connection's window.
    queue: VecDeque<usize>,
    consumed: Vec<(u32, usize)>,
}

/// The life of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Open,
    /// The server has announced its end, and takes the calls that are already on their way.
    Leaving,
    /// No call begins after the stream with this id. The connection ends with its last call.
    Closing(u32),
}

impl<'a> Session<'a> {
    /// A connection whose output holds the server's settings.
    pub(super) fn new(dispatcher: &'a Dispatcher<'a>) -> Self {
        let connection = &**dispatcher.connection;
        let mut settings = Vec::new();
        for (name, value) in [
            (MAX_CONCURRENT_STREAMS, connection.transport.limits.concurrent_streams_max),
            (INITIAL_WINDOW_SIZE, STREAM_WINDOW_BYTES),
            (MAX_HEADER_LIST_SIZE, u32::try_from(HEADER_LIST_BYTES).unwrap_or(u32::MAX)),
        ] {
            settings.extend(name.to_be_bytes().into_iter().chain(value.to_be_bytes()));
        }
        let mut sender = Sender::default();
        sender.output.frame(SETTINGS, 0, 0, &[&settings]);
        let increment = CONNECTION_WINDOW_BYTES - DEFAULT_WINDOW_BYTES;
        sender.output.frame(WINDOW_UPDATE, 0, 0, &[&increment.to_be_bytes()]);
        Self {
            dispatcher,
            connection,
            stage: Stage::Open,
            streams: Streams::default(),
            sender,
            heads: HeadReader::default(),
            block: None,
            completed: 0,
            last_stream: 0,
            window: ReceiveWindow::new(CONNECTION_WINDOW_BYTES),
            arena: BytesMut::new(),
            error_resets: 0,
            has_wider_windows: false,
            arrived: Vec::new(),
            ready: VecDeque::new(),
            queue: VecDeque::new(),
            consumed: Vec::new(),
        }
    }

    /// Polls the calls that were woken, and starts those that have arrived. A call that wakes
    /// itself goes on in the next turn, after the thread's other connections, as a task would.
    pub(super) fn run_calls(&mut self) {
        if mem::take(&mut self.has_wider_windows) {
            self.streams.wake_senders();
        }
        self.streams.wakeups.take_woken(&mut self.ready);
        let mut arrived = mem::take(&mut self.arrived);
        let mut batch = CallBatch::new(self.connection, arrived.len(), &mut self.sender.weight);
        // Every call gets its handler before any is polled: a woken slot may hold a new call.
        for &at in &arrived {
            self.dispatch(at, &mut batch);
        }
        drop(batch);
        // With the task's budget used up, the runtime's channels and timers would make no progress.
        for _ in 0..TURN_POLLS {
            let Some(at) = self.ready.pop_front_if(|_| has_budget_remaining()) else { break };
            if let Some(slot) = self.streams.slot(at) {
                slot.signal.rearm();
            }
            self.poll_slot(at, self.queue.is_empty());
        }
        for at in arrived.drain(..) {
            self.poll_slot(at, self.queue.is_empty());
        }
        self.arrived = arrived;
    }

    /// Lets the calls that wait for room send in turn, while there is room.
    pub(super) fn run_queue(&mut self) {
        for _ in 0..TURN_POLLS {
            let Some(at) = self.queue.pop_front_if(|_| self.sender.has_room()) else { break };
            if let Some(slot) = self.streams.slot(at) {
                slot.is_queued = false;
            }
            self.poll_slot(at, true);
        }
    }

    /// Whether calls that wait for room could send.
    pub(super) fn can_send(&self) -> bool {
        !self.queue.is_empty() && self.sender.has_room()
    }

    /// Whether woken calls are left for the next turn.
    pub(super) fn has_ready_calls(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Gives the client its window back for the data that handlers have read.
    pub(super) fn release_consumed(&mut self) {
        let mut consumed = mem::take(&mut self.consumed);
        self.streams.wakeups.take_consumed(&mut consumed);
        for (stream, bytes) in consumed.drain(..) {
            self.release(stream, bytes);
        }
        self.consumed = consumed;
    }

    /// Gives `bytes` back to the window of `stream`, while it is receiving.
    pub(super) fn release(&mut self, stream: u32, bytes: usize) {
        if bytes > 0
            && let Some((open, _)) = self.streams.get(stream).filter(|(it, _)| !it.has_ended)
            && let Some(increment) = open.window.release(bytes)
        {
            self.sender.output.frame(WINDOW_UPDATE, 0, stream, &[&increment.to_be_bytes()]);
        }
    }

    /// Drops a stream with its handler. Returns whether it was open and its request incomplete.
    pub(super) fn close(&mut self, id: u32) -> bool {
        let Some(Stream { phase, charge, has_ended, .. }) = self.streams.remove(id) else {
            return false;
        };
        self.drop_handler(phase, charge);
        !has_ended
    }

    #[inline]
    fn drop_handler(&mut self, mut phase: Phase, charge: Charge) {
        if let Phase::Sending(sending) = &mut phase {
            for charge in sending.piece_charge.take().into_iter().chain([charge]) {
                self.sender.output.hold(charge);
            }
        }
        // A handler's destructors may panic as it may itself.
        let _ = catch_unwind(AssertUnwindSafe(|| drop(phase)));
    }

    /// Drops the handler of a request that is answered, and lets the client send the rest.
    fn discard_rest(&mut self, id: u32) {
        let Some((stream, waker)) = self.streams.get(id) else { return };
        let phase = mem::replace(&mut stream.phase, Phase::discarding());
        let charge = mem::replace(&mut stream.charge, self.connection.account.charge(CALL_BYTES));
        stream.inbox = None;
        stream.is_awaited = false;
        // A client that has seen a refusal may end its request short of the announced length.
        stream.expected_bytes = None;
        // The next poll starts the timer.
        waker.wake_by_ref();
        self.drop_handler(phase, charge);
    }

    /// Ends a stream, which need not be open.
    pub(super) fn reset(&mut self, id: u32, reason: Reason) {
        self.close(id);
        self.sender.output.frame(RST_STREAM, 0, id, &[&reason.bytes()]);
    }

    /// Begins a graceful end, as RFC 9113 describes in 6.8.
    pub(super) fn leave(&mut self) {
        if self.stage == Stage::Open {
            self.stage = Stage::Leaving;
            let parts = [U31_MAX.to_be_bytes(), Reason::NoError.bytes()];
            self.sender.output.frame(GOAWAY, 0, 0, &[parts.as_flattened()]);
            self.sender.output.frame(PING, 0, 0, &[&FAREWELL_PING]);
        }
    }

    pub(super) fn is_closing(&self) -> bool {
        matches!(self.stage, Stage::Closing(_))
    }

    /// Tells the client the last stream that the server may have acted on.
    pub(super) fn go_away(&mut self, reason: Reason, text: &str) {
        let last = if let Stage::Closing(last) = self.stage { last } else { self.last_stream };
        self.stage = Stage::Closing(last);
        let parts = [last.to_be_bytes(), reason.bytes()];
        self.sender.output.frame(GOAWAY, 0, 0, &[parts.as_flattened(), text.as_bytes()]);
    }

    /// Ends a turn. Returns the memory that the connection keeps, beyond its fixed part and its
    /// calls' charges.
    pub(super) fn end_turn(&mut self) -> usize {
        let block_bytes = self.block.as_ref().map_or(0, |(_, block)| block.capacity());
        self.heads.release_spare()
            + self.sender.output.end_turn()
            + self.streams.spare_bytes()
            + block_bytes
    }

    /// Frees the room that many calls took, if none is open.
    pub(super) fn shrink(&mut self) {
        if self.streams.can_shrink() {
            self.streams = Streams::default();
            (self.arrived, self.ready, self.queue, self.consumed) = Default::default();
        }
    }

    /// Hands a request that has arrived to its service.
    fn dispatch(&mut self, at: usize, batch: &mut CallBatch<'_>) {
        let Some((stream, wakeups)) = self.streams.with_wakeups(at) else { return };
        let Phase::Arriving { head, timeout, data } = &mut stream.phase else { return };
        stream.charge.add(data.capacity().saturating_sub(SMALL_BYTES));
        let first = mem::take(data).freeze();
        let id = stream.id;
        let first_bytes = first.len();
        let has_ended = stream.has_ended;
        let body = if has_ended {
            Http2Body::whole(first)
        } else {
            let (body, inbox) =
                Http2Body::open(first, id, self.connection.account.charge(0), wakeups);
            stream.inbox = Some(inbox);
            if head.expects_continue {
                self.sender.status(id, StatusCode::CONTINUE);
            }
            body
        };
        let body = RequestBody::http2(body);
        let dispatch = || self.dispatcher.dispatch_http2(head, *timeout, body, batch);
        match catch_unwind(AssertUnwindSafe(dispatch)) {
            Ok(handler) => {
                stream.is_awaited = handler.is_awaited;
                stream.phase = Phase::Handling(handler);
            }
            Err(_) => self.reset(id, Reason::Internal),
        }
        if !has_ended {
            self.release(id, first_bytes);
        }
    }

    fn poll_slot(&mut self, at: usize, has_turn: bool) {
        // Thousands of calls could build their responses before the connection is closed.
        if self.connection.account.is_evicted() {
            return;
        }
        let Some(Slot { stream: Some(stream), waker, is_queued, .. }) = self.streams.slot(at)
        else {
            return;
        };
        let id = stream.id;
        let poll = || self.sender.poll_call(&mut Context::from_waker(waker), stream, has_turn);
        // A handler's panic ends its own call only. The panic hook has reported it.
        match catch_unwind(AssertUnwindSafe(poll)).unwrap_or(Progress::GivenUp) {
            Progress::Pending => {}
            Progress::WantsTurn => {
                if !mem::replace(is_queued, true) {
                    self.queue.push_back(at);
                }
            }
            Progress::Done
                if !(stream.has_ended || stream.is_grpc || stream.phase.is_discarding()) =>
            {
                self.discard_rest(id);
            }
            Progress::Done => {
                // The client may stop sending: RFC 9113, 8.1.
                if self.close(id) {
                    self.reset(id, Reason::NoError);
                }
            }
            Progress::GivenUp => self.reset(id, Reason::Internal),
        }
    }
}
