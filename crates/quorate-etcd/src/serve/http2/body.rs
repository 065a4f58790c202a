//! The body of a call, as the handlers read it.
//!
//! What lies unread in the library is on no account, and each frame there keeps the buffer that it was read with. So a call's task
//! [takes out](Inbox::collect) whatever its handler leaves. The client gets its window back only when the handler reads.

use std::{
    mem,
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll, Waker, ready},
};

use bytes::{Bytes, BytesMut};
use h2::{Error as H2Error, RecvStream};
use hyper::body::{Body, Frame};
use parking_lot::Mutex;

use crate::accounts::{Account, Charge, SMALL_BYTES};

/// What a client sends on a call.
#[derive(Debug)]
pub(crate) struct RequestBody {
    /// What came with the headers.
    first: Option<Bytes>,
    /// `None`: that was all.
    rest: Option<Arc<Mutex<Inbox>>>,
}

/// A body that is still coming.
#[derive(Debug)]
pub(super) struct Inbox {
    stream: RecvStream,
    unread: BytesMut,
    charge: Charge,
}

impl RequestBody {
    /// What has come already is charged to `call`.
    pub(super) fn new(mut stream: RecvStream, call: &mut Charge) -> Self {
        let first = match stream.poll_data(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Some(Ok(first))) => Some(release(&mut stream, first)),
            // The library tells an error, or the end, again.
            Poll::Ready(_) | Poll::Pending => None,
        };
        call.add(first.as_ref().map_or(0, Bytes::len).saturating_sub(SMALL_BYTES));
        let is_whole = first.is_some() && stream.is_end_stream();
        Self { first, rest: (!is_whole).then(|| Inbox::new(stream, call.account())) }
    }

    /// Where the rest gathers, for as long as the handler wants it.
    pub(super) fn inbox(&self) -> Weak<Mutex<Inbox>> {
        self.rest.as_ref().map(Arc::downgrade).unwrap_or_default()
    }
}

impl Inbox {
    fn new(stream: RecvStream, account: &Arc<Account>) -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self { stream, unread: BytesMut::new(), charge: account.charge(0) }))
    }

    /// Takes what has come out of the library, and asks to be woken by more.
    pub(super) fn collect(&mut self, cx: &mut Context<'_>) {
        while let Poll::Ready(Some(Ok(data))) = self.stream.poll_data(cx) {
            self.unread.extend_from_slice(&data);
        }
        // Nobody reads trailers, and a call may stay open long after them.
        drop(self.stream.poll_trailers(cx));
        self.charge.set(self.unread.capacity());
    }

    fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, H2Error>>> {
        let next = if self.unread.is_empty() {
            ready!(self.stream.poll_data(cx))
        } else {
            self.charge.set(0);
            Some(Ok(mem::take(&mut self.unread).freeze()))
        };
        Poll::Ready(next).map_ok(|data| release(&mut self.stream, data))
    }
}

/// The library gives the window back only for what is still with it.
impl Drop for Inbox {
    fn drop(&mut self) {
        if !self.unread.is_empty() {
            release(&mut self.stream, mem::take(&mut self.unread).freeze());
        }
    }
}

/// Lets the client send as much again.
fn release(stream: &mut RecvStream, data: Bytes) -> Bytes {
    // Fails only for more than was received.
    let _ = stream.flow_control().release_capacity(data.len());
    data
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = H2Error;

    /// Trailers are not read: gRPC's clients send none.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, H2Error>>> {
        match (self.first.take(), &self.rest) {
            (None, Some(rest)) => rest.lock().poll_data(cx).map_ok(Frame::data),
            (first, _) => Poll::Ready(first.map(|first| Ok(Frame::data(first)))),
        }
    }
}
