//! The end of a removal: when a removed node may be cut off, and how a replica is deleted.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::SeqCst},
};

use quorate_host::Waiter;
use quorate_raft::{GroupId, Membership, NodeId};

use super::{Group, Process};
use crate::replicated::Records;

/// The progress of a replica's deletion.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Deletion {
    #[default]
    NotBegun,
    /// The host was asked to remove the group.
    Requested,
    /// The log has forgotten the group, and its apply loop is ending.
    Forgotten,
}

impl Process {
    /// Whether removed nodes must stay in the first group for the sake of a further one. A node
    /// that has left the first group is cut off.
    pub(super) fn needs_removed_nodes(&self, records: &Records) -> bool {
        let first = self.first.replica.members();
        let leaving = records.members.iter().filter(|it| !it.is_live() && first.contains(it.node));
        let leaving: BTreeSet<_> = leaving.map(|record| record.node).collect();
        let mut noticed = self.leaving.lock();
        if noticed.1 != leaving {
            *noticed = (self.host.clock.now(), leaving.clone());
        }
        let awaits_reports =
            self.host.clock.elapsed(noticed.0) < self.config.election_timeout.saturating_mul(2);
        drop(noticed);
        let has_leaving = |it: &Membership| leaving.iter().any(|node| it.contains(*node));
        let lacks_majority = |voters: &BTreeSet<NodeId>| {
            let live =
                records.members.iter().filter(|it| it.is_live() && voters.contains(&it.node));
            !voters.is_empty() && 2 * live.count() <= voters.len()
        };
        let needs_them = |(id, first_voters): (&u64, &BTreeSet<NodeId>)| {
            let views = self.views(GroupId(*id));
            // A leader removes a node by itself, once a majority of the others keeps up.
            let mut leaders = views.iter().filter(|(_, view)| view.leads).peekable();
            if leaders.peek().is_some() {
                return leaders.all(|(_, view)| has_leaving(&view.membership));
            }
            // Without one, a node that runs the group may be needed to elect one.
            if awaits_reports
                || views
                    .iter()
                    .any(|(node, it)| leaving.contains(node) && it.membership.contains(*node))
            {
                return true;
            }
            // The other voters must be a majority when they open the group again.
            let own = self.group(GroupId(*id)).map(|group| group.replica.members());
            let known: Vec<_> = views.into_iter().map(|(_, it)| it.membership).chain(own).collect();
            (known.is_empty() && lacks_majority(first_voters))
                || known
                    .iter()
                    .any(|it| lacks_majority(&it.voters) || lacks_majority(&it.voters_outgoing))
        };
        !leaving.is_empty() && records.groups.iter().any(needs_them)
    }

    /// Whether no group with its own members needs the files of the member `id`. A group that is
    /// moving may have its only copy on a member that the records no longer name.
    pub(super) fn groups_can_spare(&self, id: u64) -> bool {
        let records = self.records().unwrap_or_default();
        records.groups_can_spare(id)
            && records.placements.keys().all(|group| self.is_settled(GroupId(*group)))
    }

    /// Takes the next step in deleting this member's replica of a group.
    pub(super) fn delete_replica(&self, group: &Arc<Group>) {
        let (id, progress) = (group.replica.group, *group.deletion.lock());
        match progress {
            Deletion::NotBegun => {
                *group.deletion.lock() = Deletion::Requested;
                // No apply loop will close the store of a group that was never opened.
                if !group.is_claimed.swap(true, SeqCst) {
                    group.store.close();
                }
                let group = Arc::clone(group);
                let done = move |outcome: Result<(), _>| {
                    *group.deletion.lock() =
                        outcome.map_or(Deletion::NotBegun, |()| Deletion::Forgotten);
                };
                self.host.remove_group(id, Waiter::Call(Box::new(done)));
            }
            Deletion::Forgotten if group.store.is_closed() => {
                group.replica.close();
                let deleted = group.store.delete().map_err(anyhow::Error::from);
                if let Err(error) = deleted.and_then(|()| self.host.remove_state(id)) {
                    let error = format!("{error:#}");
                    tracing::warn!(
                        group = id.0,
                        error,
                        "a group's files stay until the next start"
                    );
                }
                self.groups.write().remove(&id);
            }
            Deletion::Requested | Deletion::Forgotten => {}
        }
    }
}
