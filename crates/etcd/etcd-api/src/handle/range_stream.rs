//! Ranges as a stream of chunks: the server holds one chunk at a time, however large the range is.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use quorate_etcd_kv::{
    RangeStream, RequestError, StreamStep,
    auth::{Access, Right},
    check,
};
use quorate_etcd_proto::etcdserverpb::{RangeRequest, RangeStreamResponse};
use quorate_rpc::admission::{Charge, Permit, Reservation};
use tokio_stream::Stream;

use super::stall::StallGuard;
use crate::{
    admission::long_work::{ANSWER_COPIES, Paced},
    backend::ServerError,
    front::{Front, layers, stream_work::StreamWork},
    sites::KeyRead,
};

/// The target size of a chunk. Large enough that framing is negligible, small enough for many
/// streams at once.
const CHUNK_BYTES: usize = 256 * 1024;

/// Starts a streamed range. All chunks show one state; only the last has a header, `more` and
/// `count`.
///
/// # Errors
/// Those of [`check::range_stream`], of a read barrier and of the read;
/// [`ServerError::TooManyRequests`] when too many wait.
pub async fn range_stream(
    front: &Arc<Front>,
    request: RangeRequest,
) -> Result<StallGuard<RangeChunks>, ServerError> {
    refuse_unsupported(&request)?;
    let open = front.admission.range_streams.acquire(front.client, 1)?.await;
    let wanted = |access: Access<'_>| access.keys(Right::Read, &request.key, &request.range_end);
    let ticket = front
        .wait_until_keys_readable(request.serializable, KeyRead::Range(&request), wanted)
        .await?;
    front.check_token()?;
    let file_bytes = front.backend.status().view_bytes;
    let reader = front.permitted(wanted)?;
    layers::confirm(ticket).await?;
    let pieces = reader.range_stream(&request, CHUNK_BYTES)?;
    let chunks = RangeChunks {
        front: Arc::clone(front),
        pieces: StreamWork::repeatable(pieces, |it, budget| {
            Ok((it.advance(budget)?, it.held_bytes()))
        }),
        whole: (request.sort_target != 0).then(|| front.connection.account.reservation()),
        keys: (request.key, request.range_end),
        charge: front.connection.account.charge(0),
        _open: open,
    };
    Ok(StallGuard::with_view(chunks, front.stall_policy(), front.backend.views(), file_bytes))
}

/// etcd distinguishes sorting from filtering in its refusal.
fn refuse_unsupported(request: &RangeRequest) -> Result<(), ServerError> {
    let sorted = !check::is_default_ordering(request);
    match check::range_stream(request) {
        Err(RequestError::StreamUnsupported) if !sorted => {
            Err(ServerError::Unimplemented("RangeStream does not support revision filters"))
        }
        result => Ok(result?),
    }
}

/// The chunks of one range, read as the client consumes them.
#[derive(Debug)]
pub struct RangeChunks {
    front: Arc<Front>,
    /// Each slice also tells the bytes that are held after it.
    pieces: StreamWork<RangeStream, (StreamStep, usize)>,
    /// The key and range end, which the caller must be permitted to read at each chunk.
    keys: (Bytes, Bytes),
    /// The memory charge for the current chunk.
    charge: Charge,
    /// A range with a sort target is one chunk, which reserves its memory as it grows.
    whole: Option<Reservation>,
    _open: Permit,
}

impl Paced for RangeChunks {
    fn sending(&mut self) {
        self.pieces.leave();
    }
}

impl Stream for RangeChunks {
    type Item = Result<RangeStreamResponse, ServerError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        loop {
            let (step, held_bytes) = ready!(this.pieces.poll_slice(&this.front, cx))?;
            if let Some(memory) = &mut this.whole {
                this.front.check_read_bytes(held_bytes)?;
                let bytes = held_bytes.saturating_sub(CHUNK_BYTES).saturating_mul(ANSWER_COPIES);
                memory
                    .try_set(bytes)
                    .map_err(|cause| this.front.lacks_memory(cause, ANSWER_COPIES))?;
            }
            let is_reserved = this.whole.is_some();
            this.charge.set(if is_reserved { held_bytes.min(CHUNK_BYTES) } else { held_bytes });
            return Poll::Ready(match step {
                StreamStep::Working => continue,
                StreamStep::Ended => None,
                StreamStep::Chunk(mut piece) => {
                    let (key, end) = &this.keys;
                    if let Err(error) = this.front.permitted(|it| it.keys(Right::Read, key, end)) {
                        return Poll::Ready(Some(Err(error.into())));
                    }
                    if piece.header.is_some() {
                        this.front.complete(&mut piece.header);
                    }
                    Some(Ok(RangeStreamResponse { range_response: Some(piece) }))
                }
            });
        }
    }
}
