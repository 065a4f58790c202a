//! Replies that are sent as the client reads them: large messages and streams.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use prost::Message;
use quorate_etcd_common::methods::Method;
use quorate_rpc::grpc::{CallReply, ReplySource, Segments};
use tokio_stream::Stream;
use tonic::{Code, Status};

use super::{leader::LeaderGuard, segments::PushEtcd};
use crate::{
    admission::long_work::{AnswerPermit, Paced},
    backend::ServerError,
    front::Front,
    handle::stall::{StallGuard, StallPolicy},
};

/// A reply with one large message. Its memory permit is released as the client reads it, and
/// revoked if the client stalls.
pub(super) fn large(message: Segments, mut room: AnswerPermit, policy: StallPolicy) -> CallReply {
    room.lane.set_weight(message.len() as u64);
    room.memory.shrink_to(message.len());
    CallReply::pieces(StallGuard::new(LargePieces { message, room }, policy))
}

/// The unsent part of a large message.
#[derive(Debug)]
struct LargePieces {
    message: Segments,
    room: AnswerPermit,
}

impl Stream for LargePieces {
    type Item = Result<Bytes, ServerError>;

    fn poll_next(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        // A piece counts until the next is asked for, since it may be nearly the whole message.
        let left = self.message.len() as u64;
        self.room.lane.set_weight(left);
        let piece = self.message.pop();
        // The connection is charged for the piece.
        let unsent = self.message.len();
        self.room.memory.shrink_to(unsent);
        Poll::Ready(piece.map(Ok))
    }
}

/// Streams `messages` as the reply to a call of `method`; with a guard it ends when the leader is
/// lost.
pub(super) fn stream<S, M, E>(
    front: &Arc<Front>,
    method: Method,
    messages: S,
    leader: Option<LeaderGuard>,
) -> CallReply
where
    S: Stream<Item = Result<M, E>> + Paced + Send + Unpin + 'static,
    M: Message + 'static,
    E: Into<Status>,
{
    CallReply::source(Source { front: Arc::clone(front), method, messages, leader })
}

struct Source<S> {
    front: Arc<Front>,
    method: Method,
    messages: S,
    leader: Option<LeaderGuard>,
}

impl<S, M, E> ReplySource for Source<S>
where
    S: Stream<Item = Result<M, E>> + Paced + Send + Unpin + 'static,
    M: Message + 'static,
    E: Into<Status>,
{
    fn poll_message(
        &mut self,
        cx: &mut Context<'_>,
        out: &mut Segments,
    ) -> Poll<Option<Result<(), Status>>> {
        let next = Pin::new(&mut self.messages).poll_next(cx);
        next.map_ok(|message| out.push_framed(&message)).map_err(|error| {
            let status: Status = error.into();
            self.front.report_refusal(self.method.spec().log_name(), self.front.user(), &status);
            status
        })
    }

    fn poll_abort(&mut self, cx: &mut Context<'_>) -> Poll<Status> {
        self.leader.as_mut().map_or(Poll::Pending, |guard| guard.poll_lost(cx))
    }

    fn sending(&mut self) {
        self.messages.sending();
    }

    fn is_movable(&self) -> bool {
        self.method == Method::Watch
    }

    fn ended(&mut self, code: Code, took: Duration) {
        self.front.metrics.count_stream(self.method, code, took);
    }
}
