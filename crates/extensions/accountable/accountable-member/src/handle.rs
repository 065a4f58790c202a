//! The entry points for the accountant of accountable mode.

use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
};

use quorate_accountable::{ChainFeed, KeyRegistry, PeerAnomaly, RegistryChange};
use quorate_etcd_server::Handle;
use quorate_node::DirectoryId;
use quorate_raft::NodeId;

use crate::account::{AccountLink, ChainObserver};

/// A handle on an accountable member.
#[derive(Clone, Debug)]
pub struct AccountHandle {
    server: Handle,
    account: Arc<AccountLink>,
}

impl std::ops::Deref for AccountHandle {
    type Target = Handle;

    fn deref(&self) -> &Handle {
        &self.server
    }
}

impl AccountHandle {
    /// `None` if the member is not accountable.
    pub fn of(server: &Handle) -> Option<Self> {
        let account: Arc<dyn Any + Send + Sync> = Arc::clone(server.account()?) as _;
        Some(Self { server: server.clone(), account: account.downcast().ok()? })
    }

    /// Connects the accountant. Call it before the apply side is driven.
    pub fn observe_chain(&self, observer: Weak<dyn ChainObserver>) {
        self.account.observer.get_or_init(|| observer);
    }

    /// Replaces the data directories that each member has signed. A peer that this member has never
    /// met is admitted only with one of its own, if it has any.
    pub fn set_signed_directories(&self, signed: BTreeMap<u64, BTreeSet<u64>>) {
        *self.account.directories.lock() = signed;
    }

    /// Whether `directory` is the one with which this member has met `member`; or, before they have
    /// met, the only one that `member` has signed.
    pub fn knows_directory(&self, member: NodeId, directory: DirectoryId) -> bool {
        if self.host().knows_any_directory(member) {
            return self.host().knows(member, directory);
        }
        let signed = self.account.directories.lock();
        signed.get(&member.0).is_some_and(|signed| signed.iter().eq([&directory.0]))
    }

    /// The applied key registry. `None`: the replicated state is not in accountable mode.
    pub fn key_registry(&self) -> Option<Arc<KeyRegistry>> {
        self.account.registry.lock().clone()
    }

    /// Takes the links of the entries that were applied since the last call.
    pub fn take_chain_feed(&self) -> ChainFeed {
        std::mem::take(&mut self.account.feed.lock())
    }

    /// Takes the counts of what was refused of each peer since the last call.
    pub fn take_anomalies(&self) -> BTreeMap<(NodeId, PeerAnomaly), u64> {
        self.account.anomalies.take()
    }

    /// Proposes a change of the key registry, whose outcome [`Self::key_registry`] shows. The
    /// first change fixes the mode. Below feature level 4 it has no effect, nor has a first
    /// one before the entries of earlier terms are applied: they may show that the cluster has
    /// sites, and it could then run in neither mode.
    pub fn change_key_registry(&self, change: &RegistryChange) {
        let applied_term = self.account.member.state.reader().applied().term;
        if self.key_registry().is_none()
            && applied_term < self.account.member.replica.status.leadership().term.0
        {
            return;
        }
        self.propose_for_account(change.encode());
    }

    /// The revocations in the backup that this member was restored from.
    pub fn inherited_revocations(&self) -> &[Vec<u8>] {
        &self.account.inherited.revocations
    }

    /// Whether the backup that this cluster was restored from had certified commits, and they are
    /// not on again yet.
    pub fn awaits_certified_commits(&self) -> bool {
        self.account.inherited.certifies_from.is_some() && !self.certifies_commits()
    }

    /// Proposes certified commits if the backup that this cluster was restored from had them, once
    /// the mode is fixed.
    pub fn resume_certified_commits(&self) {
        // A restore refuses a feature level that lacks them.
        if self.awaits_certified_commits() && self.key_registry().is_some() {
            self.change_key_registry(&RegistryChange::CertifyCommits);
        }
    }

    /// Replaces the accountant's alarms among the errors of this member's status.
    pub fn set_account_alarms(&self, alarms: Vec<String>) {
        *self.account.alarms.lock() = alarms;
    }
}
