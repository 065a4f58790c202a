//! The replicated state of accountable mode: the hash chain over applied entries, and the keys.
//!
//! The first change of the key registry fixes the mode, and the chain begins with its entry. Both
//! are committed with the run, so they depend on the log alone and not on this member's flags.

use std::sync::Arc;

use anyhow::Context;
use quorate_accountable::{
    ChainHead, ChainLink, KeyRegistry, LogPosition, PeerAnomaly, RegistryChange,
};
use quorate_etcd_kv::{AccountRecords, Applied, ApplyOutput, Reader, Reply, Store};
use quorate_etcd_server::account::HashChain;
use quorate_host::Run;
use quorate_node::Envelope;
use quorate_raft::{EntryKind, NodeId};

use crate::account::AccountLink;
use crate::screen::commands::{Guarded, REFUSED};

#[derive(Debug)]
pub(crate) struct Chain {
    account: Arc<AccountLink>,
    /// `None`: the cluster is not in accountable mode.
    head: Option<ChainHead>,
    registry: KeyRegistry,
    /// Where the chain was loaded or began, its later links, and whether the registry changed,
    /// since the last [`HashChain::publish`].
    start: Option<ChainHead>,
    links: Vec<ChainLink>,
    has_new_keys: bool,
}

impl Chain {
    pub(crate) fn load(account: Arc<AccountLink>, reader: &Reader) -> anyhow::Result<Self> {
        let AccountRecords { chain, keys } = reader.account_records()?;
        let head = chain.map(|chain| ChainHead::decode(&chain)).transpose()?;
        let registry = match head {
            Some(_) => KeyRegistry::decode(&keys.context("the key registry is missing")?)?,
            None => KeyRegistry::default(),
        };
        let has_new_keys = head.is_some();
        Ok(Self { account, head, registry, start: head, links: Vec::new(), has_new_keys })
    }

    fn me(&self) -> NodeId {
        self.account.member.replica.host.identity.me
    }
}

impl HashChain for Chain {
    /// Runs end at different entries on each member, so a command that is judged on the state must
    /// begin one.
    fn screen(&self, store: &Store, run: &Run) -> anyhow::Result<(usize, Option<&'static [u8]>)> {
        let mut guarded = run.iter().map(|(_, entry)| {
            let sealed = (entry.meta.kind == EntryKind::Normal).then_some(&entry.payload)?;
            Guarded::of(Envelope::open(sealed).ok()?.command)
        });
        let first = guarded.next().flatten();
        let is_allowed = first.map(|it| it.is_allowed(&store.reader(), self.head.is_some()));
        let is_refused = is_allowed.transpose().context("read the state")? == Some(false);
        if is_refused {
            self.account.anomalies.count(self.me(), PeerAnomaly::IgnoredCommand);
        }
        Ok((1 + guarded.take_while(Option::is_none).count(), is_refused.then(|| &**REFUSED)))
    }

    fn extend(&mut self, run: &Run, applied: Applied, output: &ApplyOutput) -> AccountRecords {
        if self.head.is_none() && output.accountable.is_empty() {
            return AccountRecords::default();
        }
        let me = self.me();
        let mut changes = output.accountable.iter().peekable();
        let mut replies = output.replies.iter();
        let mut revision = output.revisions.first().map_or(i64::MAX, |first| first.revision - 1);
        for (index, entry) in run.iter().take_while(|(index, _)| index.0 <= applied.index) {
            let term = entry.meta.term.0;
            let change = changes.next_if(|(at, _)| *at == index.0);
            if let Some(Ok(change)) = change.map(|(_, change)| RegistryChange::decode(change)) {
                self.registry.apply(index.0, change);
                self.has_new_keys = true;
                if self.head.is_none() {
                    let last = LogPosition { term, index: index.previous().0 };
                    self.head = Some(ChainHead { last, ..ChainHead::default() });
                    self.start = self.head;
                }
            }
            let reply = (entry.meta.kind == EntryKind::Normal).then(|| replies.next()).flatten();
            let made = reply.and_then(|reply| revision_of(reply.as_ref().ok()?));
            // A request that changes no key reports the revision of an earlier one.
            let made = made.filter(|made| *made > revision);
            revision = made.unwrap_or(revision);
            let Some(head) = &mut self.head else { continue };
            let mut link = head.append(term, entry.meta.kind, &entry.payload);
            // A client asks the member that took its write for the receipt.
            let is_mine = || Envelope::open(&entry.payload).is_ok_and(|it| it.origin == me);
            link.write = made.filter(|_| is_mine()).map(|made| (made, (*entry.payload).into()));
            self.links.push(link);
        }
        AccountRecords {
            chain: self.head.map(|head| head.encode().into()),
            keys: self.has_new_keys.then(|| self.registry.encode().into()),
        }
    }

    fn certifies(&self) -> bool {
        self.head.is_some() && self.registry.certifies_from.is_some()
    }

    fn publish(&mut self) {
        let Some(head) = self.head else { return };
        if std::mem::take(&mut self.has_new_keys) {
            *self.account.registry.lock() = Some(Arc::new(self.registry.clone()));
        }
        let mut feed = self.account.feed.lock();
        if let Some(start) = self.start.take() {
            feed.restart(start);
        }
        feed.extend(std::mem::take(&mut self.links), head);
        drop(feed);
        if self.certifies()
            && let Some(observer) = self.account.observer()
        {
            observer.wake();
        }
    }

    fn before_snapshot(&self) -> anyhow::Result<()> {
        self.account.observer().map_or(Ok(()), |observer| observer.await_snapshot())
    }

    fn reload(&mut self, reader: &Reader) -> anyhow::Result<()> {
        *self = Self::load(Arc::clone(&self.account), reader)?;
        Ok(())
    }
}

/// The revision after a write of keys.
fn revision_of(reply: &Reply) -> Option<i64> {
    let header = if let Reply::Put(put) = reply {
        put.header
    } else if let Reply::DeleteRange(delete) = reply {
        delete.header
    } else if let Reply::Txn(txn) = reply {
        txn.header
    } else if let Reply::LeaseRevoke(revoke) = reply {
        revoke.header
    } else {
        None
    };
    header.map(|header| header.revision)
}
