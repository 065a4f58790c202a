//! The entry points for the extension `accountable`.

use std::sync::Arc;

use quorate_etcd_api::backend::ServerError;
use quorate_etcd_kv::Command;
use quorate_etcd_member::account::Account;
use quorate_host::{
    Leadership, Waiter, nanoseconds,
    oneshot::{Slot, Wait},
};
use quorate_node::Scope;
use quorate_raft::Membership;

use super::Handle;
use crate::shared::{certified, server_error};

impl Handle {
    /// The member's account; `None` unless it is accountable.
    pub fn account(&self) -> Option<&Arc<dyn Account>> {
        self.0.account.as_ref()
    }

    /// Proposes a [`Command::Accountable`] with this content, and does not wait for the outcome.
    pub fn propose_for_account(&self, change: Vec<u8>) {
        self.0.propose(&Command::Accountable(change.into()), Scope::Anywhere, None);
    }

    /// Whether clients see only what was [certified](Self::certify).
    pub fn certifies_commits(&self) -> bool {
        self.0.certified.is_required()
    }

    /// Shows clients the log up to `index`, which a majority has signed.
    pub fn certify(&self, index: u64) {
        certified::certify(&self.0, index);
    }

    /// Resolves once clients see all that is applied now.
    pub(super) async fn await_certificate(&self) -> Result<(), ServerError> {
        let slot = Slot::here();
        let clock = &self.0.host.clock;
        self.0.certified.await_applied(Waiter::Task(Arc::clone(&slot)));
        let deadline = clock.now().after(nanoseconds(self.0.request_timeout()));
        clock.before(deadline, Wait(slot)).await.ok_or(ServerError::Timeout)?.map_err(server_error)
    }

    /// The term with its leader, and the membership.
    pub fn leadership_and_members(&self) -> (Leadership, Membership) {
        (self.0.replica.status.leadership(), self.0.replica.members())
    }
}
