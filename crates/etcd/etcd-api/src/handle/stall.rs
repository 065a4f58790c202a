//! Cancels a response stream when its client stops reading, or reads too slowly.
//!
//! A streamed response pins a state, which retains the space of everything deleted since. The
//! stream is not polled while its client's flow-control window is closed, so it can't check a clock
//! by itself: a separate task does, and drops the stream's source. The next poll returns an error.
//!
//! A client that keeps up `TAKEN_BYTES_MIN` is not canceled, until the server needs the space: see
//! [`OpenViews`].

use std::{
    pin::Pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tokio_stream::Stream;

use crate::{
    admission::long_work::Paced,
    backend::ServerError,
    front::Front,
    metrics::Metrics,
    open_views::{HoldsView, NotedView, OpenViews},
};

/// The error text for a client that was too slow.
const STALLED: &str = "the client read the stream too slowly for too long";

/// The bytes that a connection must read from all its guarded streams, on average, between two
/// checks. A client that trickles would otherwise hold its permit forever.
const TAKEN_BYTES_MIN: usize = 1 << 20;
/// Checks at shorter intervals than this require proportionally fewer bytes.
const TAKEN_PERIOD_MILLIS: u128 = 30_000;

/// A guard's check interval, and the counters that it uses.
#[derive(Default)]
pub(crate) struct StallPolicy {
    stall_max: Duration,
    metrics: Arc<Metrics>,
    taken_bytes: Arc<AtomicU64>,
}

impl Front {
    pub(crate) fn stall_policy(&self) -> StallPolicy {
        StallPolicy {
            stall_max: self.settings.limits.stall_max,
            metrics: Arc::clone(&self.metrics),
            taken_bytes: Arc::clone(&self.connection.account.taken_bytes),
        }
    }
}

/// See the [module](self).
#[derive(Debug)]
pub struct StallGuard<S> {
    state: Arc<Mutex<State<S>>>,
    watch: Option<AbortHandle>,
    /// For a source that holds a state.
    noted: Option<NotedView>,
}

#[derive(Debug)]
struct State<S> {
    /// `None` once the stream was canceled.
    source: Option<S>,
    /// The number of items yielded, plus the pieces of them sent to the client.
    given: u64,
    /// The bytes that its connection has read.
    taken_bytes: Arc<AtomicU64>,
    /// The value that `taken_bytes` must reach by the next check, and the increase for each later
    /// one.
    due_bytes: u64,
    step_bytes: u64,
    /// Its last item was read, and it was polled for more: any delay is not the client's. A poll
    /// before that item was read says nothing about the client.
    asked: bool,
    /// The reason for the cancellation, until the client has received it.
    end: Option<ServerError>,
    /// The task that waits for the source.
    waker: Option<Waker>,
}

impl<S: Send + 'static> StallGuard<S> {
    /// Guards `source`, when there is a runtime to do it.
    pub(crate) fn new(source: S, patience: StallPolicy) -> Self {
        let StallPolicy { stall_max, metrics, taken_bytes } = patience;
        let scaled = TAKEN_BYTES_MIN as u128 * stall_max.as_millis() / TAKEN_PERIOD_MILLIS;
        let end = Some(ServerError::Internal(STALLED.into()));
        let state = State {
            source: Some(source),
            given: 0,
            due_bytes: taken_bytes.load(Relaxed),
            step_bytes: u64::try_from(scaled).unwrap_or(u64::MAX).min(TAKEN_BYTES_MIN as u64),
            taken_bytes,
            asked: true,
            end,
            waker: None,
        };
        let state = Arc::new(Mutex::new(state));
        let watched = Arc::clone(&state);
        let runtime = tokio::runtime::Handle::try_current().ok();
        let watch = runtime.map(|runtime| {
            runtime.spawn(async move {
                let mut seen = u64::MAX;
                loop {
                    tokio::time::sleep(stall_max).await;
                    let taken = watched.lock().take_if_stalled(&mut seen);
                    if taken.is_some() {
                        metrics.hit("stall_timeout");
                        return;
                    }
                }
            })
        });
        Self { state, watch: watch.map(|task| task.abort_handle()), noted: None }
    }

    /// The same for a source that pins a state, taken when the state's file had this size.
    pub(crate) fn with_view(
        source: S,
        patience: StallPolicy,
        views: &Arc<OpenViews>,
        file_bytes: u64,
    ) -> Self {
        let mut guard = Self::new(source, patience);
        let holder: Weak<dyn HoldsView> = Arc::downgrade(&guard.state) as _;
        guard.noted = Some(views.note(file_bytes, holder));
        guard
    }
}

