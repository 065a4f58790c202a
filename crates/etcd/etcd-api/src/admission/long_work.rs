//! Long work for clients: run in slices, scheduled fairly, and canceled when the client leaves.
//!
//! A serving thread handles many clients. So long work runs a slice at a time on the thread that
//! received it, and waits for a turn before each slice. Turns go round-robin to principals,
//! however many connections and requests each has, and only a few run at a time, so that the
//! threads poll their sockets in between and the log and the state machine get a processor. A
//! client that leaves drops its request, and with it the work.
//!
//! A slice that needs the disk runs on a [reader](super::readers). It takes a turn too, but gives
//! that up when it begins to wait. While several turns are in use, the slices of reads with one
//! answer also go to free readers, so that each turn has a processor.
//!
//! Only a task that will be polled again may stay in the queue: a turn granted to a stream whose
//! client has stopped reading would be lost to all others. So a stream [leaves](Turns::leave) the
//! queue while data is being sent to its client.
//!
//! A request that finishes in its first slice, as nearly all do, is answered at once without a
//! turn.
//!
//! Left out: cutting the sorting of many keys into slices, and one large deletion, which the state
//! machine does whole.

use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll},
};

use quorate_etcd_kv::{Budget, Cost, LongCost, LongHash, LongRange, LongReply, LongTxn, ReadError};
use quorate_etcd_proto::{
    etcdserverpb::{RangeResponse, TxnResponse},
    mvccpb::KeyValue,
};
use quorate_rpc::admission::{Acquire, Claimant, Permit, QueueFull, Reservation, yield_to_io};

use super::limits::Admission;
use crate::backend::ServerError;

/// A response of this size waits for memory.
pub(crate) const LARGE_BYTES: usize = 256 * 1024;

/// A buffered response is held this many times while it is encoded.
pub(crate) const ANSWER_COPIES: usize = 2;

/// Work that is done in slices, on any thread.
pub(crate) trait Slices: Send + 'static {
    /// The result of the work.
    type Answer: Send + 'static;

    /// How many times the result is held while it is encoded.
    const COPIES: usize = ANSWER_COPIES;

    /// Runs one slice. Returns the result once it is complete.
    fn advance(&mut self, budget: &mut Budget) -> Result<Option<Self::Answer>, ReadError>;

    /// The approximate bytes of the result that it already holds.
    fn held_bytes(&self) -> usize;
}

/// Work after a slice, and its result once that is complete.
pub(crate) type Sliced<W> = (W, Option<<W as Slices>::Answer>);

/// A sink for the pairs of a range.
pub(crate) trait Pairs: Default + Send + 'static {
    /// As [`Slices::COPIES`].
    const COPIES: usize = ANSWER_COPIES;

    /// Takes all of `kvs`.
    fn take(&mut self, kvs: &mut Vec<KeyValue>);
}

impl Pairs for Vec<KeyValue> {
    fn take(&mut self, kvs: &mut Vec<KeyValue>) {
        self.append(kvs);
    }
}

/// The pair of a get, whose large value is sent without a copy.
impl Pairs for Option<KeyValue> {
    const COPIES: usize = 1;

    fn take(&mut self, kvs: &mut Vec<KeyValue>) {
        if let Some(kv) = kvs.pop() {
            *self = Some(kv);
        }
    }
}

/// A range whose pairs go to `P`.
pub(crate) struct RangeInto<P> {
    range: LongRange,
    pairs: P,
    slice: Vec<KeyValue>,
    kept_bytes_max: usize,
    rest: Option<Box<Rest>>,
}

/// The pairs of a range that were only measured.
#[derive(Debug)]
pub(crate) struct Rest {
    /// Yields them again.
    pub(crate) range: LongRange,
    /// Their encoded size in a response.
    pub(crate) bytes: usize,
}

/// The answer to a range.
#[derive(Debug)]
pub(crate) struct RangeParts<P> {
    pub(crate) pairs: P,
    pub(crate) rest: Option<Box<Rest>>,
    /// The response without the pairs.
    pub(crate) end: RangeResponse,
}

impl<P: Pairs> RangeInto<P> {
    /// Pairs beyond `kept_bytes_max` are discarded, if they can be read again.
    pub(crate) fn new(range: LongRange, kept_bytes_max: usize) -> Self {
        Self { range, pairs: P::default(), slice: Vec::new(), kept_bytes_max, rest: None }
    }
}

impl<P: Pairs> Slices for RangeInto<P> {
    type Answer = RangeParts<P>;

    const COPIES: usize = P::COPIES;

    fn advance(&mut self, budget: &mut Budget) -> Result<Option<Self::Answer>, ReadError> {
        if self.rest.is_none() && self.range.held_bytes() >= self.kept_bytes_max {
            self.rest = self.range.split_off().map(|range| Box::new(Rest { range, bytes: 0 }));
        }
        let end = self.range.advance(budget, &mut self.slice)?;
        if let Some(rest) = &mut self.rest {
            rest.bytes = self.range.measured_bytes();
        } else {
            self.pairs.take(&mut self.slice);
        }
        Ok(end.map(|end| RangeParts {
            pairs: std::mem::take(&mut self.pairs),
            rest: self.rest.take(),
            end,
        }))
    }

    fn held_bytes(&self) -> usize {
        self.rest.as_ref().map_or(&self.range, |rest| &rest.range).held_bytes()
    }
}

impl Slices for LongTxn {
    type Answer = TxnResponse;

