//! The part of the state that clients see under certified commits.
//!
//! The state machine applies entries as Raft commits them, and the member itself goes by that
//! state. The results for clients wait here, in order, until a majority has signed the entry that
//! made them. Holding results instead of entries lets a member catch up over any distance: it needs
//! a certificate only for the end of its log.

use std::{collections::VecDeque, sync::Arc};

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use quorate_etcd_kv::{Reader, RevisionEvents};
use quorate_host::{Waiter, oneshot::WakeBatch};

use super::{Answered, Shared};

/// The most states, events and replies of runs that wait for a certificate.
pub(crate) const UNCERTIFIED_RESULTS_MAX: usize = 4096;
/// The most bytes that those runs have written, and read for replies.
pub(crate) const UNCERTIFIED_BYTES_MAX: usize = 64 << 20;
/// This many results wait whatever their size, so that one large reply is not dropped.
const UNCERTIFIED_RESULTS_KEPT: usize = 32;

/// One result for clients.
#[derive(Debug)]
pub(crate) enum ClientResult {
    State(Arc<Reader>),
    Events(Vec<Arc<RevisionEvents>>),
    /// Watches continue in the state of this revision.
    Restored(i64),
    Answers(Vec<(u64, Answered)>),
}

#[derive(Debug, Default)]
struct Queue {
    /// Each result with the applied index that it shows, and its bytes.
    results: VecDeque<(u64, usize, ClientResult)>,
    bytes: usize,
    /// The bytes of the run whose state comes next.
    next_bytes: usize,
    /// The index of the newest state, and of the one that clients see.
    applied: u64,
    shown: Option<u64>,
    certified: u64,
    /// Reads, each with the index that it must see. The reads of clients that have left are dropped
    /// before the queue grows.
    reads: VecDeque<(u64, Waiter<()>)>,
}

impl Queue {
    /// Drops all other results. The replies time out, and watches read the events from the state.
    fn skip_to_last_state(&mut self) {
        self.bytes = 0;
        for (index, _, result) in std::mem::take(&mut self.results).into_iter().rev() {
            if let ClientResult::State(last) = result {
                let restored = ClientResult::Restored(last.revision());
                self.results = [(index, 0, ClientResult::State(last)), (index, 0, restored)].into();
                return;
            }
        }
    }

    fn push(&mut self, result: ClientResult) {
        let ClientResult::State(state) = &result else {
            return self.results.push_back((self.applied, 0, result));
        };
        let count = self.results.len();
        if count >= UNCERTIFIED_RESULTS_MAX
            || (self.bytes >= UNCERTIFIED_BYTES_MAX && count >= UNCERTIFIED_RESULTS_KEPT)
        {
            self.skip_to_last_state();
        }
        let bytes = std::mem::take(&mut self.next_bytes);
        (self.applied, self.bytes) = (state.applied().index, self.bytes + bytes);
        self.results.push_back((self.applied, bytes, result));
    }
}

/// The results that wait for a certificate, and the last state that has one.
#[derive(Debug, Default)]
pub(crate) struct CertifiedState {
    /// `None` while commits are not certified.
    pub(crate) reader: ArcSwapOption<Reader>,
    queue: Mutex<Queue>,
    /// Held while results are delivered, which keeps their order. Lock order: this, then `queue`.
    delivering: Mutex<()>,
}

impl CertifiedState {
    pub(crate) fn is_required(&self) -> bool {
        self.reader.load().is_some()
    }

    /// Whether a majority has signed the state that clients see.
    pub(crate) fn has_certificate(&self) -> bool {
        self.queue.lock().shown.is_some()
    }

    /// Holds back all that follows the `visible` state. At a start that state may be uncertified
    /// itself; no client is served before a first read has passed the queue.
    pub(crate) fn require(&self, visible: Arc<Reader>) {
        if !self.is_required() {
            self.queue.lock().push(ClientResult::State(Arc::clone(&visible)));
            self.reader.store(Some(visible));
        }
    }

    /// Notes the size of the run whose state comes next.
    pub(crate) fn charge(&self, bytes: usize) {
        if self.is_required() {
            self.queue.lock().next_bytes = bytes;
        }
    }

    /// Answers `waiter` once clients see all that is applied now.
    pub(crate) fn await_applied(&self, waiter: Waiter<()>) {
        let mut queue = self.queue.lock();
        if !self.is_required() || queue.shown == Some(queue.applied) {
            drop(queue);
            return waiter.give(Ok(()), &mut WakeBatch::default());
        }
        if queue.reads.len() == queue.reads.capacity() {
            queue.reads.retain(|(_, waiter)| !waiter.is_abandoned());
        }
        let applied = queue.applied;
        queue.reads.push_back((applied, waiter));
    }

    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn waiting(&self) -> usize {
        self.queue.lock().results.len()
    }
}

/// Delivers a result, or queues it for its certificate.
pub(crate) fn offer(shared: &Shared, result: ClientResult) {
    if shared.certified.is_required() {
        shared.certified.queue.lock().push(result);
        certify(shared, 0);
    } else {
        deliver(shared, result, &mut WakeBatch::default());
    }
}

/// Delivers the results up to the entry at `index`, or up to an earlier call's if that is higher.
pub(crate) fn certify(shared: &Shared, index: u64) {
    let gate = &shared.certified;
    let mut woken = WakeBatch::default();
    let _delivering = gate.delivering.lock();
    loop {
        let mut queue = gate.queue.lock();
        let certified = queue.certified.max(index);
        queue.certified = certified;
        let shown = queue.shown;
        if let Some((at, bytes, result)) = queue.results.pop_front_if(|it| it.0 <= certified) {
            queue.bytes -= bytes;
            if let ClientResult::State(state) = &result {
                gate.reader.store(Some(Arc::clone(state)));
                queue.shown = Some(at);
            }
            drop(queue);
            deliver(shared, result, &mut woken);
        } else if let Some((_, waiter)) = queue.reads.pop_front_if(|it| Some(it.0) <= shown) {
            drop(queue);
            waiter.give(Ok(()), &mut woken);
        } else {
            return;
        }
    }
}

fn deliver(shared: &Shared, result: ClientResult, woken: &mut WakeBatch) {
    match result {
        ClientResult::State(_) => {}
        ClientResult::Events(revisions) => shared.watches.publish(&revisions),
        ClientResult::Restored(revision) => shared.watches.restored(revision),
        ClientResult::Answers(answers) => shared.pending.answer(answers, woken),
    }
}
