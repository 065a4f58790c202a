//! The entry points for the accountant of accountable mode.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
};

use quorate_accountable::{ChainFeed, KeyRegistry, PeerAnomaly, RegistryChange};
use quorate_etcd_api::backend::ServerError;
use quorate_etcd_kv::Command;
use quorate_host::{
    Leadership, Waiter, nanoseconds,
    oneshot::{Slot, Wait},
};
use quorate_node::{DirectoryId, Scope};
use quorate_raft::{Membership, NodeId};

use super::Handle;
use crate::screen::commands::{Guarded, REWRITTEN_BYTES_MAX, SCREENED_OPERATIONS_MAX};
use crate::shared::account::{ChainObserver, RUNS_ACCOUNTABLE};
use crate::shared::{certified, server_error};

impl Handle {
    /// Refuses by name a client's command that is too large for the log of this mode.
    pub(super) fn check_operations(&self, command: &Command) -> Result<(), ServerError> {
        if self.0.config.is_accountable
            && !matches!(command, Command::Put(_))
            && command.record_len() > SCREENED_OPERATIONS_MAX
            && Command::operations(&command.encode()) > SCREENED_OPERATIONS_MAX
        {
            return Err(ServerError::Refused(format!(
                "with --consensus accountable, a transaction has at most {SCREENED_OPERATIONS_MAX} \
                 comparisons and operations, and a change of users at most {} bytes",
                4 * SCREENED_OPERATIONS_MAX
            )));
        }
        Ok(())
    }

    /// Refuses by name a client's command that the state machine would refuse as it is now.
    pub(super) fn check_rewrite(&self, command: &Command) -> Result<(), ServerError> {
        if self.0.config.is_accountable
            && let Some(guarded) = Guarded::of(&command.encode())
            && !guarded.is_allowed(&self.0.state.reader.load(), self.key_registry().is_some())?
        {
            return Err(ServerError::Refused(format!(
                "with --consensus accountable, ignore_value keeps at most {REWRITTEN_BYTES_MAX} \
                 bytes in one request: put the value again"
            )));
        }
        Ok(())
    }

    /// States whether this process runs an accountant. Call it before any side is driven.
    ///
    /// # Errors
    /// It runs none, and the replicated state is in accountable mode.
    pub fn declare_accountant(&self, is_attached: bool) -> anyhow::Result<()> {
        self.0.account.is_attached.store(is_attached, Relaxed);
        anyhow::ensure!(is_attached || self.key_registry().is_none(), RUNS_ACCOUNTABLE);
        Ok(())
    }

    /// Connects the accountant. Call it before the apply side is driven.
    pub fn observe_chain(&self, observer: Weak<dyn ChainObserver>) {
        self.0.account.observer.get_or_init(|| observer);
    }

    /// Shows clients the log up to `index`, which a majority has signed.
    pub fn certify(&self, index: u64) {
        certified::certify(&self.0, index);
    }

    /// Resolves once clients see all that is applied now.
    pub(super) async fn await_certificate(&self) -> Result<(), ServerError> {
        let (slot, clock) = (Slot::here(), &self.0.host.clock);
        self.0.certified.await_applied(Waiter::Task(Arc::clone(&slot)));
        let deadline = clock.now().after(nanoseconds(self.0.request_timeout()));
        clock.before(deadline, Wait(slot)).await.ok_or(ServerError::Timeout)?.map_err(server_error)
    }

    /// Replaces the data directories that each member has signed. A peer that this member has never
    /// met is admitted only with one of its own, if it has any.
    pub fn set_signed_directories(&self, signed: BTreeMap<u64, BTreeSet<u64>>) {
        *self.0.account.directories.lock() = signed;
    }

    /// Whether `directory` is the one with which this member has met `member`; or, before they have
    /// met, the only one that `member` has signed.
    pub fn knows_directory(&self, member: NodeId, directory: DirectoryId) -> bool {
        if self.0.host.knows_any_directory(member) {
            return self.0.host.knows(member, directory);
        }
        let signed = self.0.account.directories.lock();
        signed.get(&member.0).is_some_and(|signed| signed.iter().eq([&directory.0]))
    }

    /// The applied key registry. `None`: the replicated state is not in accountable mode.
    pub fn key_registry(&self) -> Option<Arc<KeyRegistry>> {
        self.0.account.registry.lock().clone()
    }

    /// Takes the links of the entries that were applied since the last call.
    pub fn take_chain_feed(&self) -> ChainFeed {
        std::mem::take(&mut self.0.account.feed.lock())
    }

    /// Takes the counts of what was refused of each peer since the last call.
    pub fn take_anomalies(&self) -> BTreeMap<(NodeId, PeerAnomaly), u64> {
        self.0.account.anomalies.take()
    }

    /// Proposes a change of the key registry, whose outcome [`Handle::key_registry`] shows. The
    /// first change fixes the mode. Below feature level 4 it has no effect, nor has a first
    /// one before the entries of earlier terms are applied: they may show that the cluster has
    /// sites, and it could then run in neither mode.
    pub fn change_key_registry(&self, change: &RegistryChange) {
        let applied_term = self.0.state.reader.load().applied().term;
        if self.key_registry().is_none() && applied_term < self.0.replica.status.leadership().term.0
        {
            return;
        }
        self.0.propose(&Command::Accountable(change.encode().into()), Scope::Anywhere, None);
    }

    /// The revocations in the backup that this member was restored from.
    pub fn inherited_revocations(&self) -> &[Vec<u8>] {
        &self.0.account.inherited.revocations
    }

    /// Proposes certified commits if the backup that this cluster was restored from had them, once
    /// the mode is fixed.
    pub fn resume_certified_commits(&self) {
        if certified::is_awaited(&self.0) && self.key_registry().is_some() {
            self.change_key_registry(&RegistryChange::CertifyCommits);
        }
    }

    /// Replaces the accountant's alarms among the errors of this member's status.
    pub fn set_account_alarms(&self, alarms: Vec<String>) {
        *self.0.account.alarms.lock() = alarms;
    }

    /// The term with its leader, and the membership.
    pub fn leadership_and_members(&self) -> (Leadership, Membership) {
        (self.0.replica.status.leadership(), self.0.replica.members())
    }
}
