//! The nodes that this member knows, and those that the transport connects to.
//!
//! The records are authoritative, but they may be stale or missing after a start or a join. So the
//! last known nodes are also stored in the directory, and a member without a leader talks to any
//! node of its cluster that connects to it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::SeqCst},
};

use quorate_host::{KnownMembers, nanoseconds};
use quorate_raft::{GroupId, Mono, NodeId};

use super::Process;
use crate::{
    Error, FatalKind,
    replicated::{Goal, NOBODY, Record, Records},
};

/// The most nodes that are dialled only because they connected first.
const CALLERS_MAX: usize = 16;

/// The tick thread's state about peers.
#[derive(Debug, Default)]
pub(super) struct PeerBook {
    /// The peer set last given to the transport.
    told: KnownMembers,
    /// The last time that each removed node was in the membership of a local group.
    needed_at: BTreeMap<NodeId, Mono>,
    /// The addresses of nodes that connected while there was no leader.
    callers: BTreeMap<NodeId, String>,
}

impl PeerBook {
    fn note_caller(&mut self, node: NodeId, address: String) {
        if self.callers.len() < CALLERS_MAX || self.callers.contains_key(&node) {
            self.callers.insert(node, address);
        }
    }
}

impl Process {
    /// The cluster's records, if it has any.
    pub(crate) fn records(&self) -> Option<Arc<Records>> {
        Some(self.first.records.load_full()).filter(|it| it.are_of(self.host.identity.cluster_id))
    }

    /// Every node that this member knows of, removed ones too.
    pub(crate) fn known(&self) -> Vec<Record> {
        let identity = &self.host.identity;
        let membership = self.first.replica.members();
        let voter = |node: NodeId, id, address| Record {
            node,
            id,
            address,
            goal: Goal::Voter,
            follows_config: node.0 == id,
        };
        let first = identity.members.values().filter(|one| membership.contains(one.id));
        let first = first.filter_map(|one| {
            Some(voter(one.id, one.name.parse().ok()?, one.peer_urls.first()?.clone()))
        });
        let own = voter(identity.me, self.config.me, self.config.address());
        let mut known: BTreeMap<_, _> = first.chain([own]).map(|it| (it.node, it)).collect();
        known.extend(self.local.lock().hints.iter().map(|it| (it.node, it.clone())));
        for record in self.records().iter().flat_map(|records| &records.members) {
            let mut record = record.clone();
            if let Some(hint) = known.get(&record.node).filter(|_| record.follows_config) {
                record.address.clone_from(&hint.address);
            }
            known.insert(record.node, record);
        }
        for record in known.values_mut().filter(|record| record.follows_config) {
            if let Some(address) = self.config.members.get(&record.id) {
                record.address.clone_from(address);
            }
        }
        known.into_values().collect()
    }

    /// The program's number for a node.
    pub(crate) fn number_of(&self, node: NodeId) -> Option<u64> {
        self.known().iter().find(|record| record.node == node).map(|record| record.id)
    }

    /// The node that has this number now.
    pub(crate) fn node_of(&self, id: u64) -> Option<NodeId> {
        self.known().iter().find(|it| it.id == id && it.is_live()).map(|record| record.node)
    }

    /// The records with which a change begins: none if the cluster has some, or else its voters.
    pub(crate) fn seed(&self) -> Records {
        let cluster_id = self.host.identity.cluster_id;
        if self.records().is_some() {
            return Records { cluster_id, ..Records::default() };
        }
        let voters = self.first.replica.members().voters;
        let mut members = self.known();
        members.retain(|record| voters.contains(&record.node));
        // Only a forced or restored cluster has groups and no records.
        let groups = self.groups().into_iter().skip(1);
        let mut groups: BTreeMap<_, _> =
            groups.map(|group| (group.replica.group.0, voters.clone())).collect();
        if voters.len() == 1 {
            self.mark_lost(&mut groups);
        }
        Records { cluster_id, members, groups, ..Records::default() }
    }

    /// Marks the old cluster's groups of which a forced member has no current replica.
    fn mark_lost(&self, groups: &mut BTreeMap<u64, BTreeSet<NodeId>>) {
        let inherited = self.first.records.load();
        for &id in inherited.groups.keys() {
            let me = self.host.identity.me;
            let floor = inherited.lineage(id).floor.index.0.max(1);
            let is_filled =
                self.group(GroupId(id)).is_some_and(|it| it.forced_after.load(SeqCst) >= floor);
            let incarnation =
                self.local.lock().incarnations.get(inherited.cluster_id, me, id).number;
            let is_current = inherited.has_filled(id, self.config.me, me)
                && incarnation == inherited.incarnation(id, me);
            if !is_filled || !is_current || inherited.is_lost(id) {
                groups.entry(id).or_default().insert(NOBODY);
            }
        }
    }

