//! HTTP/2 for a server. One task drives a connection and all calls on it.
//!
//! Each poll of that task is a turn: it reads a bounded amount, polls the calls that can go on, and
//! writes all their frames at once. A small call takes no task, no header map and no buffer of its
//! own. See `docs/decisions/0012-http2.md`.
//!
//! | Module | Job |
//! |---|---|
//! | this one | the socket, and the order of a turn |
//! | [`receive`], [`request`], [`body`] | a client's frames, heads and bodies |
//! | [`session`], [`stream`], [`wakeups`] | the open calls, and when each is polled |
//! | [`send`], [`output`] | responses within the client's windows, and their bytes |
//! | [`closing`] | the socket, once the calls are over |
//!
//! # The end of a connection
//!
//! A stop of the server, a service's dismissal or the client's own GOAWAY ends a connection in
//! order:
//!
//! 1. The first GOAWAY announces the end, with a ping. Calls that are on their way are still taken.
//! 2. At the ping's answer, or after [`FAREWELL_WAIT`], the last GOAWAY names the last call taken.
//! 3. The open calls end. A stop waits only for single responses, and cuts streams.
//! 4. The socket is [closed](closing).
//!
//! A fault of the client, or its eviction, leads straight to a last GOAWAY with the reason, and to
//! step 4.
//!
//! Left out: priorities, server push, `CONNECT`, and the upgrade from HTTP/1.1.

mod body;
mod buffer;
mod closing;
mod frame;
mod hpack;
mod keepalive;
mod output;
mod receive;
mod request;
mod send;
mod session;
mod stream;
#[cfg(test)]
mod tests;
mod wakeups;
mod window;

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::atomic::Ordering::Relaxed,
    task::{Context, Poll},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite},
    sync::watch,
    task::coop::unconstrained,
    time::{Sleep, sleep},
};

pub(crate) use self::body::Http2Body;
use self::{
    buffer::BUFFER_BYTES,
    frame::Reason,
    keepalive::KeepAlive,
    receive::Turn,
    send::OUTPUT_BYTES_MAX,
    session::{Session, Stage},
};
pub(super) use self::{
    closing::{Closing, FAULT_LINGER, LINGER},
    frame::ConnectionError,
    request::RequestHead,
};
use super::{protocol_detect::PREFACE, router::Dispatcher, stopped};
use crate::admission::{Charge, yield_to_io};

/// The bytes that a connection reads before its calls, and other connections, get their turn.
const TURN_BYTES: usize = BUFFER_BYTES;
/// The number of times that a connection fills and writes its output in one turn.
const TURN_WRITES: usize = 4;
/// The client is not read while the output holds this much. Heads, resets and acknowledgements need
/// no window, and would pile up for a client that does not read.
const BACKLOG_BYTES_MAX: usize = OUTPUT_BYTES_MAX + (128 << 10);
/// The delay before a connection without calls frees the room that many calls took.
const SHRINK_AFTER: Duration = Duration::from_secs(1);
/// The time that a client has to answer the ping after the first GOAWAY. Its later calls are
/// refused, and not every client repeats those.
const FAREWELL_WAIT: Duration = Duration::from_secs(3);