impl<S> State<S> {
    /// Records that the client has an item to read.
    fn gave(&mut self) {
        self.given += 1;
        self.asked = false;
    }

    /// Removes the source if the client has read nothing since the last check, which saw `seen`, or
    /// too little overall.
    fn take_if_stalled(&mut self, seen: &mut u64) -> Option<S> {
        let before = std::mem::replace(seen, self.given);
        if self.asked {
            return None;
        }
        if before == self.given || self.taken_bytes.load(Relaxed) < self.due_bytes {
            return self.source.take();
        }
        self.due_bytes += self.step_bytes;
        None
    }
}

impl<S: Send> HoldsView for Mutex<State<S>> {
    fn holds(&self) -> bool {
        self.try_lock().is_none_or(|state| state.source.is_some())
    }

    fn let_go(&self) -> bool {
        let Some(mut state) = self.try_lock() else { return false };
        let Some(source) = state.source.take() else { return false };
        state.end = Some(ServerError::ViewTakenBack);
        let waker = state.waker.take();
        drop(state);
        drop(source);
        // The task may be waiting for a turn that its source no longer queues for.
        waker.into_iter().for_each(Waker::wake);
        true
    }
}

impl<S> Drop for StallGuard<S> {
    fn drop(&mut self) {
        if let Some(watch) = &self.watch {
            watch.abort();
        }
    }
}

impl<S: Paced> Paced for StallGuard<S> {
    fn sending(&mut self) {
        let mut state = self.state.lock();
        state.gave();
        if let Some(source) = &mut state.source {
            source.sending();
        }
    }
}

