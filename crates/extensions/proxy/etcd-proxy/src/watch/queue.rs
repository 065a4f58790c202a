//! The responses that wait for one client. Events are encoded once for all clients.

use std::{collections::VecDeque, sync::Arc, task::Waker};

use bytes::Bytes;
use prost::{Message, encoding};
use quorate_etcd_proto::{EVENTS_FIELD, etcdserverpb::WatchResponse, mvccpb::Event};
use quorate_rpc::{
    admission::{Charge, MemoryAccount, SHARED_BYTES_MIN},
    grpc::Segments,
};

/// The bytes of one stream's waiting responses. A queue below it takes one more of any size.
pub(super) const QUEUE_BYTES_MAX: usize = 4 << 20;

/// The events of one response of the cluster.
pub(super) struct Batch {
    /// As fields of a `WatchResponse`.
    encoded: Bytes,
    /// The revision of each event, and its offset in `encoded`.
    starts: Vec<(i64, usize)>,
}

impl Batch {
    pub(super) fn new(events: Vec<Event>) -> Self {
        let bytes = encoding::message::encoded_len_repeated(EVENTS_FIELD.into(), &events);
        let mut encoded = Vec::with_capacity(bytes);
        let mut starts = Vec::new();
        for event in events {
            starts.push((event.kv.as_ref().map_or(0, |pair| pair.mod_revision), encoded.len()));
            encoding::message::encode(EVENTS_FIELD.into(), &event, &mut encoded);
        }
        Self { encoded: encoded.into(), starts }
    }

    pub(super) fn last_revision(&self) -> i64 {
        self.starts.last().map_or(0, |(revision, _)| *revision)
    }

    /// The index of the first event at or after `revision`.
    pub(super) fn position(&self, revision: i64) -> usize {
        self.starts.partition_point(|(at, _)| *at < revision)
    }

    pub(super) fn len(&self) -> usize {
        self.starts.len()
    }

    fn offset(&self, index: usize) -> usize {
        self.starts.get(index).map_or(self.encoded.len(), |(_, offset)| *offset)
    }

    /// The end of the events from `first` on that fit into `bytes`; at least one.
    fn fragment_end(&self, first: usize, bytes: usize) -> usize {
        let limit = self.offset(first).saturating_add(bytes);
        if self.encoded.len() <= limit {
            return self.len();
        }
        let begun = self.starts.partition_point(|(_, offset)| *offset <= limit);
        begun.saturating_sub(1).max(first + 1)
    }
}

/// The events of a batch that one watcher has not seen.
pub(super) struct Unseen {
    pub(super) batch: Arc<Batch>,
    pub(super) first: usize,
    /// The size of a fragment; `usize::MAX` for a watcher that takes none.
    pub(super) fragment_bytes: usize,
}

struct Entry {
    head: WatchResponse,
    events: Option<Unseen>,
    bytes: usize,
    _charge: Option<Charge>,
}

/// One response for a client.
pub(super) struct Outgoing {
    /// All but its events.
    head: WatchResponse,
    events: Bytes,
}

impl Outgoing {
    pub(super) fn write(&self, out: &mut Segments) {
        out.push_prefix(self.head.encoded_len() + self.events.len());
        out.push_copied(&self.head);
        if !self.events.is_empty() {
            out.push_shared(&self.events);
        }
    }
}

pub(super) struct Queue {
    entries: VecDeque<Entry>,
    bytes: usize,
    /// For all but large batches, which the budget counts once for all clients.
    charge: Charge,
    pub(super) waker: Option<Waker>,
}

impl Queue {
    pub(super) fn new(account: &Arc<MemoryAccount>) -> Self {
        Self { entries: VecDeque::new(), bytes: 0, charge: account.charge(0), waker: None }
    }

    pub(super) fn account(&self) -> &Arc<MemoryAccount> {
        self.charge.account()
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= QUEUE_BYTES_MAX
    }

    pub(super) fn is_half_empty(&self) -> bool {
        self.bytes < QUEUE_BYTES_MAX / 2
    }

    pub(super) fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    pub(super) fn push(&mut self, head: WatchResponse, events: Option<Unseen>) {
        let encoded = events.as_ref().map(|events| &events.batch.encoded);
        let bytes = size_of::<Entry>() + encoded.map_or(0, Bytes::len);
        let shared = encoded.filter(|encoded| encoded.len() >= SHARED_BYTES_MIN);
        let charge = shared.map(|encoded| self.account().charge_piece(encoded));
        self.charge.add(own_bytes(bytes));
        self.bytes += bytes;
        self.entries.push_back(Entry { head, events, bytes, _charge: charge });
        self.wake();
    }

    pub(super) fn pop(&mut self) -> Option<Outgoing> {
        let entry = self.entries.front_mut()?;
        let mut events = Bytes::new();
        if let Some(Unseen { batch, first, fragment_bytes }) = &mut entry.events {
            let end = batch.fragment_end(*first, *fragment_bytes);
            events = batch.encoded.slice(batch.offset(*first)..batch.offset(end));
            *first = end;
            if end < batch.len() {
                let head = WatchResponse { fragment: true, ..entry.head.clone() };
                return Some(Outgoing { head, events });
            }
        }
        let Entry { head, bytes, .. } = self.entries.pop_front()?;
        self.bytes -= bytes;
        self.charge.set(self.charge.bytes() - own_bytes(bytes));
        if self.entries.is_empty() {
            self.entries.shrink_to(4);
        }
        Some(Outgoing { head, events })
    }
}

/// The part of an entry's bytes that the queue's own charge covers.
fn own_bytes(bytes: usize) -> usize {
    if bytes - size_of::<Entry>() >= SHARED_BYTES_MIN { size_of::<Entry>() } else { bytes }
}
