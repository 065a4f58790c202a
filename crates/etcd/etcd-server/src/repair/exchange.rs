//! A call whose answer wakes the apply side, which must never wait for a peer.

use std::{
    pin::pin,
    sync::{Arc, Weak},
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use quorate_host::{
    nanoseconds,
    oneshot::{Slot, Wait, WakeBatch},
};
use quorate_node::PeerMessage;
use quorate_raft::{Mono, NodeId};

use crate::messages::{Answer, Call};
use crate::shared::Shared;

/// One question, until it is answered or dropped.
#[derive(Debug)]
pub(super) struct Exchange {
    pub(super) callee: NodeId,
    shared: Weak<Shared>,
    /// The id of a call to a peer.
    id: Option<u64>,
    slot: Arc<Slot<Answer>>,
    deadline: Mono,
}

impl Exchange {
    pub(super) fn call(shared: &Arc<Shared>, callee: NodeId, call: &Call, wait: Duration) -> Self {
        let slot = Slot::anywhere();
        let id = Some(shared.calls.begin(shared, callee, call, &slot));
        let deadline = shared.host.clock.now().after(nanoseconds(wait));
        Self { callee, shared: Arc::downgrade(shared), id, slot, deadline }
    }

    /// Has a job of this member answer, however long that takes.
    pub(super) fn job(
        shared: &Arc<Shared>,
        work: impl FnOnce() -> Answer + Send + 'static,
    ) -> Self {
        let slot = Slot::anywhere();
        let filled = Arc::clone(&slot);
        let job = move || filled.fill(work(), &mut WakeBatch::default());
        if shared.host.jobs.run("repair", Box::new(job)).is_err() {
            slot.fill(Answer::TryAgain, &mut WakeBatch::default());
        }
        let callee = shared.host.identity.me;
        Self { callee, shared: Arc::downgrade(shared), id: None, slot, deadline: Mono(u64::MAX) }
    }

    /// The answer; `None` if it is late.
    pub(super) fn poll(&self, now: Mono) -> Poll<Option<Answer>> {
        let waker = Waker::from(Arc::new(RepairWaker(Weak::clone(&self.shared))));
        match pin!(Wait(Arc::clone(&self.slot))).poll(&mut Context::from_waker(&waker)) {
            Poll::Pending if now < self.deadline => Poll::Pending,
            Poll::Pending => Poll::Ready(None),
            Poll::Ready(answer) => Poll::Ready(Some(answer)),
        }
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        if let Some((shared, id)) = self.shared.upgrade().zip(self.id) {
            shared.calls.forget(id);
        }
    }
}

struct RepairWaker(Weak<Shared>);

impl Wake for RepairWaker {
    fn wake(self: Arc<Self>) {
        if let Some(shared) = self.0.upgrade() {
            shared.ask_for_repair();
        }
    }
}

/// Makes a call whose answer is of no interest.
pub(super) fn notify(shared: &Shared, callee: NodeId, call: &Call) {
    let request = PeerMessage::ServiceRequest { id: shared.calls.next_id(), body: call.encode() };
    shared.host.send(callee, request);
}
