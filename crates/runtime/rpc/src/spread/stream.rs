//! A streamed response whose frames another thread makes for a while.
//!
//! The body moves only right after a frame, when it has released all that other clients wait for:
//! its next owner may not poll it until the client reads. It comes back through the queue of its
//! frames, which keeps them in order.

use std::{
    convert::Infallible,
    iter, mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame};
use tokio::sync::{
    OwnedSemaphorePermit, Semaphore,
    mpsc::{self, UnboundedReceiver, UnboundedSender},
};
use tonic::Status;

use crate::{
    ClientConnection, StreamBody,
    admission::{Charge, MemoryAccount},
    grpc::failure,
};

/// A stream looks for a helper whenever it has sent this much, so a quiet one stays.
const BYTES_BETWEEN_LOOKS: usize = 64 << 10;
/// A stream comes back with its first frame after this time, and is lent again if that is of use.
const LOAN: Duration = Duration::from_secs(1);
/// The bytes that a helper queues for the connection. It holds one more piece while it waits.
const AHEAD_BYTES_MAX: usize = 256 << 10;
/// The bytes that a helper makes before its own connections have their turn.
const HELPER_TURN_BYTES: usize = 256 << 10;
/// A piece counts as at least this much of both.
const PIECE_BYTES_MIN: usize = 512;
/// The number of streams of one connection that are lent at a time.
const LENT_STREAMS_MAX: usize = 16;

/// The same body, which is lent while the connection's thread is busy.
pub(crate) fn movable(body: StreamBody, connection: &Arc<ClientConnection>) -> StreamBody {
    if !connection.lending.as_ref().is_some_and(|it| it.lender.lends_light_work()) {
        return body;
    }
    let connection = Arc::clone(connection);
    Box::pin(Movable { place: Place::Here(body), connection, sent_bytes: 0 })
}

struct Movable {
    place: Place,
    connection: Arc<ClientConnection>,
    /// Since the last look for a helper.
    sent_bytes: usize,
}

enum Place {
    Here(StreamBody),
    Lent {
        queue: UnboundedReceiver<Queued>,
        _counted: Arc<()>,
    },
    /// The body panicked on its helper.
    Lost,
}

enum Queued {
    Frame { frame: Frame<Bytes>, _charge: Option<Charge>, _room: OwnedSemaphorePermit },
    Body(StreamBody),
}

impl Movable {
    /// Notes a piece that the body has made here, and lends the body if it is time.
    fn note_sent(&mut self, bytes: usize) {
        self.sent_bytes += bytes;
        if self.sent_bytes < BYTES_BETWEEN_LOOKS {
            return;
        }
        self.sent_bytes = 0;
        if let Some(lending) = &self.connection.lending
            && Arc::strong_count(&lending.streams) <= LENT_STREAMS_MAX
            && let Some(helper) = lending.lender.helper()
        {
            let (sender, queue) = mpsc::unbounded_channel();
            let lent = Place::Lent { queue, _counted: Arc::clone(&lending.streams) };
            if let Place::Here(body) = mem::replace(&mut self.place, lent) {
                let account = Arc::clone(&self.connection.account);
                lending.lender.lend(helper, iter::once(run(body, sender, account)));
            }
        }
    }
}

impl Body for Movable {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        loop {
            match &mut self.place {
                Place::Here(body) => {
                    let frame = ready!(body.as_mut().poll_frame(cx));
                    if let Some(piece) = frame.iter().flatten().find_map(Frame::data_ref) {
                        self.note_sent(piece.len());
                    }
                    return Poll::Ready(frame);
                }
                Place::Lent { queue, .. } => match ready!(queue.poll_recv(cx)) {
                    Some(Queued::Frame { frame, .. }) => return Poll::Ready(Some(Ok(frame))),
                    Some(Queued::Body(body)) => self.place = Place::Here(body),
                    None => {
                        self.place = Place::Lost;
                        let trailers = failure(&Status::internal("the call's handler panicked"));
                        return Poll::Ready(Some(Ok(Frame::trailers(trailers))));
                    }
                },
                Place::Lost => return Poll::Ready(None),
            }
        }
    }
}

/// The helper's task. It ends as soon as the connection has dropped the response.
async fn run(mut body: StreamBody, queue: UnboundedSender<Queued>, account: Arc<MemoryAccount>) {
    tokio::select! {
        biased;
        () = queue.closed() => {}
        () = make_frames(&mut body, &queue, &account) => drop(queue.send(Queued::Body(body))),
    }
}

