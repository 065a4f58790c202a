//! The body of a request, in pieces, so that a slow upload can be told from a silent server.

use std::{
    convert::Infallible,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use parking_lot::Mutex;

use super::transport::Exchange;

const PIECE_BYTES: usize = 32 << 10;
/// The sent bytes that may still wait in sockets, where their progress cannot be seen.
const BUFFERED_BYTES_MAX: usize = 4 << 20;
/// The slowest rate at which those are expected to leave.
const DRAINED_BYTES_PER_MS: usize = 64;

/// Notes each piece that the connection takes as a move of its exchange.
pub(super) struct Upload {
    rest: Bytes,
    sent_bytes: usize,
    record: Arc<Mutex<Exchange>>,
}

impl Upload {
    pub(super) fn new(content: Bytes, record: Arc<Mutex<Exchange>>) -> Self {
        Self { rest: content, sent_bytes: 0, record }
    }
}

impl Body for Upload {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let piece_bytes = self.rest.len().min(PIECE_BYTES);
        if piece_bytes == 0 {
            return Poll::Ready(None);
        }
        self.sent_bytes += piece_bytes;
        let drain_ms = self.sent_bytes.min(BUFFERED_BYTES_MAX) / DRAINED_BYTES_PER_MS;
        self.record.lock().moved = Some(Instant::now() + Duration::from_millis(drain_ms as u64));
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(piece_bytes)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn each_piece_counts_as_a_move_until_the_sockets_may_have_drained() {
        let record = Arc::<Mutex<Exchange>>::default();
        let begun = Instant::now();
        let mut upload = Upload::new(vec![7; 2 * PIECE_BYTES + 1].into(), Arc::clone(&record));
        let mut sizes = Vec::new();
        while let Poll::Ready(Some(Ok(frame))) =
            Pin::new(&mut upload).poll_frame(&mut Context::from_waker(Waker::noop()))
        {
            sizes.push(frame.into_data().unwrap().len());
            let drain = Duration::from_millis((sizes.iter().sum::<usize>() / 64) as u64);
            assert!(record.lock().moved.take().unwrap() >= begun + drain);
        }
        assert_eq!(sizes, [PIECE_BYTES, PIECE_BYTES, 1]);
    }
}