    /// The cluster's records, or those with which its first change would begin.
    pub(crate) fn records_or_seed(&self) -> Arc<Records> {
        self.records().unwrap_or_else(|| Arc::new(self.seed()))
    }

    /// Waits for the next tick, for a request that `began` then and needs all members to have the
    /// command `version`. An initial member that has not connected yet counts as lacking it.
    ///
    /// # Errors
    /// [`Error::OlderRelease`] if a member is known to lack it, or the request's time is over.
    pub(crate) async fn wait_for_initial_members(
        &self,
        version: u8,
        began: Mono,
    ) -> Result<(), Error> {
        let next = self.news.signal.next();
        if self.ended.is_over() {
            return Err(Error::Stopped);
        } else if self.host.admitted_peers().iter().any(|(_, it)| it.command_version < version)
            || self.host.clock.elapsed(began) >= self.config.call_timeout()
        {
            return Err(Error::OlderRelease);
        }
        next.await;
        Ok(())
    }

    /// Notes that a node of this cluster connected from an unknown address.
    ///
    /// A member that has never had a peer elects itself, and its caller is of its old cluster. If
    /// it dialled that one, the refusal would end it before its directory is marked as bootstrapped
    /// twice, and its next start would serve again.
    pub(crate) fn found_at(&self, node: NodeId, address: String) {
        self.note_announced(node, &address);
        let has_hints = !self.local.lock().hints.is_empty();
        if self.first.replica.status.leader().is_none() && (has_hints || self.known().len() > 1) {
            self.peers.lock().note_caller(node, address);
        }
    }

    /// Updates the transport's peer set, and stores it for the next start.
    ///
    /// # Errors
    /// This member was removed, or the disk failed.
    pub(crate) fn meet(&self) -> anyhow::Result<()> {
        let me = self.host.identity.me;
        let now = self.host.clock.now();
        let known = self.known();
        let (live, removed): (Vec<_>, Vec<_>) = known.into_iter().partition(Record::is_live);
        let groups = if removed.is_empty() { Vec::new() } else { self.groups() };
        let open = groups.iter().filter(|group| group.is_open());
        let needed: BTreeSet<_> = open.flat_map(|it| self.nodes_of(it).members()).collect();
        let has_left = removed.iter().any(|it| it.node == me) && !needed.contains(&me);
        anyhow::ensure!(
            !has_left && !self.host.was_removed(),
            FatalKind::Removed.error(format!(
                "member {} was removed from its cluster, or replaced. To bring it back, add it \
                 again and start it with an empty directory",
                self.config.me
            ))
        );
        let mut book = self.peers.lock();
        let mut peers = KnownMembers::default();
        peers.members.extend(live.iter().map(|record| (record.node, self.address_to_dial(record))));
        // A removed node stays connected for a while, to learn of its removal from the log.
        let grace_ns = nanoseconds(self.config.election_timeout);
        book.needed_at.retain(|_, at| now.since(*at) < grace_ns);
        for Record { node, address, .. } in removed {
            if needed.contains(&node) {
                book.needed_at.insert(node, now);
            }
            if book.needed_at.contains_key(&node) {
                peers.leaving.insert(node, address);
            } else {
                peers.removed.insert(node);
            }
        }
        let leader = self.first.replica.status.leader();
        book.callers.retain(|node, _| {
            !peers.removed.contains(node) && leader.is_none_or(|leader| leader == *node)
        });
        peers.members.extend(book.callers.clone());
        if peers != book.told && self.host.meet(&peers) {
            book.told = peers;
        }
        drop(book);
        self.remember(live)
    }

    /// Initial members need no hints until the members change.
    fn remember(&self, hints: Vec<Record>) -> anyhow::Result<()> {
        if self.records().is_some() && self.local.lock().hints != hints {
            self.change_local(|local| local.hints = hints)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, threads, transport};

    #[test]
    fn sole_initial_member_dials_no_caller_before_it_leads() {
        for (initial_members, callers) in [(1, 0), (2, 1)] {
            let dir = tempfile::tempdir().unwrap();
            let config =
                Config::founder(dir.path(), 1, (1..=initial_members).map(|id| (id, "127.0.0.1:0")));
            let config = config.allowing_bootstrap();
            // No thread drives it, so it has no leader.
            let recovered = threads::recover(&config, &transport::open(&config).unwrap());
            let process = recovered.unwrap().process;
            process.found_at(NodeId(9), "host:9".into());
            assert_eq!(process.peers.lock().callers.len(), callers);
        }
    }

    #[test]
    fn callers_are_bounded() {
        let mut book = PeerBook::default();
        for node in (0..100).chain([0]) {
            book.note_caller(NodeId(node), format!("host:{}", book.callers.len()));
        }
        assert_eq!((book.callers.len(), &*book.callers[&NodeId(0)]), (CALLERS_MAX, "host:16"));
    }
}
