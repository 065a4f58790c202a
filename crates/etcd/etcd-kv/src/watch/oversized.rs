//! A revision of which one watcher's events need much memory.
//!
//! A poll stops building them at a bound, and drops them. The stream then asks its caller for
//! memory, and starts over with a higher bound. A watcher that exceeds the highest is canceled,
//! because it would meet the same revision on any new stream.

use bytes::Bytes;
use quorate_etcd_proto::etcdserverpb::WatchResponse;

use super::{
    History, WatchStream,
    batch::{Responses, header},
    watcher::Position,
};

/// Each new bound is this many times the last, so a third of the work is repeated at most.
const GROWTH: usize = 4;

/// A watcher, and the revision whose events exceeded the bound.
#[derive(Clone, Copy, Debug)]
pub(super) struct Excess {
    pub(super) watch_id: i64,
    pub(super) revision: i64,
}

/// The memory that the caller has reserved for a stream.
#[derive(Clone, Copy, Debug)]
pub(super) enum Memory {
    Unreserved,
    /// This many bytes are asked for.
    Wanted(Excess, usize),
    /// They are reserved until that watcher has passed that revision.
    Granted(Excess, usize),
}

/// A watcher that was canceled for the size of a revision.
#[derive(Debug)]
pub struct Oversized {
    /// Its `key` and `range_end`.
    pub keys: (Bytes, Bytes),
    /// The reason that its client gets.
    pub reason: String,
}

impl WatchStream {
    /// The bytes to reserve before a watcher can go on.
    pub fn wants_memory(&self) -> Option<usize> {
        if let Memory::Wanted(_, bytes) = self.memory { Some(bytes) } else { None }
    }

    /// Lets the next polls use the memory that the stream [wanted](Self::wants_memory).
    pub fn grant_memory(&mut self) {
        if let Memory::Wanted(excess, bytes) = self.memory {
            self.memory = Memory::Granted(excess, bytes);
        }
    }

    /// The part of the granted memory that the stream may still need.
    pub fn unused_grant_bytes(&self) -> usize {
        match self.memory {
            Memory::Granted(_, bytes) => bytes.saturating_sub(self.unfinished_bytes()),
            Memory::Unreserved | Memory::Wanted(..) => 0,
        }
    }

    /// The watcher that the last poll has canceled for the size of a revision, if any.
    pub fn take_oversized(&mut self) -> Option<Oversized> {
        self.oversized.take().map(|it| *it)
    }

    /// The bound on one watcher's events of one revision.
    pub(super) fn revision_bytes_max(&self) -> usize {
        match self.memory {
            Memory::Granted(_, bytes) => bytes,
            Memory::Unreserved | Memory::Wanted(..) => {
                self.limits.revision_bytes_max.min(self.limits.unreserved_bytes_max)
            }
        }
    }

    /// Acts on the excess of a poll, and ends a grant that has served its watcher.
    pub(super) fn handle_excess<H: History + ?Sized>(&mut self, responses: &mut Responses<'_, H>) {
        if let Some(excess) = responses.excess {
            let bound = self.revision_bytes_max();
            if bound < self.limits.revision_bytes_max {
                let bytes = bound.max(1).saturating_mul(GROWTH).min(self.limits.revision_bytes_max);
                self.memory = Memory::Wanted(excess, bytes);
            } else {
                self.cancel_oversized(excess, responses);
            }
        }
        if let Memory::Wanted(excess, _) | Memory::Granted(excess, _) = self.memory
            && !self.is_before(excess)
        {
            self.memory = Memory::Unreserved;
        }
    }

    fn is_before(&self, excess: Excess) -> bool {
        let watcher = self.watchers.get(&excess.watch_id);
        watcher.is_some_and(|it| it.position != Position::Ended && it.next <= excess.revision)
    }

    fn cancel_oversized<H: History + ?Sized>(
        &mut self,
        Excess { watch_id, revision }: Excess,
        responses: &mut Responses<'_, H>,
    ) {
        let reason = format!(
            "etcdserver: the events of revision {revision} need more than {} bytes, which is what \
             the member's memory limit and --max-client-bytes leave for one watch: read the keys \
             again, and watch from a later revision",
            self.limits.revision_bytes_max
        );
        let end = WatchResponse {
            header: Some(header(revision - 1)),
            watch_id,
            canceled: true,
            cancel_reason: reason.clone(),
            ..WatchResponse::default()
        };
        // This sends its earlier events first, in the form that it asked for.
        responses.push(end, &self.watchers);
        let Some(watcher) = self.watchers.remove(&watch_id) else { return };
        self.retire(watch_id, &watcher);
        self.oversized = Some(Box::new(Oversized { keys: watcher.keys.to_request(), reason }));
    }
}
