//! The task of one call: it waits for the response and sends it as the client reads it.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes};
use h2::{Error as H2Error, Reason, SendStream, server::SendResponse};
use http::{HeaderValue, Response, header::CONTENT_LENGTH};
use hyper::body::Body;
use parking_lot::Mutex;

use super::body::Inbox;
use crate::{
    ReplyBody,
    admission::{Charge, SMALL_BYTES},
    body::success,
    grpc::deadline::Deadline,
    server::router::Dispatched,
};

/// The memory that `h2` needs to queue a frame, and to keep its call if that has ended.
const FRAME_COST_BYTES: usize = 512;
/// The reset reason for a call that its client has not reset. A dropped stream would send `CANCEL`,
/// after which etcd's client resumes no watch.
const GIVEN_UP: Reason = Reason::INTERNAL_ERROR;

/// Bytes that stay charged until `h2` has written them, which may be long after their call's task
/// has ended.
#[derive(Debug, Default)]
pub(super) struct Piece {
    bytes: Bytes,
    _charge: Option<Charge>,
}

impl Buf for Piece {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
    }
}

/// The resources of a call, other than its handler.
pub(super) struct OpenCall {
    pub(super) charge: Charge,
    pub(super) inbox: Option<Arc<Mutex<Inbox>>>,
}

impl OpenCall {
    /// Sends the response to its client. A reset by the client ends the call.
    pub(super) async fn carry(self, request: Dispatched, mut reply: SendResponse<Piece>) {
        let answered = {
            let mut answer = pin!(request.response());
            self.wait(|cx| match answer.as_mut().poll(cx) {
                Poll::Ready(response) => Poll::Ready(Ok(response)),
                // Resolves when the connection ends, too.
                Poll::Pending => Poll::Ready(Err(ready!(reply.poll_reset(cx))?.into())),
            })
            .await
        };
        let Ok(response) = answered else { return reply.send_reset(GIVEN_UP) };
        if let Err(error) = self.send(response, &mut reply).await {
            reply.send_reset(GIVEN_UP);
            tracing::trace!(%error, "a client left before its answer was sent");
        }
    }

    /// Sends a response: its head, then its body as the client reads it.
    async fn send(
        mut self,
        response: Response<ReplyBody>,
        reply: &mut SendResponse<Piece>,
    ) -> Result<(), H2Error> {
        let (head, mut body) = response.into_parts();
        let deadline = head.extensions.get::<Deadline>().copied().unwrap_or_default();
        let mut response = Response::from_parts(head, ());
        if let ReplyBody::Plain(bytes) = &body {
            response.headers_mut().entry(CONTENT_LENGTH).or_insert(HeaderValue::from(bytes.len()));
        }
        let only_head = body.is_end_stream();
        let mut stream = reply.send_response(response, only_head)?;
        if only_head {
            return Ok(());
        }
        self.charge.add(body.made_bytes().saturating_sub(SMALL_BYTES));
        let trailers = loop {
            let next = self.wait(|cx| match Pin::new(&mut body).poll_frame(cx) {
                Poll::Ready(frame) => Poll::Ready(Ok(frame)),
                Poll::Pending => Poll::Ready(Err(ready!(stream.poll_reset(cx))?.into())),
            });
            let Some(Ok(frame)) = next.await? else { break None };
            let bytes = match frame.into_data() {
                Ok(bytes) => bytes,
                Err(other) => break other.into_trailers().ok(),
            };
            let charge = matches!(body, ReplyBody::Stream(_)).then(|| self.charge_piece(&bytes));
            deadline.limit(pin!(self.room(&mut stream))).await.map_err(|_| Reason::CANCEL)??;
            if charge.is_none() && body.made_bytes() == 0 {
                stream.send_data(Piece { bytes, _charge: Some(self.charge) }, false)?;
                break matches!(body, ReplyBody::Success).then(success);
            }
            stream.send_data(Piece { bytes, _charge: charge }, false)?;
        };
        let Some(trailers) = trailers else { return stream.send_data(Piece::default(), true) };
        stream.reserve_capacity(0);
        stream.send_trailers(trailers)
    }

    fn charge_piece(&self, piece: &Bytes) -> Charge {
        let mut charge = self.charge.account().charge_piece(piece);
        charge.add(FRAME_COST_BYTES);
        charge
    }

    /// Waits until the stream has capacity for a part of a piece. `h2` then buffers the whole
    /// piece, so no more is produced until that is sent.
    async fn room(&self, stream: &mut SendStream<Piece>) -> Result<(), H2Error> {
        // Reserving one byte keeps none of the connection's window from other calls.
        stream.reserve_capacity(1);
        self.wait(|cx| {
            while stream.capacity() == 0 {
                ready!(stream.poll_capacity(cx)).ok_or(Reason::CANCEL)??;
            }
            Poll::Ready(Ok(()))
        })
        .await
    }

    /// Waits for `poll`, and meanwhile collects what the client sends. An eviction ends it at once:
    /// thousands of calls may build their responses before their connection's task runs.
    fn wait<T>(
        &self,
        mut poll: impl FnMut(&mut Context<'_>) -> Poll<Result<T, H2Error>>,
    ) -> impl Future<Output = Result<T, H2Error>> {
        poll_fn(move |cx| {
            if self.charge.account().is_evicted() {
                return Poll::Ready(Err(GIVEN_UP.into()));
            }
            let polled = poll(cx);
            if polled.is_pending()
                && let Some(inbox) = &self.inbox
            {
                Inbox::collect(inbox, cx);
            }
            polled
        })
    }
}
