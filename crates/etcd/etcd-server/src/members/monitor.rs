//! Keeps the transport's peers, and this member's published attributes, in step with the list.

use quorate_etcd_kv::Command;
use quorate_etcd_proto::etcdserverpb::Member;
use quorate_host::{KnownMembers, Waiter, nanoseconds};
use quorate_node::Scope;
use quorate_raft::{Mono, NodeId};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use super::{addresses, list, unpublished};
use crate::shared::{DiscoveredAddress, Shared};

/// The most unknown peers that are tracked while there is no leader.
const UNKNOWN_PEERS_MAX: usize = 16;

/// Records the address of a peer that claims to be a member, while there is no leader.
pub(crate) fn found_at(shared: &Shared, peer: NodeId, address: String) {
    if shared.replica.status.leader().is_some() {
        return;
    }
    let listed = addresses(&list(shared)).remove(&peer);
    let mut found = shared.found.lock();
    if found.len() < UNKNOWN_PEERS_MAX || found.contains_key(&peer) {
        found.insert(peer, DiscoveredAddress { address, listed });
    }
}

/// Passes the members to the transport, and this member's client URLs to the group.
#[derive(Debug, Default)]
pub(crate) struct MembersMonitor {
    /// The members last passed to the transport.
    told: KnownMembers,
    /// The removed members, with address and time of removal. They stay connected for one request
    /// timeout, so that they learn of their removal and their clients get their answers.
    leaves: BTreeMap<NodeId, (String, Mono)>,
    was_member: bool,
    /// This member was removed.
    pub(crate) is_removed: bool,
    /// A proposal of this member's attributes is in flight.
    publishes: Arc<AtomicBool>,
}

impl MembersMonitor {
    /// To be called at each tick.
    pub(crate) fn tick(&mut self, shared: &Arc<Shared>) {
        let members = list(shared);
        let me = shared.host.identity.me;
        let own = members.iter().find(|member| member.id == me.0);
        let removed = removed(shared);
        self.was_member |= own.is_some() || shared.host.identity.members.contains_key(&me);
        let was_removed = removed.contains(&me) || shared.host.was_removed();
        self.is_removed = (own.is_none() && self.was_member) || was_removed;
        if let Some(own) = own {
            self.publish(shared, own);
        }
        let mut members = addresses(&members);
        let mut found = shared.found.lock();
        // A listed peer's address counts while the list may be outdated; an unlisted peer's, while
        // it may be the leader.
        let leader = shared.replica.status.leader();
        found.retain(|node, found| {
            let is_listed = found.listed.is_some();
            let is_wanted = leader.is_none_or(|leader| !is_listed && leader == *node);
            is_wanted && members.get(node) == found.listed.as_ref()
        });
        members.extend(found.iter().map(|(node, found)| (*node, found.address.clone())));
        drop(found);
        self.meet(shared, members, removed);
    }

    /// Passes changes to the transport.
    fn meet(
        &mut self,
        shared: &Shared,
        members: BTreeMap<NodeId, String>,
        removed: BTreeSet<NodeId>,
    ) {
        let now = shared.host.clock.now();
        let wait_ns = nanoseconds(shared.request_timeout());
        for (node, address) in &self.told.members {
            if !members.contains_key(node) {
                self.leaves.entry(*node).or_insert_with(|| (address.clone(), now));
            }
        }
        self.leaves
            .retain(|node, (_, since)| !members.contains_key(node) && now.since(*since) < wait_ns);
        let leaving = self.leaves.iter().map(|(node, (address, _))| (*node, address.clone()));
        let known = KnownMembers { members, leaving: leaving.collect(), removed };
        if known != self.told && !known.members.is_empty() && shared.host.meet(&known) {
            self.told = known;
        }
    }

    /// Proposes this member's name and client URLs if the list lacks them.
    fn publish(&self, shared: &Shared, shown: &Member) {
        let Some(said) = unpublished(shared, shown) else { return };
        // At the start, `readiness` publishes.
        let is_due = shared.readiness.serves() && shared.replica.status.leader().is_some();
        if !is_due || self.publishes.swap(true, SeqCst) {
            return;
        }
        let publishes = Arc::clone(&self.publishes);
        let then = Waiter::Call(Box::new(move |_| publishes.store(false, SeqCst)));
        shared.propose(&Command::MemberInfo(said), Scope::Anywhere, Some(then));
    }
}

/// The former members: non-members that have a tombstone or attributes, which only
/// members get. Ids are never reused, so this holds for any state, however old.
fn removed(shared: &Shared) -> BTreeSet<NodeId> {
    let infos = shared.member_infos();
    // Read after the state, so that it includes every member that the state knows.
    let members = shared.replica.members();
    let told = infos.into_iter().filter(|info| info.is_gone || info.attributes.is_some());
    told.map(|info| NodeId(info.id)).filter(|node| !members.contains(*node)).collect()
}
