//! The memory that a watch stream reserves: for its watchers, and for a revision with large events.
//!
//! A client repeats all its watches after its connection was closed. So a watcher that does not fit
//! is refused, and the budget of all connections is never reached by watchers alone.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use quorate_etcd_kv::watch::{Oversized, WatchStream};
use quorate_etcd_proto::etcdserverpb::WatchCreateRequest;
use quorate_rpc::{
    activity::{RefusalKind, RequestFacts},
    admission::{Permit, Reservation},
};

use crate::front::Front;

/// The reason for the refusal of a watcher.
pub(super) const NO_MEMORY: &str = "etcdserver: too many watchers for the member's memory limit \
    and --max-client-bytes: watch fewer keys, or give the member more memory";

/// The memory of a stream's call, of the stream on top of that, and of a watcher without its keys.
const CALL_BYTES: usize = 8 << 10;
const STREAM_BYTES: usize = 4 << 10;
const WATCHER_BYTES: usize = 512;

/// An upper bound on the memory of a stream's watchers.
#[derive(Default)]
pub(super) struct WatcherBytes {
    all_keys: usize,
    longest_keys: usize,
    /// Its share of [`Limits::watcher_bytes_max`](crate::Limits), and the watchers that it covers.
    permit: Option<(Permit, usize)>,
}

impl WatcherBytes {
    /// The bytes of a stream with this many watchers, without its call.
    pub(super) fn of(&self, watchers: usize) -> usize {
        STREAM_BYTES + watchers * WATCHER_BYTES + self.all_keys
    }

    /// Adds a watcher to the `watchers` of a stream, if there is room. Returns whether there was.
    pub(super) fn try_add(
        &mut self,
        front: &Front,
        watchers: usize,
        create: &WatchCreateRequest,
    ) -> bool {
        let keys = create.key.len() + create.range_end.len();
        let stream = if self.permit.is_none() { CALL_BYTES + STREAM_BYTES } else { 0 };
        let growth = (stream + WATCHER_BYTES + keys) as u64;
        let room = &front.admission.watcher_bytes;
        let free = (!front.is_divided()).then(|| room.try_acquire(front.client, growth)).flatten();
        let in_share = || room.try_acquire_in_share(front.client, growth);
        let Some(added) = free.or_else(in_share) else { return false };
        self.all_keys += keys;
        self.longest_keys = self.longest_keys.max(keys);
        self.permit.get_or_insert((added, 0));
        self.cover(watchers + 1);
        true
    }

    /// Releases the memory of the watchers that have gone. Returns that [of](Self::of) the others.
    pub(super) fn recount(&mut self, watchers: usize) -> usize {
        if self.permit.as_ref().is_some_and(|(_, covered)| *covered != watchers) {
            self.all_keys = self.all_keys.min(watchers.saturating_mul(self.longest_keys));
            self.cover(watchers);
        }
        self.of(watchers)
    }

    fn cover(&mut self, watchers: usize) {
        let bytes = CALL_BYTES + self.of(watchers);
        if let Some((permit, covered)) = &mut self.permit {
            permit.set_weight(bytes as u64);
            *covered = watchers;
        }
    }
}

/// The memory for the events of one revision that a stream [wants](WatchStream::wants_memory).
#[derive(Default)]
pub(super) struct RevisionMemory {
    asked: Option<Pin<Box<dyn Future<Output = Reservation> + Send>>>,
    granted: Option<Reservation>,
}

impl RevisionMemory {
    /// Waits until the stream has the memory that it wants.
    ///
    /// If other clients keep that for long, the stream goes on without. Its events are charged to
    /// its connection, so the connections that hold most are then closed.
    #[inline]
    pub(super) fn poll(
        &mut self,
        front: &Front,
        stream: &mut WatchStream,
        cx: &mut Context<'_>,
    ) -> Poll<()> {
        let Some(bytes) = stream.wants_memory() else { return Poll::Ready(()) };
        let asked = self.asked.get_or_insert_with(|| {
            let mut memory = front.connection.account.reservation();
            Box::pin(async move {
                let _ = memory.reserve(bytes).await;
                memory
            })
        });
        self.granted = Some(ready!(asked.as_mut().poll(cx)));
        self.asked = None;
        stream.grant_memory();
        Poll::Ready(())
    }

    /// Releases what the stream has used, which is charged instead, or no longer needs.
    #[inline]
    pub(super) fn shrink(&mut self, stream: &WatchStream) {
        if let Some(memory) = &mut self.granted {
            memory.shrink_to(stream.unused_grant_bytes());
        }
    }

    /// Releases all of it, since the stream is not polled again until its client reads.
    #[inline]
    pub(super) fn leave(&mut self) {
        *self = Self::default();
    }
}

/// Counts and logs a cancellation, since etcd's Go client does not show its reason.
#[cold]
pub(super) fn report_oversized(front: &Front, oversized: &Oversized) {
    front.metrics.hit("watch_revision_bytes");
    let (key, range_end) = &oversized.keys;
    let request = RequestFacts { method: "Watch", user: front.user(), key, range_end };
    front.connection.report_refusal(RefusalKind::TooMany, request, &oversized.reason);
}