    fn advance(&mut self, budget: &mut Budget) -> Result<Option<TxnResponse>, ReadError> {
        self.advance(budget)
    }

    fn held_bytes(&self) -> usize {
        self.held_bytes()
    }
}

impl Slices for LongReply {
    type Answer = TxnResponse;

    fn advance(&mut self, budget: &mut Budget) -> Result<Option<TxnResponse>, ReadError> {
        self.advance(budget)
    }

    fn held_bytes(&self) -> usize {
        self.held_bytes()
    }
}

impl Slices for LongHash {
    type Answer = quorate_etcd_kv::HashKv;

    fn advance(&mut self, budget: &mut Budget) -> Result<Option<Self::Answer>, ReadError> {
        self.advance(budget)
    }

    fn held_bytes(&self) -> usize {
        0
    }
}

impl Slices for LongCost {
    type Answer = Cost;

    fn advance(&mut self, budget: &mut Budget) -> Result<Option<Cost>, ReadError> {
        self.advance(budget)
    }

    fn held_bytes(&self) -> usize {
        self.held_bytes()
    }
}

/// A list that `more` extends, a slice at a time, until it reports that the list is complete.
pub(crate) struct Listing<T, F> {
    items: Vec<T>,
    bytes: usize,
    more: F,
}

impl<T, F: FnMut(&mut Vec<T>, &mut Budget) -> Result<bool, ReadError>> Listing<T, F> {
    pub(crate) fn new(more: F) -> Self {
        Self { items: Vec::new(), bytes: 0, more }
    }
}

impl<T, F> Slices for Listing<T, F>
where
    T: prost::Message + 'static,
    F: FnMut(&mut Vec<T>, &mut Budget) -> Result<bool, ReadError> + Send + 'static,
{
    type Answer = Vec<T>;

    fn advance(&mut self, budget: &mut Budget) -> Result<Option<Vec<T>>, ReadError> {
        let known = self.items.len();
        let is_whole = (self.more)(&mut self.items, budget)?;
        self.bytes += self
            .items
            .iter()
            .skip(known)
            .map(|item| size_of::<T>() + item.encoded_len())
            .sum::<usize>();
        Ok(is_whole.then(|| std::mem::take(&mut self.items)))
    }

    fn held_bytes(&self) -> usize {
        self.bytes
    }
}

/// A response and, if it is large, its memory permit. The sender releases the permit.
#[derive(Debug)]
pub(crate) struct PermittedResponse<T> {
    pub(crate) response: T,
    pub(crate) permit: Option<Box<AnswerPermit>>,
}

/// The memory of a large response.
#[derive(Debug)]
pub(crate) struct AnswerPermit {
    /// Its weight in its lane.
    pub(crate) lane: Permit,
    /// The memory of a response that exceeds the usual weight.
    pub(crate) memory: Reservation,
}

/// Ends a turn that was used on this thread.
pub(crate) async fn give_way(turn: Permit) {
    if let Some(turn) = pass_on(turn) {
        tokio::task::yield_now().await;
        drop(turn);
    }
}

/// Releases a turn once this thread has polled its sockets. Without a runtime it returns the turn,
/// and the caller must yield by itself.
fn pass_on(turn: Permit) -> Option<Permit> {
    let Ok(runtime) = tokio::runtime::Handle::try_current() else { return Some(turn) };
    runtime.spawn(async move {
        tokio::task::yield_now().await;
        drop(turn);
    });
    None
}

/// A stream that is polled only as its client reads what it produced.
pub(crate) trait Paced {
    /// One of its items is being sent. Until the client has read that, this stream is not polled,
    /// even if woken, so it must release anything that others wait for.
    fn sending(&mut self) {}
}

/// A stream's handle on the queue of turns.
#[derive(Debug, Default)]
pub(crate) struct Turns {
    asked: Option<Acquire>,
    /// Without a runtime: yield before the next turn.
    rests: bool,
}

impl Turns {
    /// Waits for a turn. It is to be passed on after the slice.
    pub(crate) fn poll(
        &mut self,
        admission: &Admission,
        client: Claimant,
        cx: &mut Context<'_>,
    ) -> Poll<Turn> {
        if std::mem::take(&mut self.rests) {
            yield_to_io(cx);
            return Poll::Pending;
        }
        let asked = self
            .asked
            .take()
            .map_or_else(|| admission.slices.acquire(client, 1), Ok::<_, QueueFull>);
        // The queue is unbounded, so this does not fail.
        let Ok(mut asked) = asked else { return Poll::Pending };
        match Pin::new(&mut asked).poll(cx) {
            Poll::Ready(permit) => Poll::Ready(Turn(permit)),
            Poll::Pending => {
                self.asked = Some(asked);
                Poll::Pending
            }
        }
    }

    /// Leaves the queue, and releases a turn granted meanwhile: a stream that is no longer polled
    /// would hold it forever.
    pub(crate) fn leave(&mut self) {
        self.asked = None;
    }

    /// Releases the turn after a slice.
    pub(crate) fn pass_on(&mut self, turn: Turn) {
        // This stream may never be polled again, so it must not hold a turn.
        self.rests = pass_on(turn.0).is_some();
    }
}

/// A stream's turn.
#[derive(Debug)]
pub(crate) struct Turn(pub(crate) Permit);

impl From<QueueFull> for ServerError {
    fn from(_: QueueFull) -> Self {
        Self::TooManyRequests
    }
}
