//! The cluster's members: the list, and how it changes.
//!
//! The Raft log says which members exist. Their URLs are part of the replicated state; the data
//! directory also holds those of the initial members, which must find each other before any state
//! exists. This file reads the list.
//!
//! | File | Topic |
//! |---|---|
//! | `join` | how a new member finds itself in a running cluster |
//! | `error` | the errors of joining |
//! | `monitor` | telling the transport about peers; publishing this member's URLs |
//! | `changes` | how the leader adds, removes, updates and promotes members |
//! | `authorization`, `health_check`, `strict_reconfig` | the checks before a change |
//! | `promotion` | waiting for the vote of a new member that serves already |
//! | `replacement` | replacing a member whose files are damaged |

mod authorization;
pub(crate) mod changes;
mod error;
pub(crate) mod health_check;
mod join;
mod monitor;
pub(crate) mod promotion;
pub(crate) mod replacement;
pub(crate) mod strict_reconfig;

pub(crate) use authorization::require_root;
pub use error::JoinError;
pub(crate) use join::MemberListing;
pub(crate) use join::roster;
pub use join::{join, join_by};
pub(crate) use monitor::{MembersMonitor, found_at};
pub use replacement::{ReplacementStatus, fate, fate_by};

use std::collections::{BTreeMap, BTreeSet};

use quorate_etcd_disk::backup::Provenance;
use quorate_etcd_kv::{Command, MemberAttributes, MemberInfo};
use quorate_etcd_proto::etcdserverpb::Member;
use quorate_host::dial_address;
use quorate_node::Scope;
use quorate_raft::NodeId;

use crate::shared::Shared;

/// An operator removed this member from its cluster.
#[derive(Debug, thiserror::Error)]
#[error(
    "member {member:x} was removed from its cluster, for good: to join again, start with an empty data directory after `member add`"
)]
pub struct Removed {
    /// Its id.
    pub member: u64,
}

/// The cluster's description for a backup.
pub(crate) fn provenance(shared: &Shared) -> Provenance {
    let version = shared.config.reported_version.clone();
    Provenance { members: list(shared), version, ..Provenance::default() }
}

/// All members, by ascending id, as this one has applied it.
pub(crate) fn list(shared: &Shared) -> Vec<Member> {
    let infos = shared.member_infos();
    let mut infos: BTreeMap<u64, MemberInfo> =
        infos.into_iter().map(|info| (info.id, info)).collect();
    let members = shared.replica.members();
    let member = |id: NodeId| {
        let MemberInfo { peer_urls, attributes, .. } = infos.remove(&id.0).unwrap_or_default();
        let first = shared.host.identity.members.get(&id);
        let has_urls = !peer_urls.is_empty();
        let said = attributes.unwrap_or_default();
        let first_name = || first.map_or_default(|first| first.name.clone());
        Member {
            id: id.0,
            name: if said.name.is_empty() { first_name() } else { said.name },
            peer_ur_ls: match first {
                Some(first) if !has_urls => first.peer_urls.clone(),
                Some(_) | None => peer_urls,
            },
            client_ur_ls: said.client_urls,
            is_learner: members.learners.contains(&id),
        }
    };
    members.members().into_iter().map(member).collect()
}

/// The learners that were added as voters, and get their vote once they have caught up.
pub(crate) fn awaiting_vote(shared: &Shared) -> BTreeSet<NodeId> {
    let mut learners = shared.replica.members().learners;
    if !learners.is_empty() {
        let infos = shared.member_infos();
        learners.retain(|node| infos.iter().any(|it| it.id == node.0 && it.votes_when_ready));
    }
    learners
}

/// Reduces the record of one removed member to a tombstone. A leader calls this periodically.
pub(crate) fn forget_removed(shared: &Shared) {
    let infos = shared.member_infos();
    // Read after the state, so that it includes every member that the state knows.
    let members = shared.replica.members();
    let is_left = |info: &&MemberInfo| {
        !info.is_gone && info.attributes.is_some() && !members.contains(NodeId(info.id))
    };
    if let Some(info) = infos.iter().find(is_left) {
        note_removed(shared, info.id);
    }
}

/// Proposes the tombstone of a member whose removal is committed.
pub(crate) fn note_removed(shared: &Shared, id: u64) {
    let gone = MemberInfo { id, is_gone: true, ..MemberInfo::default() };
    shared.propose(&Command::MemberInfo(gone), Scope::Anywhere, None);
}

/// This member's peer address, `host:port`, as far as it knows it.
pub(crate) fn own_address(shared: &Shared) -> String {
    let known = addresses(&list(shared)).remove(&shared.host.identity.me);
    let configured = shared.config.initial_cluster.get(&shared.config.name);
    let configured = || Some(dial_address(configured?.first()?).to_owned());
    known.or_else(configured).unwrap_or_default()
}

/// Each member's peer address, `host:port`.
pub(crate) fn addresses(members: &[Member]) -> BTreeMap<NodeId, String> {
    let address_of = |member: &Member| {
        Some((NodeId(member.id), dial_address(member.peer_ur_ls.first()?).to_owned()))
    };
    members.iter().filter_map(address_of).collect()
}

/// This member's name and client URLs, unless its entry in the list, `shown`, has them.
pub(crate) fn unpublished(shared: &Shared, shown: &Member) -> Option<MemberInfo> {
    let name = shared.config.name.clone();
    // A witness advertises no client URLs: clients that discover members would send it writes and
    // not retry them elsewhere.
    let is_for_clients = !shared.host.identity.me.is_witness();
    let client_urls = shared.config.advertise_client_urls.iter().filter(|_| is_for_clients);
    let client_urls: Vec<_> = client_urls.cloned().collect();
    if (&shown.name, &shown.client_ur_ls) == (&name, &client_urls) {
        return None;
    }
    let attributes = Some(MemberAttributes { name, client_urls });
    let infos = shared.member_infos();
    // This happens only if a new cluster was forced from its directory.
    let is_back = infos.iter().any(|info| info.id == shown.id && info.is_gone);
    Some(MemberInfo { id: shown.id, attributes, is_back, ..MemberInfo::default() })
}

/// Whether no member other than `but` has one of these URLs.
pub(crate) fn are_free(members: &[Member], but: u64, peer_urls: &[String]) -> bool {
    let others = members.iter().filter(|member| member.id != but);
    let taken: BTreeSet<&String> = others.flat_map(|member| &member.peer_ur_ls).collect();
    peer_urls.iter().all(|url| !taken.contains(url))
}
