//! The body of a call, as the handlers read it.
//!
//! Data that lies unread in `h2` is charged to no account, and each frame there keeps its read
//! buffer alive. So a call's task [drains](Inbox::collect) whatever its handler leaves. The client
//! gets its window back only when the handler reads.

use std::{
    mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker, ready},
};

use bytes::{Bytes, BytesMut};
use h2::{Error as H2Error, RecvStream};
use hyper::body::{Body, Frame};
use parking_lot::Mutex;

use crate::admission::{Charge, MemoryAccount, SMALL_BYTES};

/// The request body of a call.
#[derive(Debug)]
pub(crate) struct Http2Body {
    /// The data that came with the headers.
    first: Option<Bytes>,
    /// `None`: `first` is the whole body.
    rest: Option<Arc<Mutex<Inbox>>>,
}

/// A body that is still coming.
#[derive(Debug)]
pub(super) struct Inbox {
    stream: RecvStream,
    unread: BytesMut,
    charge: Charge,
}

impl Http2Body {
    /// Data that has already arrived is charged to `call`.
    pub(super) fn new(mut stream: RecvStream, call: &mut Charge) -> Self {
        let first = match stream.poll_data(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(Some(Ok(first))) => Some(release(&mut stream, first)),
            // `h2` reports an error, or the end, again on the next poll.
            Poll::Ready(_) | Poll::Pending => None,
        };
        call.add(first.as_ref().map_or(0, Bytes::len).saturating_sub(SMALL_BYTES));
        let is_whole = first.is_some() && stream.is_end_stream();
        Self { first, rest: (!is_whole).then(|| Inbox::new(stream, call.account())) }
    }

    /// The buffer for the rest of the body. The call keeps it after the handler drops the body:
    /// otherwise `h2` would store trailers that nothing can remove.
    pub(super) fn inbox(&self) -> Option<Arc<Mutex<Inbox>>> {
        self.rest.clone()
    }
}

impl Inbox {
    fn new(stream: RecvStream, account: &Arc<MemoryAccount>) -> Arc<Mutex<Self>> {
        Arc::new(Mutex::new(Self { stream, unread: BytesMut::new(), charge: account.charge(0) }))
    }

    /// Drains received data from `h2`, and registers for a wake-up on more. Keeps the data only
    /// while a handler has the body.
    pub(super) fn collect(shared: &Arc<Mutex<Self>>, cx: &mut Context<'_>) {
        let inbox = &mut *shared.lock();
        while let Poll::Ready(Some(Ok(data))) = inbox.stream.poll_data(cx) {
            inbox.unread.extend_from_slice(&data);
        }
        if Arc::strong_count(shared) == 1 {
            inbox.discard();
        }
        // Discard trailers: no handler reads them, and a call may stay open long after them.
        drop(inbox.stream.poll_trailers(cx));
        inbox.charge.set(inbox.unread.capacity());
    }

    fn discard(&mut self) {
        if !self.unread.is_empty() {
            release(&mut self.stream, mem::take(&mut self.unread).freeze());
        }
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

/// `h2` releases the window only for data that it still holds.
impl Drop for Inbox {
    fn drop(&mut self) {
        self.discard();
    }
}

/// Releases the flow-control window for `data`.
fn release(stream: &mut RecvStream, data: Bytes) -> Bytes {
    // Fails only for more than was received.
    let _ = stream.flow_control().release_capacity(data.len());
    data
}

impl Body for Http2Body {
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use http::Request;
    use tokio::{io::duplex, time::timeout};

    use super::*;
    use crate::admission::MemoryBudget;

    #[tokio::test(start_paused = true)]
    async fn what_comes_after_the_handler_has_its_request_is_not_kept() {
        let (near, far) = duplex(1 << 16);
        let (mut client, connection) = h2::client::handshake(near).await.unwrap();
        tokio::spawn(connection);
        let (_answer, mut call) =
            client.send_request(Request::post("http://x/").body(()).unwrap(), false).unwrap();
        let mut server = h2::server::handshake(far).await.unwrap();
        let (request, _reply) = server.accept().await.unwrap().unwrap();
        let mut charge = MemoryBudget::new(1 << 20).open(1).charge(0);
        let inbox = Http2Body::new(request.into_body(), &mut charge).inbox().unwrap();

        call.send_data("late".into(), false).unwrap();
        call.send_trailers(crate::body::success()).unwrap();
        timeout(Duration::from_secs(1), server.accept()).await.unwrap_err();
        assert!(!inbox.lock().stream.is_end_stream(), "the library holds both");
        Inbox::collect(&inbox, &mut Context::from_waker(Waker::noop()));
        let inbox = inbox.lock();
        assert!(inbox.stream.is_end_stream() && inbox.unread.capacity() == 0);
    }
}
