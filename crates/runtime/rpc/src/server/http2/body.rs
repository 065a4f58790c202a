//! The body of a request, between the connection and its handler.
//!
//! Most requests arrive with their headers, and are handed over whole. The rest of any other goes
//! through an [`Inbox`], which is charged to the connection. The client gets the stream's window
//! back only when the handler reads.

use std::{
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
};

use bytes::{Bytes, BytesMut};
use hyper::body::{Body, Frame};
use parking_lot::Mutex;

use super::wakeups::Wakeups;
use crate::admission::Charge;

/// The handler's end of a body.
#[derive(Debug)]
pub(crate) struct Http2Body {
    /// The data that came with the headers.
    first: Bytes,
    /// `None`: `first` is the whole body.
    rest: Option<Arc<Mutex<Unread>>>,
}

/// The connection's end of a body that is still coming. Dropping it breaks the body off.
#[derive(Debug)]
pub(super) struct Inbox(Arc<Mutex<Unread>>);

/// The error of a body whose stream was reset, or whose connection has ended.
#[derive(Debug, thiserror::Error)]
#[error("the stream was closed before its request was complete")]
pub(crate) struct BrokenOff;

#[derive(Debug)]
struct Unread {
    bytes: BytesMut,
    charge: Charge,
    state: State,
    reader: Option<Waker>,
    stream: u32,
    wakeups: Arc<Wakeups>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Open,
    Complete,
    /// One of the two ends was dropped.
    Closed,
}

impl Http2Body {
    pub(super) fn whole(bytes: Bytes) -> Self {
        Self { first: bytes, rest: None }
    }

    /// A body of `stream` that begins with `first`.
    pub(super) fn open(
        first: Bytes,
        stream: u32,
        charge: Charge,
        wakeups: &Arc<Wakeups>,
    ) -> (Self, Inbox) {
        let wakeups = Arc::clone(wakeups);
        let bytes = BytesMut::new();
        let unread = Unread { bytes, charge, state: State::Open, reader: None, stream, wakeups };
        let unread = Arc::new(Mutex::new(unread));
        (Self { first, rest: Some(Arc::clone(&unread)) }, Inbox(unread))
    }
}

impl Inbox {
    /// Adds data, with room for `later_bytes`, and with `ends` completes the body. Returns whether
    /// the data was kept: it is not once the handler has dropped the body.
    pub(super) fn push(&self, data: &[u8], later_bytes: usize, ends: bool) -> bool {
        let mut unread = self.0.lock();
        if unread.state != State::Open {
            return false;
        }
        if ends {
            unread.state = State::Complete;
        }
        unread.bytes.reserve(data.len() + later_bytes);
        unread.bytes.extend_from_slice(data);
        let bytes = unread.bytes.capacity();
        unread.charge.set(bytes);
        let reader = unread.reader.take_if(|_| ends || !data.is_empty());
        drop(unread);
        if let Some(reader) = reader {
            reader.wake();
        }
        true
    }
}

impl Drop for Inbox {
    fn drop(&mut self) {
        let mut unread = self.0.lock();
        // A handler that has passed its body on must not take a part of it for the whole.
        if !unread.take().is_empty() || unread.state == State::Open {
            unread.state = State::Closed;
        }
        let reader = unread.reader.take();
        drop(unread);
        if let Some(reader) = reader {
            reader.wake();
        }
    }
}

impl Unread {
    /// Takes the data, and releases its window.
    fn take(&mut self) -> Bytes {
        if !self.bytes.is_empty() {
            self.wakeups.consume(self.stream, self.bytes.len());
        }
        self.charge.set(0);
        mem::take(&mut self.bytes).freeze()
    }
}

impl Drop for Http2Body {
    fn drop(&mut self) {
        if let Some(rest) = &self.rest {
            let mut unread = rest.lock();
            unread.take();
            unread.state = State::Closed;
            unread.reader = None;
        }
    }
}

impl Body for Http2Body {
    type Data = Bytes;
    type Error = BrokenOff;

    /// Trailers are not passed on: gRPC's clients send none.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BrokenOff>>> {
        if !self.first.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(mem::take(&mut self.first)))));
        }
        let Some(rest) = &self.rest else { return Poll::Ready(None) };
        let mut unread = rest.lock();
        if !unread.bytes.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(unread.take()))));
        }
        match unread.state {
            State::Complete => Poll::Ready(None),
            State::Closed => Poll::Ready(Some(Err(BrokenOff))),
            State::Open => {
                unread.reader = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }
}
