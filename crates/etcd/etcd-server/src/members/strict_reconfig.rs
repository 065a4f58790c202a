//! etcd's `--strict-reconfig-check`: a change needs a majority with steady connections.
//!
//! Source: etcd `server/etcdserver/server.go`, `mayAddMember` and `mayRemoveMember`.

use std::{collections::BTreeSet, time::Duration};

use quorate_etcd_api::backend::{MembersChange, MembersError};
use quorate_raft::{Mono, NodeId};

use crate::shared::Shared;

/// The age at which a connection counts: etcd's 5 s, less the longest pause between two dials. An
/// operator who waits as long as etcd requires is not refused here.
const STEADY_AFTER: Duration = Duration::from_millis(4_500);

/// Refuses a change after which the steadily connected voters would be no majority, counting a new
/// member as a voter.
pub(crate) fn check(shared: &Shared, change: &MembersChange) -> Result<(), MembersError> {
    check_among(shared, &shared.replica.members().voters, change)
}

/// The same for a cluster of these `voters`.
pub(super) fn check_among(
    shared: &Shared,
    voters: &BTreeSet<NodeId>,
    change: &MembersChange,
) -> Result<(), MembersError> {
    let me = shared.host.identity.me;
    if !shared.config.changes_need_connections || voters.len() == 1 {
        return Ok(());
    }
    let since = shared.connections.opened_at();
    let has_lasted = |since: &Mono| shared.host.clock.elapsed(*since) >= STEADY_AFTER;
    let is_steady = |node: &&NodeId| **node == me || since.get(node).is_some_and(has_lasted);
    let steady = voters.iter().filter(is_steady).count();
    let takes_part = |node| voters.contains(&node) && (node == me || since.contains_key(&node));
    let (steady, all) = match change {
        MembersChange::Add { .. } => (steady, voters.len() + 1),
        MembersChange::Remove(id) | MembersChange::Demote(id) if takes_part(NodeId(*id)) => {
            (steady.saturating_sub(1), voters.len() - 1)
        }
        MembersChange::Remove(_)
        | MembersChange::Update { .. }
        | MembersChange::Demote(_)
        | MembersChange::Promote(_)
        | MembersChange::Replace(_) => return Ok(()),
    };
    if 2 * steady > all { Ok(()) } else { Err(MembersError::Unhealthy) }
}
