//! The open streams of a connection.

use std::{
    collections::HashMap,
    hash::{BuildHasher, Hasher, RandomState},
    pin::Pin,
    sync::Arc,
    task::Waker,
    time::Duration,
};

use bytes::BytesMut;
use tokio::time::{Sleep, sleep};

use super::{
    body::Inbox,
    request::RequestHead,
    send::Sending,
    wakeups::{SlotWaker, Wakeups},
    window::ReceiveWindow,
};
use crate::{admission::Charge, server::router::Dispatched};

/// The slots that a connection keeps, uncharged, when it has no call.
const KEPT_SLOTS_MAX: usize = 16;
/// The memory of a slot, with its waker and its entries in the lists.
const SLOT_BYTES: usize = 2 * size_of::<Slot>() + 256;
/// The time for which the rest of an answered request is read.
const DISCARD_WAIT: Duration = Duration::from_secs(10);

/// One call.
pub(super) struct Stream {
    pub(super) id: u32,
    pub(super) phase: Phase,
    pub(super) charge: Charge,
    /// Set once the handler has a body that is still coming.
    pub(super) inbox: Option<Inbox>,
    /// Whether the request is complete.
    pub(super) has_ended: bool,
    /// The response to `HEAD` has no body, whatever its handler returns: RFC 9110, 9.3.2.
    pub(super) wants_body: bool,
    pub(super) is_grpc: bool,
    /// See [`Dispatched::is_awaited`].
    pub(super) is_awaited: bool,
    /// The part of the request's `content-length` that has not arrived.
    pub(super) expected_bytes: Option<u64>,
    pub(super) window: ReceiveWindow,
    /// The client's window updates, less the data that was sent. Its initial window is not
    /// included, so that a change of that setting touches no stream.
    pub(super) credit: i64,
}

/// The progress of a call.
pub(super) enum Phase {
    /// The headers came in this turn. The handler starts at its end, with the data that followed.
    Arriving {
        head: Arc<RequestHead>,
        timeout: Option<Duration>,
        data: BytesMut,
    },
    Handling(Dispatched),
    Sending(Sending),
    /// The response to a plain HTTP request is complete. The rest of the request is discarded until
    /// this time, and only then is the stream reset. RFC 9113, 8.1 allows the reset at once, but
    /// curl 7.88 then loses the response, and Java 17's client hangs.
    Discarding(Pin<Box<Sleep>>),
}

impl Phase {
    pub(super) fn discarding() -> Self {
        Self::Discarding(Box::pin(sleep(DISCARD_WAIT)))
    }

    pub(super) fn is_discarding(&self) -> bool {
        matches!(self, Self::Discarding(_))
    }
}

/// The place of a stream, which later ones reuse.
pub(super) struct Slot {
    pub(super) stream: Option<Stream>,
    pub(super) signal: Arc<SlotWaker>,
    /// `signal` as a waker.
    pub(super) waker: Waker,
    /// Whether the slot is in the queue for room in the output.
    pub(super) is_queued: bool,
}

/// Hashes a stream's id by one multiplication, at a tenth of the cost of the standard hash. The
/// client chooses the ids, so each connection has random keys.
#[derive(Clone, Copy)]
struct IdHasher {
    state: u64,
    factor: u64,
}

impl Default for IdHasher {
    fn default() -> Self {
        let random = RandomState::new();
        Self { state: random.hash_one(0), factor: random.hash_one(1) | 1 }
    }
}

impl BuildHasher for IdHasher {
    type Hasher = Self;

    fn build_hasher(&self) -> Self {
        *self
    }
}

impl Hasher for IdHasher {
    fn finish(&self) -> u64 {
        self.state
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u32((*byte).into());
        }
    }

    #[expect(clippy::cast_possible_truncation, reason = "both halves are used")]
    fn write_u32(&mut self, id: u32) {
        let product = u128::from(self.state ^ u64::from(id)) * u128::from(self.factor);
        self.state = (product >> 64) as u64 ^ product as u64;
    }
}

/// The streams of a connection, by slot and by id.
#[derive(Default)]
pub(super) struct Streams {
    slots: Vec<Slot>,
    free: Vec<usize>,
    by_id: HashMap<u32, usize, IdHasher>,
    pub(super) wakeups: Arc<Wakeups>,
}

impl Streams {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Adds a stream, and returns its slot.
    pub(super) fn insert(&mut self, stream: Stream) -> usize {
        let at = self.free.pop().unwrap_or_else(|| {
            let signal = SlotWaker::new(self.slots.len(), &self.wakeups);
            let waker = Arc::clone(&signal).into();
            self.slots.push(Slot { stream: None, signal, waker, is_queued: false });
            self.slots.len() - 1
        });
        self.by_id.insert(stream.id, at);
        if let Some(slot) = self.slots.get_mut(at) {
            slot.stream = Some(stream);
        }
        at
    }

    /// The slot with this number, which may be free or gone.
    pub(super) fn slot(&mut self, at: usize) -> Option<&mut Slot> {
        self.slots.get_mut(at)
    }

    /// The stream in a slot, and the news of all streams.
    pub(super) fn with_wakeups(&mut self, at: usize) -> Option<(&mut Stream, &Arc<Wakeups>)> {
        Some((self.slots.get_mut(at)?.stream.as_mut()?, &self.wakeups))
    }

    /// The open stream with this id, and its waker.
    pub(super) fn get(&mut self, id: u32) -> Option<(&mut Stream, &Waker)> {
        let slot = self.slots.get_mut(*self.by_id.get(&id)?)?;
        Some((slot.stream.as_mut()?, &slot.waker))
    }

    pub(super) fn remove(&mut self, id: u32) -> Option<Stream> {
        let at = self.by_id.remove(&id)?;
        self.free.push(at);
        self.slots.get_mut(at)?.stream.take()
    }

    /// Wakes the calls that have data to send.
    pub(super) fn wake_senders(&self) {
        for slot in &self.slots {
            if let Some(Stream { phase: Phase::Sending(sending), .. }) = &slot.stream
                && sending.has_data()
            {
                slot.waker.wake_by_ref();
            }
        }
    }

    /// Whether a stop still has to wait for a response.
    pub(super) fn has_awaited(&self) -> bool {
        self.slots.iter().filter_map(|slot| slot.stream.as_ref()).any(|it| it.is_awaited)
    }

    /// The number of slots, in use or free.
    pub(super) fn slot_count(&self) -> usize {
        self.slots.len()
    }

    /// The memory of free slots. That of the others is part of their calls' charge.
    pub(super) fn spare_bytes(&self) -> usize {
        self.free.len().saturating_sub(KEPT_SLOTS_MAX) * SLOT_BYTES
    }

    /// Whether the connection has had many calls at a time, and has none.
    pub(super) fn can_shrink(&self) -> bool {
        self.by_id.is_empty() && self.slots.len() > KEPT_SLOTS_MAX
    }
}