/// Serves a connection that begins with the [`PREFACE`], until the client leaves, or it is
/// `evicted`, or its calls have ended after `stop`. Streams are cut `drain` after `stop`.
///
/// Returns the error, if the client broke the protocol or a limit or the socket failed, and the
/// socket, if it remains to be closed.
pub(super) async fn serve<T>(
    mut socket: T,
    dispatcher: &Dispatcher<'_>,
    stop: &mut watch::Receiver<bool>,
    drain: Duration,
    evicted: impl Future<Output = ()>,
) -> (Result<(), ConnectionError>, Option<Closing<T>>)
where
    T: AsyncRead + AsyncWrite + Unpin,
{
    if let Err(error) = socket.read_exact(&mut [0; PREFACE.len()]).await {
        return (Err(error.into()), None);
    }
    let mut driver = Driver {
        socket,
        session: Session::new(dispatcher),
        input: Vec::new(),
        charge: dispatcher.connection.account.charge(0),
        pings: KeepAlive::new(&dispatcher.connection.transport.limits),
        header_deadline: None,
        shrink_at: None,
        farewell_at: None,
        cut_at: None,
    };
    let mut stopped = pin!(stopped(stop));
    let mut evicted = pin!(evicted);
    let ended = poll_fn(|cx| {
        if evicted.as_mut().poll(cx).is_ready() {
            return Poll::Ready(Err(ConnectionError::Evicted));
        }
        if driver.cut_at.is_none() && stopped.as_mut().poll(cx).is_ready() {
            driver.cut_at = Some(Box::pin(sleep(drain)));
            driver.session.leave();
        }
        let turn = driver.poll(cx);
        // A connection can lose its slot by its own request.
        if dispatcher.has_lost_slot() {
            return Poll::Ready(Err(ConnectionError::TooManyConnections));
        }
        dispatcher.set_busy(driver.session.streams.len() + driver.session.sender.output.len() > 0);
        turn
    })
    .await;
    let closing = match &ended {
        Ok(End::ClientClosed) | Err(ConnectionError::Io(_)) => None,
        Ok(End::CallsOver) => Some(driver.into_closing(LINGER)),
        Err(fault) => {
            driver.session.go_away(fault.reason(), &fault.to_string());
            Some(driver.into_closing(FAULT_LINGER))
        }
    };
    (ended.map(drop), closing)
}

/// An end of a connection that is no error.
#[derive(Clone, Copy, Debug)]
enum End {
    ClientClosed,
    CallsOver,
}

/// A connection with its socket.
struct Driver<'a, T> {
    socket: T,
    session: Session<'a>,
    /// Bytes that were read, from the start of a frame on.
    input: Vec<u8>,
    /// The charge for the buffers that the connection keeps between its turns.
    charge: Charge,
    pings: KeepAlive,
    /// The end of the client's time for the preface or header block that it has begun, with the
    /// number of those before it.
    header_deadline: Option<(u64, Pin<Box<Sleep>>)>,
    shrink_at: Option<Pin<Box<Sleep>>>,
    /// The latest time for the last GOAWAY, once the first is sent.
    farewell_at: Option<Pin<Box<Sleep>>>,
    /// The time from which streams are cut, once the server stops.
    cut_at: Option<Pin<Box<Sleep>>>,
}

/// The reason why a turn stopped reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadEnd {
    /// The socket wakes the task when it has more.
    Drained,
    TurnOver,
    Backlog,
    Closed,
}

