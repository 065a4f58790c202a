//! Encounters with another cluster that has this one's initial members: the old one of a member
//! that bootstrapped again, an earlier restore of the same backup, or the restore of another one.

use std::{
    collections::BTreeSet,
    sync::{Arc, mpsc},
};

use quorate_host::{GuardedProgram, Waiter};
use quorate_raft::{Mono, NodeId};

use super::{Process, Roster};
use crate::{FatalKind, startup, transport::Link};

/// The pause between two inquiries at refused callers.
const INQUIRY_PAUSE_NS: u64 = 1_000_000_000;

/// The evidence of other clusters.
#[derive(Debug, Default)]
pub(super) struct OtherClusters {
    /// The last refused caller and its address. Callers redial, so one is enough.
    caller: Option<(NodeId, String)>,
    /// The earliest time of the next inquiry.
    next_inquiry: Mono,
    /// The address of a member of this one's old cluster.
    old_member: Option<String>,
    /// The peers that know this member with another directory.
    refusers: BTreeSet<NodeId>,
    /// The initial members that await this one in a cluster of another id.
    restored_otherwise: Vec<NodeId>,
}

impl Process {
    fn is_initial_member(&self) -> bool {
        self.host.identity.me.0 == self.config.me
    }

    /// Whether the cluster's id is that of its initial members, and not of a restore or a forced
    /// cluster.
    fn has_initial_id(&self) -> bool {
        let identity = &self.host.identity;
        identity.cluster_id == self.config.cluster_id(identity.members.keys().map(|node| node.0))
    }

    /// Ends this member, because `peer` knows it with another directory. After a restore the peer
    /// may be left from an earlier one, so an initial member goes on while a majority remains
    /// possible.
    pub(crate) fn refused_by(&self, peer: NodeId) {
        let initial_members = &self.host.identity.members;
        if self.is_initial_member() && !self.has_initial_id() && initial_members.contains_key(&peer)
        {
            let refusers = &mut self.other_clusters.lock().refusers;
            if refusers.insert(peer) {
                tracing::error!(
                    member = peer.0,
                    "a peer belongs to another restore of this backup: replace the member that is out of date"
                );
            }
            if 2 * refusers.len() < initial_members.len() {
                return;
            }
        }
        self.host.is_known_from_elsewhere(peer);
    }

    /// Whether this is one of several initial members, and has never met another.
    fn is_unmet_initial_member(&self) -> bool {
        self.first.replica.members().voters.len() > 1 && self.host.admitted_peers().is_empty()
    }

    /// The initial members whose cluster has another id, and has never seen this member. One that
    /// has seen it is of an earlier restore, and is about to be restored too. Blocks.
    fn find_restored_otherwise(&self, link: &dyn Link) -> Vec<NodeId> {
        let identity = &self.host.identity;
        let awaits_me = |roster: Roster| {
            roster.name_hash == self.config.name_hash()
                && roster.cluster_id != identity.cluster_id
                && roster.known.iter().any(|it| it.node == identity.me && it.is_live())
                && !roster.started.contains(&identity.me)
        };
        let roster = |address| link.inquire(address, None).ok().and_then(|it| Roster::decode(&it));
        let others = self.config.members.iter().filter(|(id, _)| **id != self.config.me);
        let found = others.filter(|(_, address)| roster(address).is_some_and(awaits_me));
        found.map(|(id, _)| NodeId(*id)).collect()
    }

    /// Notes a caller that the transport refused.
    pub(crate) fn note_refused(&self, node: NodeId, address: &str) {
        let may_learn = self.has_initial_id() || self.is_unmet_initial_member();
        if self.is_initial_member() && may_learn && self.config.is_address(address) {
            self.other_clusters.lock().caller = Some((node, address.to_owned()));
        }
    }

    /// Asks the last refused caller for its roster, in a job.
    ///
    /// # Errors
    /// An earlier answer has shown that this member bootstrapped a second cluster, or that too many
    /// initial members were restored from another backup.
    pub(crate) fn look_for_old_cluster(
        self: &Arc<Self>,
        link: &Arc<dyn Link>,
    ) -> anyhow::Result<()> {
        let mut seen = self.other_clusters.lock();
        if let Some(address) = seen.old_member.take() {
            drop(seen);
            tracing::error!(address, "a member of this one's old cluster runs");
            startup::mark_bootstrapped_twice(&self.config)?;
            return startup::check_bootstrapped_once(&self.config);
        }
        let others: Vec<_> = seen.restored_otherwise.iter().map(|node| node.0).collect();
        anyhow::ensure!(
            2 * others.len() < self.host.identity.members.len() || !self.is_unmet_initial_member(),
            FatalKind::Mismatch.error(format!(
                "the initial members {others:?} were restored from another backup, or with other \
                 options, so this member can have no majority: empty its directory, and restore it \
                 as they were"
            ))
        );
        let is_due = seen.next_inquiry <= self.host.clock.now();
        let Some((node, address)) = seen.caller.take_if(|_| is_due) else { return Ok(()) };
        let this = Arc::clone(self);
        let link = Arc::clone(link);
        let inquire = move || {
            let is_restored = !this.has_initial_id();
            let roster = || link.inquire(&address, None).ok().and_then(|it| Roster::decode(&it));
            let old = (!is_restored).then(roster).flatten();
            let mut old = old.filter(|it| this.is_old_cluster(node, it));
            // A second bootstrap has drawn a new directory id, and an old copy has the known one.
            let directory = this.host.peer_info().directory;
            if old.take_if(|it| it.knows(this.host.identity.me, directory)).is_some() {
                this.guard().take_word_of(&this.peer_name(node));
            }
            let others =
                if is_restored { this.find_restored_otherwise(&*link) } else { Vec::new() };
            let mut seen = this.other_clusters.lock();
            seen.restored_otherwise = others;
            seen.next_inquiry = this.host.clock.now().after(INQUIRY_PAUSE_NS);
            seen.old_member = old.map(|_| address);
        };
        if self.host.jobs.run("inquire", Box::new(inquire)).is_ok() {
            seen.next_inquiry = Mono(u64::MAX);
        }
        Ok(())
    }

    /// Whether `caller` belongs to another cluster in which this member has run. Blocks.
    fn is_old_cluster(&self, caller: NodeId, roster: &Roster) -> bool {
        let own = || roster.known.iter().filter(|record| record.id == self.config.me);
        let is_listed = own().any(|it| it.is_live() && it.address == self.config.address());
        let has_run = own().any(|it| !it.is_live() || roster.started.contains(&it.node));
        if roster.name_hash != self.config.name_hash() || !is_listed || !has_run {
            return false;
        }
        if roster.cluster_id != self.host.identity.cluster_id {
            return self.config.founds_implicitly;
        }
        // A node runs only after its record is committed, so current records list every true peer.
        let (done, outcome) = mpsc::channel();
        self.first
            .replica
            .read(Waiter::Call(Box::new(move |it| done.send(it).unwrap_or_default())));
        outcome.recv() == Ok(Ok(()))
            && self.records().is_none_or(|records| records.lists_all_nodes())
            && self.number_of(caller).is_none()
    }
}