impl<S, T> Stream for StallGuard<S>
where
    S: Stream<Item = Result<T, ServerError>> + Unpin,
    T: prost::Message,
{
    type Item = Result<T, ServerError>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut state = self.state.lock();
        state.asked = true;
        let Some(source) = &mut state.source else {
            return Poll::Ready(state.end.take().map(Err));
        };
        let next = Pin::new(source).poll_next(cx);
        if let Poll::Ready(Some(Ok(item))) = &next {
            state.taken_bytes.fetch_add(item.encoded_len() as u64, Relaxed);
        }
        if next.is_ready() {
            state.gave();
        } else {
            state.waker = Some(cx.waker().clone());
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::atomic::{AtomicBool, Ordering::SeqCst},
        task::Wake,
    };

    use super::*;

    /// Yields numbers while it lives, one on every second poll.
    struct Numbers {
        _held: Arc<()>,
        gives: bool,
    }

    impl Stream for Numbers {
        type Item = Result<Vec<u8>, ServerError>;

        fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
            self.gives = !self.gives;
            if self.gives {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            Poll::Ready(Some(Ok(vec![0; TAKEN_BYTES_MIN])))
        }
    }

    impl Paced for Numbers {}

    /// It may be waiting for a turn that will never be granted.
    #[test]
    fn whose_state_is_taken_back_hears_of_it_at_once() {
        let held = Arc::new(());
        let views = Arc::default();
        let source = Numbers { _held: Arc::clone(&held), gives: false };
        let mut stream = StallGuard::with_view(source, StallPolicy::default(), &views, 100);
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(Arc::clone(&woken));
        assert!(Pin::new(&mut stream).poll_next(&mut Context::from_waker(&waker)).is_pending());
        assert_eq!((views.take_back(100), Arc::strong_count(&held)), (0, 2));
        woken.0.store(false, SeqCst);
        let being_read = Arc::clone(&stream.state);
        let reading = being_read.lock();
        assert_eq!(views.take_back(101), 0, "nobody waits for a read of the disk");
        drop(reading);
        assert_eq!((views.take_back(101), Arc::strong_count(&held)), (1, 1));
        assert!(woken.0.load(SeqCst));
        assert!(matches!(poll(&mut stream), Poll::Ready(Some(Err(ServerError::ViewTakenBack)))));
        assert!(matches!(poll(&mut stream), Poll::Ready(None)));
        assert_eq!(views.take_back(u64::MAX), 0);
    }

    #[derive(Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, SeqCst);
        }
    }

    fn poll(stream: &mut StallGuard<Numbers>) -> Poll<Option<Result<Vec<u8>, ServerError>>> {
        Pin::new(stream).poll_next(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn a_source_goes_when_its_client_takes_nothing_and_not_before() {
        let held = Arc::new(());
        // Without a runtime, only this test runs the checks.
        let mut stream = StallGuard::new(
            Numbers { _held: Arc::clone(&held), gives: false },
            StallPolicy::default(),
        );
        let mut seen = u64::MAX;
        let look = |stream: &StallGuard<Numbers>, seen: &mut u64| {
            drop(stream.state.lock().take_if_stalled(seen));
        };
        for _ in 0..3 {
            assert!(poll(&mut stream).is_pending());
            look(&stream, &mut seen);
            look(&stream, &mut seen);
            assert_eq!(Arc::strong_count(&held), 2, "it is slow itself");
            assert!(matches!(poll(&mut stream), Poll::Ready(Some(Ok(_)))));
            look(&stream, &mut seen);
            assert_eq!(Arc::strong_count(&held), 2, "it gave something since the last look");
        }
        look(&stream, &mut seen);
        assert_eq!(Arc::strong_count(&held), 1);
        assert!(matches!(poll(&mut stream), Poll::Ready(Some(Err(_)))));
        assert!(matches!(poll(&mut stream), Poll::Ready(None)));
    }

    /// Its item is sent only after a further poll has returned pending.
    #[test]
    fn to_be_asked_before_the_client_took_anything_counts_for_nothing() {
        let held = Arc::new(());
        let source = Numbers { _held: Arc::clone(&held), gives: false };
        let mut stream = StallGuard::new(source, StallPolicy::default());
        assert!(poll(&mut stream).is_pending());
        stream.sending();
        let mut seen = u64::MAX;
        for left in [2, 1] {
            drop(stream.state.lock().take_if_stalled(&mut seen));
            assert_eq!(Arc::strong_count(&held), left);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_drips_loses_its_stream_and_a_slow_one_keeps_it() {
        use tokio_stream::StreamExt;
        for (bytes, on_other_streams, seconds, lost) in [
            (1 << 10, 0, 30, 1),
            (1 << 18, 0, 30, 0),
            (1 << 18, 0, 10, 0),
            (1 << 14, 15 << 14, 30, 0),
        ] {
            let taken_bytes = Arc::<AtomicU64>::default();
            let metrics = Arc::<Metrics>::default();
            let patience = StallPolicy {
                stall_max: Duration::from_secs(seconds),
                metrics: Arc::clone(&metrics),
                taken_bytes: Arc::clone(&taken_bytes),
            };
            let mut stream = StallGuard::new(
                tokio_stream::iter((0..25).map(move |_| Ok(vec![0_u8; bytes]))),
                patience,
            );
            let mut pace = tokio::time::interval(Duration::from_secs(7));
            let mut errors = 0;
            while let Some(piece) = stream.next().await {
                errors += u64::from(piece.is_err());
                taken_bytes.fetch_add(on_other_streams, Relaxed);
                pace.tick().await;
            }
            metrics
                .transport
                .limit_hits
                .feed(["stall_timeout"], |hits| assert_eq!((errors, hits.get()), (lost, lost)));
        }
    }
}
