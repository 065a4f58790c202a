//! Watch streams: a client's requests in, events out.
//!
//! [`WatchStream`] in `quorate-etcd-kv` decides which events a watch gets. This is the loop around
//! it: read the client's requests, wait for a wake-up or the progress timer, pull, poll, send. It
//! is a [`Stream`] that is polled only while the client reads, so a slow client costs its cursor
//! and one batch, and delays no other.
//!
//! A poll that needs the disk ends there, and the next one runs on a reader. So do all later ones
//! while the stream reads history.
//!
//! A client that closes its half of the stream keeps its watches, as in etcd. A watch whose keys
//! the client may no longer read is canceled, and the others go on. If the client's login itself
//! has ended, as by a new password, the stream tells how far each watch has come and ends. etcd's
//! clients then log in again, and resume there.

use std::{
    collections::{BTreeSet, VecDeque},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use prost::Message;
use quorate_etcd_kv::{
    ReadError,
    watch::{EventPart, StreamId, WatchMessage, WatchStream},
};
use quorate_etcd_proto::etcdserverpb::{
    WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion,
};
use quorate_etcd_proto::mvccpb::Event;
use quorate_probe::injected;
use quorate_rpc::{
    activity::RefusalKind,
    admission::{Charge, MemoryAccount, SHARED_BYTES_MIN, yield_to_io},
};
use tokio::time::Sleep;
use tokio_stream::Stream;

use super::{
    watch_admission::{cancel_forbidden, refusal, report_refusal},
    watch_memory::{NO_MEMORY, RevisionMemory, WatcherBytes, report_oversized},
};
use crate::{
    HandlerBug,
    admission::{
        limits::Admission,
        long_work::{Paced, Turn, Turns},
        readers::{ReadJob, ReaderQueue},
    },
    backend::ServerError,
    front::Front,
    watches::{WakeSlot, listing::StreamSummary, shares::Share},
};

/// The approximate bytes of events prepared at a time.
const BATCH_BYTES: usize = 64 * 1024;
/// The same on a reader, while the streams hold little. Each such poll costs two hand-overs and a
/// few waits for the disk, however many events it has.
const READER_BATCH_BYTES: usize = 512 * 1024;

/// The shortest interval of periodic progress. Source: etcd `server/etcdserver/api/v3rpc/watch.go`.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The maximum number of requests read before their responses are sent.
const REQUESTS_AT_ONCE_MAX: usize = 64;

/// A stream that a reader has. It is closed if its session has ended meanwhile.
struct LentStream {
    front: Arc<Front>,
    stream: Option<WatchStream>,
}

impl Drop for LentStream {
    fn drop(&mut self) {
        if let Some(stream) = self.stream.take() {
            self.front.backend.watches().close(stream);
        }
    }
}

/// The responses of one poll, and the error that ended it early.
type Polled = (Vec<WatchMessage>, Result<(), ReadError>);

/// One client's watch stream.
pub struct WatchSession<R> {
    front: Arc<Front>,
    requests: R,
    requests_open: bool,
    /// `None` while a reader has it.
    stream: Option<WatchStream>,
    id: StreamId,
    slot: Arc<WakeSlot>,
    /// Its entry in the list of clients.
    summary: Arc<StreamSummary>,
    /// Responses that are prepared and not yet sent.
    ready: VecDeque<WatchMessage>,
    /// The bytes that its connection and its principal hold across all their streams.
    share: Share,
    /// The approximate bytes of `ready`, plus those that the stream pulled and has not delivered.
    held_bytes: usize,
    /// The number of its watchers that are counted as catching up.
    behind: usize,
    /// The number of its watchers that are counted against its principal's share.
    held_watchers: usize,
    turns: Turns,
    /// The next poll runs on a reader.
    is_cold: bool,
    reader: ReaderQueue,
    job: Option<ReadJob<(Option<Polled>, LentStream)>>,
    /// A wake-up was taken out of the slot and nothing was pulled since. The hub wakes a stream
    /// only once until it pulls, so a wake-up lost here would leave the stream silent.
    woken: bool,
    /// Runs from the first watch that asks for progress on.
    progress: Option<Pin<Box<Sleep>>>,
    interval: Duration,
    /// The revision of users and roles by which all of its watches were last permitted.
    permitted_at: u64,
    /// The caller's login has ended, and the stream ends after the responses that are ready.
    is_logged_out: bool,
    watched: WatcherBytes,
    memory: RevisionMemory,
    /// The memory charge for its watchers and the ready responses, without the values that those
    /// share.
    charge: Charge,
    /// The charges for the pairs of those responses while they exceed a batch, and for a revision
    /// that the stream keeps.
    pair_charges: Vec<Charge>,
}

impl<R> WatchSession<R> {
    /// Opens a stream that takes `requests`.
    pub fn new(front: &Arc<Front>, requests: R) -> Self {
        let watches = front.backend.watches();
        let (stream, slot) = watches.open();
        let share = watches.shares().open(front.client);
        let interval = front.settings.watch_progress_notify_interval.max(PROGRESS_INTERVAL_MIN);
        Self {
            front: Arc::clone(front),
            requests,
            requests_open: true,
            interval: spread(interval, front.next_stream_number()),
            id: stream.id(),
            summary: watches.list(front.client.connection, stream.id()),
            stream: Some(stream),
            slot,
            ready: VecDeque::new(),
            share,
            held_bytes: 0,
            behind: 0,
            held_watchers: 0,
            turns: Turns::default(),
            is_cold: false,
            reader: ReaderQueue::default(),
            job: None,
            woken: false,
            progress: None,
            permitted_at: 0,
            is_logged_out: false,
            watched: WatcherBytes::default(),
            memory: RevisionMemory::default(),
            charge: front.connection.account.charge(WatcherBytes::default().of(0)),
            pair_charges: Vec::new(),
        }
    }

    /// The same stream for a transport: the events stay encoded.
    pub(crate) fn into_messages(self) -> WatchMessages<R> {
        WatchMessages(self)
    }
}

/// See [`WatchSession::into_messages`].
pub(crate) struct WatchMessages<R>(WatchSession<R>);

fn events_in(messages: &VecDeque<WatchMessage>) -> usize {
    messages.iter().map(WatchMessage::events).sum()
}

/// Charges the keys and values in `responses`, each once however many events point to it.
fn charge_pairs<'r>(
    account: &Arc<MemoryAccount>,
    responses: impl Iterator<Item = &'r WatchMessage>,
) -> Vec<Charge> {
    let pieces = responses.flat_map(WatchMessage::parts).flat_map(|part| {
        let (encoded, event) = match part {
            EventPart::Encoded(encoded) => (Some(encoded), None),
            EventPart::Large(event) => (None, Some(event)),
        };
        let pairs = event.into_iter().flat_map(|event| event.kv.iter().chain(&event.prev_kv));
        pairs.flat_map(|pair| [&pair.key, &pair.value]).chain(encoded)
    });
    let mut seen = BTreeSet::new();
    let mut small_bytes = 0;
    let mut charges = Vec::new();
    for piece in pieces.filter(|it| seen.insert(it.as_ptr())) {
        if piece.len() < SHARED_BYTES_MIN {
            small_bytes += piece.len();
        } else {
            charges.push(account.charge_piece(piece));
        }
    }
    charges.push(account.charge(small_bytes));
    charges
}

