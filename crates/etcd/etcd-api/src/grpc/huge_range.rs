//! Sends one range response of up to gigabytes with only a few megabytes in memory.
//!
//! gRPC needs a message's length first. So the range was measured in the index; here it is read,
//! from the same state, as the client consumes it. It holds the memory permit of its first part
//! until the end, which bounds the number of states pinned this way.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use prost::Message;
use quorate_etcd_kv::LongRange;
use quorate_etcd_proto::{etcdserverpb::RangeResponse, mvccpb::KeyValue};
use quorate_rpc::grpc::{CallReply, Segments};
use tokio_stream::Stream;
use tonic::Status;

use super::segments::PushEtcd;
use crate::{
    admission::long_work::{AnswerPermit, Rest},
    backend::ServerError,
    front::{Front, stream_work::StreamWork},
    handle::stall::StallGuard,
};

/// The largest message that protobuf's libraries read, and that etcd sends.
const MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

/// The answer that begins with the pairs in `made`.
pub(super) fn reply(
    front: &Arc<Front>,
    mut made: Segments,
    rest: Rest,
    end: &RangeResponse,
    mut room: Option<Box<AnswerPermit>>,
) -> Result<CallReply, Status> {
    let bytes = made.len() + rest.bytes + end.encoded_len();
    if bytes > MESSAGE_BYTES_MAX {
        let text = format!(
            "grpc: trying to send message larger than max ({bytes} vs. {MESSAGE_BYTES_MAX})"
        );
        return Err(Status::resource_exhausted(text));
    }
    made.begin_range(end, rest.bytes);
    if let Some(room) = &mut room {
        room.memory.shrink_to(rest.range.held_bytes());
    }
    let pieces = Pieces {
        front: Arc::clone(front),
        made,
        range: Some(StreamWork::repeatable(rest.range, |range, budget| {
            let mut pairs = Vec::new();
            range.advance_or_rewind(budget, &mut pairs).map(|end| (pairs, end))
        })),
        _room: room,
    };
    Ok(CallReply::pieces(StallGuard::with_view(
        pieces,
        front.stall_policy(),
        front.backend.views(),
        front.backend.status().view_bytes,
    )))
}

/// The pairs of a slice and, after the last of them, the response without its pairs.
type Slice = (Vec<KeyValue>, Option<RangeResponse>);

struct Pieces {
    front: Arc<Front>,
    made: Segments,
    /// `None` once everything is encoded. Queued only while no encoded data is pending, so never
    /// while it waits for the client.
    range: Option<StreamWork<LongRange, Slice>>,
    _room: Option<Box<AnswerPermit>>,
}

impl Stream for Pieces {
    type Item = Result<Bytes, ServerError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        while this.made.is_empty()
            && let Some(range) = &mut this.range
        {
            let (pairs, end) = ready!(range.poll_slice(&this.front, cx))?;
            this.made.push_pairs(&pairs);
            if let Some(end) = end {
                this.made.end_range(&end);
                this.range = None;
            }
        }
        Poll::Ready(this.made.pop().map(Ok))
    }
}