impl<T: AsyncRead + AsyncWrite + Unpin> Driver<'_, T> {
    /// Runs one turn.
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<End, ConnectionError>> {
        self.session.streams.wakeups.begin_turn();
        let read_end = self.read(cx)?;
        if read_end == ReadEnd::Closed {
            return Poll::Ready(Ok(End::ClientClosed));
        }
        self.pings.check(cx, &mut self.session.sender.output)?;
        self.session.run_calls();
        if self.session.connection.is_dismissed.load(Relaxed) {
            self.session.leave();
        }
        let is_written = self.write(cx)?;
        // The next poll ends an evicted connection. Its client must see a lost connection, not ended
        // calls: only then it resumes its streams.
        if self.session.connection.account.is_evicted() {
            return Poll::Pending;
        }
        if self.session.stage != Stage::Open && self.are_calls_over(cx, is_written) {
            return Poll::Ready(Ok(End::CallsOver));
        }
        self.shrink_when_idle(cx);
        buffer::give_back(&mut self.input);
        self.charge.set(self.session.end_turn() + self.input.capacity());
        let has_input = read_end != ReadEnd::Drained && !self.has_backlog();
        if has_input || self.session.has_ready_calls() || (is_written && self.session.can_send()) {
            yield_to_io(cx);
        } else {
            self.session.streams.wakeups.wait(cx.waker());
        }
        Poll::Pending
    }

    /// Sends the last GOAWAY when it is due. Returns whether nothing is left to wait for.
    fn are_calls_over(&mut self, cx: &mut Context<'_>, is_written: bool) -> bool {
        if self.session.stage == Stage::Leaving {
            let due = self.farewell_at.get_or_insert_with(|| Box::pin(sleep(FAREWELL_WAIT)));
            if due.as_mut().poll(cx).is_ready() {
                self.session.go_away(Reason::NoError, "");
                // The next turn writes it.
                cx.waker().wake_by_ref();
            }
            return false;
        }
        let streams = &self.session.streams;
        let is_cut = self.cut_at.as_mut().is_some_and(|it| it.as_mut().poll(cx).is_ready());
        if is_cut { !streams.has_awaited() } else { is_written && streams.len() == 0 }
    }

    fn has_backlog(&self) -> bool {
        self.session.sender.output.len() >= BACKLOG_BYTES_MAX
    }

    /// Reads and takes frames, as far as a turn allows.
    fn read(&mut self, cx: &mut Context<'_>) -> Result<ReadEnd, ConnectionError> {
        if self.has_backlog() {
            // The delay is no longer the client's.
            self.header_deadline = None;
            return Ok(ReadEnd::Backlog);
        }
        let mut turn = Turn::begin();
        let mut read_bytes = 0;
        let end = loop {
            let mut rest = self.input.as_slice();
            self.session.receive(&mut rest, &mut turn)?;
            let taken = self.input.len() - rest.len();
            self.input.drain(..taken);
            if turn.is_over() || read_bytes >= TURN_BYTES {
                break ReadEnd::TurnOver;
            }
            buffer::borrow(&mut self.input);
            // Only the task's budget ends a read of TLS records that hold no data.
            match pin!(self.socket.read_buf(&mut self.input)).poll(cx)? {
                Poll::Pending => break ReadEnd::Drained,
                Poll::Ready(0) => return Ok(ReadEnd::Closed),
                Poll::Ready(count) => read_bytes += count,
            }
            self.pings.is_heard = true;
        };
        self.check_header_deadline(cx)?;
        Ok(end)
    }

    /// Fails if the client has left its preface or a header block unfinished for too long, even if
    /// it keeps trickling bytes.
    fn check_header_deadline(&mut self, cx: &mut Context<'_>) -> Result<(), ConnectionError> {
        if !self.session.is_owed(&self.input) {
            self.header_deadline = None;
            return Ok(());
        }
        let completed = self.session.completed;
        self.header_deadline.take_if(|(before, _)| *before != completed);
        let wait = self.session.connection.transport.limits.header_wait;
        let begin = || (completed, Box::pin(sleep(wait)));
        let (_, deadline) = self.header_deadline.get_or_insert_with(begin);
        if deadline.as_mut().poll(cx).is_ready() {
            Err(ConnectionError::HeaderTimeout)
        } else {
            Ok(())
        }
    }

    /// Fills the output and writes it, as far as a turn allows. Returns whether all is written;
    /// otherwise the socket wakes the task.
    fn write(&mut self, cx: &mut Context<'_>) -> Result<bool, ConnectionError> {
        for _ in 0..TURN_WRITES {
            self.session.run_queue();
            self.session.release_consumed();
            let write = poll_fn(|cx| self.session.sender.output.poll_write(cx, &mut self.socket));
            // The calls may have used up the task's budget, and may do so in every turn.
            if pin!(unconstrained(write)).poll(cx)?.is_pending() {
                return Ok(false);
            }
            if !self.session.can_send() {
                break;
            }
        }
        Ok(true)
    }

    /// A busy connection is often without a call for a moment, and keeps its slots.
    fn shrink_when_idle(&mut self, cx: &mut Context<'_>) {
        if self.shrink_at.is_none() && self.session.streams.can_shrink() {
            self.shrink_at = Some(Box::pin(sleep(SHRINK_AFTER)));
        }
        if self.shrink_at.take_if(|timer| timer.as_mut().poll(cx).is_ready()).is_some() {
            self.session.shrink();
        }
    }

    /// Drops the open calls and their memory.
    fn into_closing(self, linger: Duration) -> Closing<T> {
        let Self { socket, session, mut charge, .. } = self;
        let unsent = session.sender.output.to_vec();
        drop(session);
        charge.set(unsent.len());
        Closing { socket, unsent, charge, linger }
    }
}