/// Adds up to a tenth, so that the progress of many streams does not come all at once.
fn spread(interval: Duration, stream_number: u32) -> Duration {
    interval + interval * (stream_number % 16) / 160
}

impl<R> Drop for WatchSession<R> {
    fn drop(&mut self) {
        let watches = self.front.backend.watches();
        watches.shares().hold(&self.share, self.held_bytes, 0);
        watches.shares().close(self.front.client);
        watches.count_watchers(self.front.client, &mut self.held_watchers, 0);
        watches.unlist(self.front.client.connection, self.id);
        self.front.metrics.watchers_behind.shift(self.behind, 0);
        self.front.metrics.watch_events_pending.shift(events_in(&self.ready), 0);
        if let Some(stream) = self.stream.take() {
            watches.close(stream);
        }
    }
}

impl<R> std::fmt::Debug for WatchSession<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WatchSession").field("ready", &self.ready.len()).finish_non_exhaustive()
    }
}

impl<R, E> WatchSession<R>
where
    R: Stream<Item = Result<WatchRequest, E>> + Unpin,
    E: From<ServerError>,
{
    /// Reads the requests that have arrived. Returns whether there were any.
    fn read_requests(&mut self, cx: &mut Context<'_>) -> Result<bool, E> {
        let mut any = false;
        for _ in 0..REQUESTS_AT_ONCE_MAX {
            if !self.requests_open || self.stream.as_ref().is_some_and(WatchStream::is_congested) {
                return Ok(any);
            }
            match Pin::new(&mut self.requests).poll_next(cx) {
                Poll::Pending => return Ok(any),
                Poll::Ready(None) => self.requests_open = false,
                Poll::Ready(Some(request)) => {
                    self.take_request(&request?);
                    any = true;
                }
            }
        }
        cx.waker().wake_by_ref();
        Ok(any)
    }

    fn take_request(&mut self, request: &WatchRequest) {
        if let Some(RequestUnion::CreateRequest(create)) = &request.request_union
            && let Some(reason) = refusal(&self.front, create).or_else(|| self.reserve(create))
            && let Some(stream) = &mut self.stream
        {
            return self.front.backend.watches().with_hub(|hub| stream.refuse(hub, &reason));
        }
        if let Some(RequestUnion::CreateRequest(create)) = &request.request_union
            && create.progress_notify
            && self.progress.is_none()
        {
            self.progress = Some(Box::pin(tokio::time::sleep(self.interval)));
        }
        let Some(stream) = &mut self.stream else { return };
        let living = stream.living_watchers();
        let limit = self.front.backend.watches().with_hub(|hub| {
            let limit = stream.reached_limit(hub);
            stream.handle(hub, request);
            limit
        });
        let watches = self.front.backend.watches();
        watches.count_watchers(
            self.front.client,
            &mut self.held_watchers,
            stream.living_watchers(),
        );
        if stream.living_watchers() != living {
            self.summary.note_watchers(stream);
        } else if let Some(RequestUnion::CreateRequest(create)) = &request.request_union
            && let Some(reason) = limit
        {
            report_refusal(&self.front, RefusalKind::TooMany, create, reason);
        }
    }

    /// Reserves the memory of a new watcher. Returns the reason for its refusal if there is none.
    fn reserve(&mut self, create: &WatchCreateRequest) -> Option<String> {
        let watchers = self.stream.as_ref().map_or(0, WatchStream::watchers);
        (!self.watched.try_add(&self.front, watchers, create)).then(|| {
            self.front.metrics.hit("watcher_bytes");
            report_refusal(&self.front, RefusalKind::TooMany, create, NO_MEMORY);
            NO_MEMORY.to_owned()
        })
    }

    fn update_charge(&mut self) {
        let watchers = self.stream.as_ref().map_or(0, WatchStream::watchers);
        if let Some(stream) = self.stream.as_ref().filter(|_| self.held_watchers > watchers) {
            let watches = self.front.backend.watches();
            watches.count_watchers(
                self.front.client,
                &mut self.held_watchers,
                stream.living_watchers(),
            );
        }
        let events: usize = self.ready.iter().map(|message| message.parts().len()).sum();
        let ready = self.ready.capacity() * size_of::<WatchMessage>() + events * size_of::<Event>();
        self.charge.set(self.watched.recount(watchers) + ready);
    }

    /// Notifies the watchers when a progress interval has elapsed. Returns whether one has.
    fn progress_due(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(timer) = &mut self.progress else { return false };
        if timer.as_mut().poll(cx).is_pending() {
            return false;
        }
        timer.as_mut().reset(tokio::time::Instant::now() + self.interval);
        // Poll the timer once more, so that it wakes this stream again.
        let _ = timer.as_mut().poll(cx);
        if let Some(stream) = &mut self.stream {
            stream.interval_elapsed();
        }
        true
    }

    /// Makes the next responses. The reader is taken after the pull, so it is never older than what
    /// was pulled. When this client holds too much, it delivers a revision and keeps nothing else.
    /// With a reader at hand, it starts a job instead, which takes the `turn`.
    fn make_ready(&mut self, turn: &mut Option<Turn>) -> Result<(), ServerError> {
        let Some(stream) = &mut self.stream else { return Ok(()) };
        let watches = self.front.backend.watches();
        let backend = &self.front.backend;
        let early =
            injected!(backend.makes(HandlerBug::WatchViewBeforePull)).then(|| backend.reader());
        watches.with_hub(|hub| stream.pull(hub));
        self.summary.note_position(stream);
        let reader = early.unwrap_or_else(|| backend.reader());
        let is_checked = reader.auth().is_enabled()
            && !injected!(backend.makes(HandlerBug::WatchOutlivesPermission));
        if is_checked && self.permitted_at != reader.auth().revision() {
            let Ok(has_canceled) = cancel_forbidden(&self.front, &reader, stream) else {
                self.is_logged_out = true;
                let last = stream.last_responses().into_iter().map(WatchMessage::from).collect();
                return self.keep((last, Ok(())));
            };
            if has_canceled {
                self.summary.note_watchers(stream);
            }
            self.permitted_at = reader.auth().revision();
        }
        let is_full = watches.shares().is_full(&self.share, self.front.is_divided());
        let permit = self.reader.take();
        let batch_bytes = match permit {
            _ if is_full => 1,
            Some(_) if watches.shares().hold_little() => READER_BATCH_BYTES,
            Some(_) | None => BATCH_BYTES,
        };
        let poll = move |front: &Front, stream: &mut WatchStream| {
            let history = front.backend.watches().history(&reader);
            let polled = stream.poll_until_error(&history, batch_bytes);
            if is_full {
                stream.shed();
            }
            polled
        };
        if let Some(permit) = permit {
            let mut lent =
                LentStream { front: Arc::clone(&self.front), stream: self.stream.take() };
            let job = move || (lent.stream.as_mut().map(|it| poll(&lent.front, it)), lent);
            self.job = Some(self.front.on_reader(permit, turn.take(), job));
            return Ok(());
        }
        let mut made = Vec::new();
        let outcome = self.front.in_memory(|| {
            let (messages, outcome) = poll(&self.front, stream);
            made = messages;
            outcome
        });
        self.is_cold = outcome.is_none();
        self.keep((made, outcome.unwrap_or(Ok(()))))
    }

    /// Takes the stream back from its reader, if one has it.
    fn poll_job(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), ServerError>> {
        let Some(job) = &mut self.job else { return Poll::Ready(Ok(())) };
        let returned = ready!(Pin::new(job).poll(cx));
        self.job = None;
        let (polled, mut lent) = returned?;
        self.stream = lent.stream.take();
        self.is_cold = self.stream.as_ref().is_some_and(WatchStream::reads_history);
        let kept = polled.map_or(Ok(()), |polled| self.keep(polled));
        self.update_charge();
        Poll::Ready(kept)
    }

    /// Queues and charges the responses of a poll.
    fn keep(&mut self, polled: Polled) -> Result<(), ServerError> {
        let (messages, outcome) = polled;
        outcome?;
        let Some(stream) = &mut self.stream else { return Ok(()) };
        self.memory.shrink(stream);
        if let Some(oversized) = stream.take_oversized() {
            report_oversized(&self.front, &oversized);
            self.summary.note_watchers(stream);
        }
        let watches = self.front.backend.watches();
        self.ready.extend(messages);
        if self.ready.is_empty() {
            self.summary.note_position(stream);
        }
        let behind = std::mem::replace(&mut self.behind, stream.watchers_behind());
        self.front.metrics.watchers_behind.shift(behind, self.behind);
        self.front.metrics.watch_events_pending.shift(0, events_in(&self.ready));
        let ready_bytes: usize = self.ready.iter().map(Message::encoded_len).sum();
        let account = &self.front.connection.account;
        let kept_bytes = stream.unfinished_bytes();
        self.pair_charges = Vec::new();
        if ready_bytes + kept_bytes > 2 * BATCH_BYTES {
            // The first one is charged as it is encoded, which comes next.
            self.pair_charges = charge_pairs(account, self.ready.iter().skip(1));
            self.pair_charges.push(account.charge(kept_bytes));
        }
        let held_bytes = ready_bytes + stream.feed_bytes();
        watches.shares().hold(&self.share, self.held_bytes, held_bytes);
        self.held_bytes = held_bytes;
        Ok(())
    }

    /// Takes the next response that is ready.
    fn next_ready(&mut self) -> Option<WatchMessage> {
        let response = self.ready.pop_front()?;
        if let Some(stream) = self.stream.as_ref().filter(|_| self.ready.is_empty()) {
            self.summary.note_position(stream);
        }
        self.front.metrics.watch_events_pending.shift(response.events(), 0);
        self.front.metrics.watch_events.add(response.events() as u64);
        let held_bytes = self.held_bytes.saturating_sub(response.encoded_len());
        let shares = self.front.backend.watches().shares();
        shares.hold(&self.share, self.held_bytes, held_bytes);
        self.held_bytes = held_bytes;
        Some(self.complete(response))
    }

    /// Whether another poll would bring something now.
    fn has_more(&self) -> bool {
        self.stream.as_ref().is_some_and(WatchStream::has_more)
    }

    /// Fills in ids and term. A revision of 0 stays: etcd sends none there.
    fn complete(&self, mut message: WatchMessage) -> WatchMessage {
        let revision = message.response.header.map_or(0, |header| header.revision);
        message.response.header = Some(self.front.header_at(revision));
        message
    }
}

