//! Outgoing calls to other members that wait for an answer.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use quorate_etcd_member::Bug;
use quorate_host::oneshot::{Slot, WakeBatch};
use quorate_node::PeerMessage;
use quorate_raft::NodeId;

use super::Shared;
use crate::messages::{Answer, Call};

/// The calls to other members that await an answer.
#[derive(Debug)]
pub(crate) struct Calls {
    next: AtomicU64,
    pub(crate) served_bytes: Arc<AtomicUsize>,
    waiting: Mutex<HashMap<u64, Waiting>>,
}

/// The member that was called, and the slot for its answer.
type Waiting = (NodeId, Arc<Slot<Answer>>);

impl Calls {
    /// The ids begin at a number taken from `incarnation`, which is random, so that a late answer
    /// to an earlier process matches no call. The upper half of the ids stays free for notices.
    pub(crate) fn new(incarnation: u64) -> Self {
        let next = AtomicU64::new(incarnation >> 2);
        Self { next, served_bytes: Arc::default(), waiting: Mutex::default() }
    }

    /// Sends a call to `to`; an answer fills `slot`. `asked` records the attempt and removes it
    /// when dropped.
    pub(crate) fn ask(
        &self,
        shared: &Shared,
        to: NodeId,
        call: &Call,
        slot: &Arc<Slot<Answer>>,
        asked: &mut CallGuard<'_>,
    ) {
        asked.ids.push(self.begin(shared, to, call, slot));
    }

    /// The same for a caller that [forgets](Self::forget) the returned id itself.
    pub(crate) fn begin(
        &self,
        shared: &Shared,
        to: NodeId,
        call: &Call,
        slot: &Arc<Slot<Answer>>,
    ) -> u64 {
        let id = self.next.fetch_add(1, Relaxed);
        self.waiting.lock().insert(id, (to, Arc::clone(slot)));
        let message = PeerMessage::ServiceRequest { id, body: call.encode() };
        if !send(shared, to, message, call.is_frequent()) {
            self.answer(id, Answer::TryAgain);
        }
        id
    }

    /// Stops waiting for the answer to a call.
    pub(crate) fn forget(&self, id: u64) {
        self.waiting.lock().remove(&id);
    }

    /// A number that no other call of this process has.
    pub(crate) fn next_id(&self) -> u64 {
        self.next.fetch_add(1, Relaxed)
    }

    /// The number of calls in flight.
    pub(crate) fn len(&self) -> usize {
        self.waiting.lock().len()
    }

    /// The member whose answer this call waits for.
    pub(crate) fn callee(&self, id: u64) -> Option<NodeId> {
        self.waiting.lock().get(&id).map(|(to, _)| *to)
    }

    pub(crate) fn answer(&self, id: u64, answer: Answer) {
        let waiting = self.waiting.lock().remove(&id);
        if let Some((_, slot)) = waiting {
            slot.fill(answer, &mut WakeBatch::default());
        }
    }
}

/// The ids of all attempts of one call. Dropping it removes them, including when the client
/// disconnects.
#[derive(Debug)]
pub(crate) struct CallGuard<'a> {
    shared: &'a Shared,
    ids: Vec<u64>,
}

impl<'a> CallGuard<'a> {
    /// A guard without attempts.
    pub(crate) fn new(shared: &'a Shared) -> Self {
        Self { shared, ids: Vec::new() }
    }
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        if self.shared.makes(Bug::CallsKept) {
            return;
        }
        let mut waiting = self.shared.calls.waiting.lock();
        for id in &self.ids {
            waiting.remove(id);
        }
    }
}

/// Sends a message and returns whether it was accepted. Frequent messages are batched, unless that
/// would hide a failure that can be reported at once.
pub(crate) fn send(shared: &Shared, to: NodeId, message: PeerMessage, is_frequent: bool) -> bool {
    if is_frequent && shared.connections.is_open(to) {
        shared.host.send_soon(to, message)
    } else {
        shared.host.send(to, message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;
    use quorate_etcd_member::ServerConfig;

    /// The slot for an answer must not leak when the client stops waiting.
    #[test]
    fn a_call_is_forgotten_with_its_client() {
        let vfs = Arc::default();
        let now = Arc::default();
        let server = testing::started(&vfs, &now, ServerConfig::default());
        let shared = &*server.handle.0;
        let slot = Slot::here();
        shared.calls.waiting.lock().insert(3, (NodeId(1), slot));
        let asked = CallGuard { shared, ids: vec![3] };
        assert_eq!(shared.calls.len(), 1);
        drop(asked);
        assert_eq!(shared.calls.len(), 0);
    }
}
