//! The groups that need attention between events: they have pending requests, or their state lags
//! behind their log.
//!
//! A group enters the set with any event and leaves it when idle. So the cost of a round is
//! proportional to the active groups, not to all groups.

use std::{collections::BTreeSet, sync::Arc};

use quorate_node::{Node, Progress};
use quorate_raft::{GroupId, Index, Mono};

use crate::{host::Replica, oneshot::WakeBatch};

/// When the state machine lags by more entries than this, the node is told of each step that it
/// makes.
const LAG_WATCHED: u64 = 64;

/// The groups that are not idle.
#[derive(Debug)]
pub(crate) struct ActiveGroups {
    /// A list, since a round goes through it several times. Between rounds it is ordered by group.
    groups: Vec<ActiveGroup>,
    ids: BTreeSet<GroupId>,
    /// When the oldest proposal was made that the last round left unanswered. A later one is in the
    /// loop's queue, and so causes a round.
    oldest_proposal: Option<Mono>,
}

#[derive(Debug)]
struct ActiveGroup {
    group: GroupId,
    replica: Arc<Replica>,
    /// The applied index that the node was last told.
    told_applied: u64,
}

impl ActiveGroups {
    /// All groups are active at the start.
    pub(crate) fn new<'a>(replicas: impl Iterator<Item = &'a Arc<Replica>>, node: &Node) -> Self {
        let mut active = Self { groups: Vec::new(), ids: BTreeSet::new(), oldest_proposal: None };
        replicas.for_each(|replica| active.note(replica, node));
        active.sort();
        active
    }

    pub(crate) fn contains(&self, group: GroupId) -> bool {
        self.ids.contains(&group)
    }

    /// Marks a group as active.
    pub(crate) fn note(&mut self, replica: &Arc<Replica>, node: &Node) {
        let group = replica.group;
        if !self.contains(group) {
            let told_applied = node.progress(group).unwrap_or_default().applied.0;
            self.ids.insert(group);
            self.groups.push(ActiveGroup { group, replica: Arc::clone(replica), told_applied });
        }
    }

    /// Drops a removed group.
    pub(crate) fn forget(&mut self, group: GroupId) {
        if self.ids.remove(&group) {
            self.groups.retain(|watched| watched.group != group);
        }
    }

    /// The applied indexes that have advanced since the last call. The caller must pass them to the
    /// node.
    pub(crate) fn newly_applied(&mut self) -> impl Iterator<Item = (GroupId, Index)> {
        let newly = |watched: &mut ActiveGroup| {
            let applied = watched.replica.status.applied();
            let is_new = applied > watched.told_applied;
            watched.told_applied = applied;
            is_new.then_some((watched.group, Index(applied)))
        };
        self.groups.iter_mut().filter_map(newly)
    }

    /// Whether the node waits for applied entries and more are applied than it knows. If it waits
    /// and none are, the apply loop will wake it.
    pub(crate) fn must_hear_of_applied(&self, node: &Node) -> bool {
        let mut must_hear = false;
        for watched in &self.groups {
            let progress = node.progress(watched.group).unwrap_or_default();
            let lag = progress.committed.0 - progress.applied.0;
            let stands = progress.handed < progress.committed;
            let waits = lag > 0 && (stands || progress.reads > 0 || lag > LAG_WATCHED);
            must_hear |= waits && watched.replica.status.want_applied(watched.told_applied);
        }
        must_hear
    }

    /// When the oldest unanswered proposal was made, as of the last round.
    pub(crate) fn oldest_proposal(&self) -> Option<Mono> {
        self.oldest_proposal
    }

    /// Times out proposals made at or before `limit`, in case their state machine is stalled.
    pub(crate) fn end_waits(&self, limit: Option<Mono>) {
        let is_reached = |limit: &Mono| self.oldest_proposal.is_some_and(|at| at <= *limit);
        let Some(limit) = limit.filter(is_reached) else { return };
        for watched in &self.groups {
            let unanswered = &watched.replica.unanswered;
            if unanswered.oldest().is_some_and(|at| at <= limit) {
                unanswered.expire(limit, &mut WakeBatch::default());
            }
        }
    }

    /// Publishes the groups' commit indexes.
    pub(crate) fn show_commits(&self, node: &Node) {
        for watched in &self.groups {
            if let Some(progress) = node.progress(watched.group) {
                watched.replica.status.set_commit(progress.committed.0);
            }
        }
    }

    /// Ends a round, and drops the idle groups.
    pub(crate) fn rest(&mut self, node: &Node) {
        self.oldest_proposal = None;
        self.groups.retain(|watched| {
            let is_active = node.progress(watched.group).is_some_and(|progress| {
                let Progress { committed, applied, proposals, reads, .. } = progress;
                let is_at_rest = committed == applied && proposals == 0 && reads == 0;
                let oldest = watched.replica.unanswered.oldest();
                self.oldest_proposal = self.oldest_proposal.into_iter().chain(oldest).min();
                !is_at_rest || oldest.is_some()
            });
            if !is_active {
                self.ids.remove(&watched.group);
            }
            is_active
        });
        self.sort();
    }

    /// The stable sort, because it takes linear time for a list that has only a new end.
    fn sort(&mut self) {
        self.groups.sort_by_key(|watched| watched.group);
    }
}
