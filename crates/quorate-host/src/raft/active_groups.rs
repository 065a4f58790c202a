//! The groups that the Raft side has to look after between events: somebody waits for them, or their state is behind their log.
//!
//! A group gets in with whatever it is told, and out when it is at rest. So what is looked at in a round is proportional to the
//! groups that have something to do, and not to all that there are.

use std::{collections::BTreeMap, sync::Arc};

use quorate_node::{Node, Progress};
use quorate_raft::{GroupId, Index, Mono};

use crate::{host::Replica, oneshot::WakeBatch};

/// This many entries behind, the node wants to hear of each step the state machine makes.
const LAG_WATCHED: u64 = 64;

/// The groups that are not at rest.
#[derive(Debug)]
pub(crate) struct ActiveGroups(BTreeMap<GroupId, ActiveGroup>);

/// One of them.
#[derive(Debug)]
struct ActiveGroup {
    replica: Arc<Replica>,
    /// What the node knows to be applied, at least.
    told_applied: u64,
}

impl ActiveGroups {
    /// All of them, at the start.
    pub(crate) fn new<'a>(replicas: impl Iterator<Item = &'a Arc<Replica>>, node: &Node) -> Self {
        let mut active = Self(BTreeMap::new());
        replicas.for_each(|replica| active.note(replica, node));
        active
    }

    /// Something happened to this one.
    pub(crate) fn note(&mut self, replica: &Arc<Replica>, node: &Node) {
        self.0.entry(replica.group).or_insert_with(|| {
            let told_applied = node.progress(replica.group).unwrap_or_default().applied.0;
            ActiveGroup { replica: Arc::clone(replica), told_applied }
        });
    }

    /// This one is gone.
    pub(crate) fn forget(&mut self, group: GroupId) {
        self.0.remove(&group);
    }

    /// How far groups have applied that the node knows less of. It is told so by whoever asks.
    pub(crate) fn newly_applied(&mut self) -> Vec<(GroupId, Index)> {
        let newly = |(group, watched): (&GroupId, &mut ActiveGroup)| {
            let applied = watched.replica.status.applied();
            let is_new = applied > watched.told_applied;
            watched.told_applied = applied;
            is_new.then_some((*group, Index(applied)))
        };
        self.0.iter_mut().filter_map(newly).collect()
    }

    /// Whether more is applied than the node knows, and it waits for that. If it waits in vain, the apply side will call.
    pub(crate) fn must_hear_of_applied(&self, node: &Node) -> bool {
        let mut must_hear = false;
        for (group, watched) in &self.0 {
            let progress = node.progress(*group).unwrap_or_default();
            let lag = progress.committed.0 - progress.applied.0;
            let stands = progress.handed < progress.committed;
            let waits = lag > 0 && (stands || progress.reads > 0 || lag > LAG_WATCHED);
            must_hear |= waits && watched.replica.status.want_applied(watched.told_applied);
        }
        must_hear
    }

    /// When the oldest proposal that has no answer was made.
    pub(crate) fn oldest_proposal(&self) -> Option<Mono> {
        self.0.values().filter_map(|watched| watched.replica.unanswered.oldest()).min()
    }

    /// Ends the waits that began at or before `limit`, for state machines that stand still.
    pub(crate) fn end_waits(&self, limit: Option<Mono>) {
        let Some(limit) = limit else { return };
        for watched in self.0.values() {
            let unanswered = &watched.replica.unanswered;
            if unanswered.oldest().is_some_and(|at| at <= limit) {
                unanswered.expire(limit, &mut WakeBatch::default());
            }
        }
    }

    /// Tells everybody how far the groups are committed.
    pub(crate) fn show_commits(&self, node: &Node) {
        for (group, watched) in &self.0 {
            if let Some(progress) = node.progress(*group) {
                watched.replica.status.set_commit(progress.committed.0);
            }
        }
    }

    /// Lets go of the groups that are at rest.
    pub(crate) fn rest(&mut self, node: &Node) {
        self.0.retain(|group, watched| {
            let Some(progress) = node.progress(*group) else { return false };
            let Progress { committed, applied, proposals, reads, .. } = progress;
            let is_at_rest = committed == applied && proposals == 0 && reads == 0;
            !is_at_rest || watched.replica.unanswered.oldest().is_some()
        });
    }
}