/// Queues frames, as far as there is room, until the body or the loan has ended.
async fn make_frames(
    body: &mut StreamBody,
    queue: &UnboundedSender<Queued>,
    account: &Arc<MemoryAccount>,
) {
    let room = Arc::new(Semaphore::new(AHEAD_BYTES_MAX));
    let began = Instant::now();
    let mut turn_bytes = 0;
    while began.elapsed() < LOAN
        && !account.is_evicted()
        && let Some(Ok(frame)) = body.frame().await
    {
        let piece = frame.data_ref();
        let charge = piece.map(|piece| account.charge_piece(piece));
        let bytes = piece.map_or(0, Bytes::len).clamp(PIECE_BYTES_MIN, AHEAD_BYTES_MAX);
        turn_bytes += bytes;
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let Ok(room) = Arc::clone(&room).acquire_many_owned(bytes).await else {
            // Nothing closes the semaphore. The body must not go on without this frame.
            return std::future::pending().await;
        };
        drop(queue.send(Queued::Frame { frame, _charge: charge, _room: room }));
        // A client that keeps up never makes it wait for room.
        if turn_bytes >= HELPER_TURN_BYTES {
            turn_bytes = 0;
            tokio::task::yield_now().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        future::poll_fn,
        sync::atomic::{AtomicUsize, Ordering::Relaxed},
    };

    use http_body_util::StreamBody as FrameStream;
    use tokio::{runtime::Handle, time::timeout};

    use super::*;
    use crate::{
        ClientInfo, ClientTransport,
        spread::{Plan, ThreadPool},
    };

    #[tokio::test(start_paused = true)]
    async fn unread_streams_are_lent_and_made_only_within_their_limits() {
        const STREAMS: usize = LENT_STREAMS_MAX + 3;
        let (lender, _guard) =
            ThreadPool::new(iter::repeat_n(Handle::current(), 8)).unwrap().join(0);
        *lender.plan.lock() = Plan::always_lending(8);
        let transport = Arc::new(ClientTransport::default());
        let lending = Some(lender.for_connection());
        let connection = transport.connect_lending(ClientInfo::default(), lending);
        let made = Arc::new(AtomicUsize::new(0));
        let mut bodies = Vec::new();
        for _ in 0..STREAMS {
            let made = Arc::clone(&made);
            let frames = tokio_stream::iter(iter::repeat_with(move || {
                made.fetch_add(BYTES_BETWEEN_LOOKS, Relaxed);
                Ok(Frame::data(Bytes::from(vec![0; BYTES_BETWEEN_LOOKS])))
            }));
            let mut body = movable(Box::pin(FrameStream::new(frames)), &connection);
            poll_fn(|cx| body.as_mut().poll_frame(cx)).await.unwrap().unwrap();
            bodies.push(body);
        }
        // The paused clock moves only when all tasks wait.
        let all_wait = || timeout(Duration::from_secs(1), std::future::pending::<()>());
        all_wait().await.unwrap_err();
        let ahead = made.load(Relaxed) - STREAMS * BYTES_BETWEEN_LOOKS;
        assert!(ahead > 0 && ahead <= LENT_STREAMS_MAX * (AHEAD_BYTES_MAX + BYTES_BETWEEN_LOOKS));
        assert_eq!(transport.memory_load().used, ahead as u64);
        drop(bodies);
        all_wait().await.unwrap_err();
        assert_eq!((transport.memory_load().used, Arc::strong_count(&made)), (0, 1));
    }

    #[tokio::test]
    async fn stream_whose_client_keeps_up_lets_its_helper_do_other_work() {
        const PIECE_BYTES: usize = HELPER_TURN_BYTES / 4;
        let connection = Arc::new(ClientTransport::default()).connect(ClientInfo::default());
        let (sender, mut queue) = mpsc::unbounded_channel();
        let made = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&made);
        let frames = tokio_stream::iter(iter::repeat_with(move || {
            while queue.try_recv().is_ok() {}
            counted.fetch_add(PIECE_BYTES, Relaxed);
            Ok(Frame::data(Bytes::from(vec![0; PIECE_BYTES])))
        }));
        let account = Arc::clone(&connection.account);
        let mut task = Box::pin(run(Box::pin(FrameStream::new(frames)), sender, account));
        for turns in 1..=3 {
            assert!(poll_fn(|cx| Poll::Ready(task.as_mut().poll(cx))).await.is_pending());
            assert_eq!(made.load(Relaxed), turns * HELPER_TURN_BYTES);
        }
    }
}
