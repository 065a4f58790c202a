//! The private state of a member, for the tests of extensions.

use std::sync::Arc;

use quorate_etcd_kv::{Command, Reader};
use quorate_etcd_member::ServerConfig;
use quorate_host::{Waiter, oneshot::Slot};
use quorate_node::{PeerMessage, Scope};
use quorate_raft::NodeId;

use crate::handle::Handle;
use crate::messages::{Answer, Call};
use crate::shared::{CallGuard, certified};

/// The most results and the most bytes that wait for a certificate.
pub const UNCERTIFIED_LIMITS: (usize, usize) =
    (certified::UNCERTIFIED_RESULTS_MAX, certified::UNCERTIFIED_BYTES_MAX);

/// The internals of a member that the tests of extensions look at.
#[derive(Debug)]
pub struct Internals<'a>(pub &'a Handle);

impl Internals<'_> {
    /// The member's settings.
    pub fn config(&self) -> &ServerConfig {
        &self.0.0.config
    }

    /// The newest applied state, whether or not clients see it.
    pub fn applied(&self) -> Arc<Reader> {
        self.0.0.state.reader.load()
    }

    /// Whether the member leads.
    pub fn leads(&self) -> bool {
        self.0.0.replica.status.leads().is_some()
    }

    /// Proposes a command without waiting. `then` hears whether it was answered.
    pub fn propose(&self, command: &Command, then: impl FnOnce(bool) + Send + 'static) {
        let waiter = Waiter::Call(Box::new(move |reply| then(reply.is_ok())));
        self.0.0.propose(command, Scope::Anywhere, Some(waiter));
    }

    /// The number of results that wait for a certificate.
    pub fn uncertified_results(&self) -> usize {
        self.0.0.certified.waiting()
    }

    /// Calls `callee`, and runs `meanwhile` with the call's id and a reply that would end the call.
    pub fn during_call(&self, callee: NodeId, meanwhile: impl FnOnce(u64, PeerMessage)) {
        let shared = &self.0.0;
        let slot = Slot::anywhere();
        let mut asked = CallGuard::new(shared);
        let id = shared.calls.next_id() + 1;
        shared.calls.ask(shared, callee, &Call::Hash { revision: 1 }, &slot, &mut asked);
        meanwhile(id, PeerMessage::ServiceReply { id, body: Answer::TryAgain.encode() });
    }

    /// The member that owes the answer to a call.
    pub fn callee(&self, call: u64) -> Option<NodeId> {
        self.0.0.calls.callee(call)
    }
}