impl<R> Paced for WatchMessages<R> {
    fn sending(&mut self) {
        self.0.sending();
    }
}

impl<R> Paced for WatchSession<R> {
    fn sending(&mut self) {
        self.turns.leave();
        self.reader.leave();
        self.memory.leave();
    }
}

impl<R, E> Stream for WatchSession<R>
where
    R: Stream<Item = Result<WatchRequest, E>> + Unpin,
    E: From<ServerError>,
{
    type Item = Result<WatchResponse, E>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_message(cx).map_ok(WatchMessage::into_response)
    }
}

impl<R, E> Stream for WatchMessages<R>
where
    R: Stream<Item = Result<WatchRequest, E>> + Unpin,
    E: From<ServerError>,
{
    type Item = Result<WatchMessage, E>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_message(cx)
    }
}

impl<R, E> WatchSession<R>
where
    R: Stream<Item = Result<WatchRequest, E>> + Unpin,
    E: From<ServerError>,
{
    fn poll_message(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<WatchMessage, E>>> {
        ready!(self.poll_job(cx))?;
        if let Some(response) = self.next_ready() {
            return Poll::Ready(Some(Ok(response)));
        }
        if self.is_logged_out {
            return Poll::Ready(Some(Err(ServerError::PermissionsChanged.into())));
        }
        let asked = match self.read_requests(cx) {
            Ok(asked) => asked,
            Err(error) => return Poll::Ready(Some(Err(error))),
        };
        self.update_charge();
        let due = self.progress_due(cx);
        self.woken |= asked || due || self.slot.take(cx);
        if let Some(reason) = self.slot.end.get() {
            return Poll::Ready(Some(Err(ServerError::CatchingUp((*reason).to_owned()).into())));
        }
        if let Some(stream) = &mut self.stream
            && self.memory.poll(&self.front, stream, cx).is_pending()
        {
            self.turns.leave();
            self.reader.leave();
            return Poll::Pending;
        }
        let reads_history = self.stream.as_ref().is_some_and(WatchStream::reads_history);
        if !reads_history {
            // The watch that waited for a turn may have been canceled.
            self.turns.leave();
        }
        if !(self.woken || self.has_more()) {
            self.pair_charges = Vec::new();
            self.reader.leave();
            return Poll::Pending;
        }
        if self.is_cold {
            let Admission { readers, long_readers, .. } = &*self.front.admission;
            let queue = if reads_history { long_readers } else { readers };
            ready!(self.reader.poll(queue, self.front.client, cx)).map_err(ServerError::from)?;
        }
        let mut turn = if reads_history {
            Some(ready!(self.turns.poll(&self.front.admission, self.front.client, cx)))
        } else {
            None
        };
        self.woken = false;
        let made = self.make_ready(&mut turn);
        if self.job.is_some() {
            // The next poll waits for the job.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        self.update_charge();
        if let Some(turn) = turn {
            self.turns.pass_on(turn);
        }
        if let Err(error) = made {
            return Poll::Ready(Some(Err(error.into())));
        }
        if let Some(response) = self.next_ready() {
            return Poll::Ready(Some(Ok(response)));
        }
        // Nothing to send yet. Events that came meanwhile must wake this stream again: the slot may
        // have been emptied above.
        self.woken = self.slot.take(cx);
        if self.woken || self.is_logged_out || self.has_more() {
            yield_to_io(cx);
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_spread_by_less_than_a_tenth() {
        let minute = Duration::from_mins(1);
        assert!(
            (0..64)
                .map(|stream| spread(minute, stream))
                .all(|at| at >= minute && at < minute * 11 / 10)
        );
    }
}
