//! Keeps the transport's peers, and this member's published attributes, in step with the list.

use quorate_host::{KnownMembers, Waiter, nanoseconds};
use quorate_kv::Command;
use quorate_node::Scope;
use quorate_proto::etcdserverpb::Member;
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

/// How many are remembered that say to be members and are not known to be.
const UNKNOWN_PEERS_MAX: usize = 16;

/// Notes where somebody is found.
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

/// Tells the transport who the members are, and the group where clients find this one.
#[derive(Debug, Default)]
pub(crate) struct MembersMonitor {
    /// What it was told last.
    told: KnownMembers,
    /// Who left, where it is found, and since when. It is talked to for as long as a request may take: so that it learns that it left,
    /// and its clients what became of theirs.
    leaves: BTreeMap<NodeId, (String, Mono)>,
    was_member: bool,
    /// This member was removed.
    pub(crate) is_removed: bool,
    /// This member's own attributes are on their way.
    publishes: Arc<AtomicBool>,
}

impl MembersMonitor {
    /// Looks once.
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
        // One that is listed counts for as long as it may be out of date; one that is not, for as long as it may lead.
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

    /// Tells the transport what is new.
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

    /// Has the group know what this member is called and where clients find it.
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

/// Who was a member and is none any more: the group has noted it, or it has told the group of itself, which only members do; and ids never
/// come back. That holds for every state, however old.
fn removed(shared: &Shared) -> BTreeSet<NodeId> {
    let infos = shared.state.reader.load().member_infos().unwrap_or_default();
    // Looked at second: it knows whoever the state knows.
    let members = shared.replica.members();
    let told = infos.into_iter().filter(|info| info.is_gone || info.attributes.is_some());
    told.map(|info| NodeId(info.id)).filter(|node| !members.contains(*node)).collect()
}
