//! What the replicas of a removed group had, so that no recovery takes a shorter copy unawares.
//!
//! A removal does not wait for the members that are down. Each of them answers when it returns, and
//! keeps its replica until then.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::{EntryId, NodeId};

use super::{
    Records,
    polls::{Answer, CopyOutcome, Poll, SeenReplica},
    replica_id,
};
use crate::codec::{Decoder, Encoder};

/// The number of removals whose answers are remembered.
pub(super) const REMOVALS_MAX: usize = 1024;

/// The answers about one removed group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Removal {
    group: u64,
    /// The timeline that was removed.
    timeline: u64,
    /// The ids of the replicas that have answered, or that their members never created.
    answered: BTreeSet<NodeId>,
    /// The answers of the members that had a replica.
    answers: BTreeMap<NodeId, Answer>,
}

/// Why a copy of a removed group may lack acknowledged commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shortfall {
    /// The replica on this node had the log up to this entry.
    Shorter(NodeId, EntryId),
    /// The voters that have not answered are a majority.
    Unanswered,
}

impl Removal {
    pub(super) fn of(records: &Records, group: u64, poll: &Poll) -> Self {
        let timeline = records.lineage(group).timeline;
        let mut removal =
            Self { group, timeline, answered: BTreeSet::new(), answers: BTreeMap::new() };
        for (node, answer) in &poll.answers {
            if answer.replica.is_none() && answer.copy == CopyOutcome::Waived {
                removal.answered.insert(records.replica_on(group, *node));
            }
            removal.take(records.cluster_id, *node, answer.clone());
        }
        removal
    }

    fn take(&mut self, cluster_id: u64, node: NodeId, answer: Answer) {
        if let Some(replica) = &answer.replica {
            self.answered.insert(replica_id(cluster_id, node, replica.incarnation));
            self.answers.insert(node, Answer { hears: BTreeSet::new(), ..answer });
        }
    }

    pub(crate) fn answer_of(&self, node: NodeId) -> Option<&Answer> {
        self.answers.get(&node)
    }

    /// The replicas of the removed timeline. The entries of an earlier one cannot be compared.
    fn replicas(&self) -> impl Iterator<Item = (NodeId, &Answer, &SeenReplica)> {
        let all =
            self.answers.iter().filter_map(|(node, it)| Some((*node, it, it.replica.as_ref()?)));
        all.filter(|(.., replica)| replica.incarnation >= self.timeline)
    }

    /// Whether a member has a copy that a restore can take, up to `last` at least.
    pub(crate) fn is_saved(&self, last: EntryId) -> bool {
        self.replicas().any(|(_, answer, _)| answer.saved() >= Some(last))
    }

    /// Judges the copy of a replica of this `incarnation`, which ends at `last`. As in an election,
    /// the newest log has every committed entry if it was compared with half of its voters.
    pub(crate) fn shortfall(&self, incarnation: u64, last: EntryId) -> Option<Shortfall> {
        let newest =
            self.replicas().max_by_key(|(_, answer, it)| (it.standing.last, answer.saved()));
        let Some((node, _, newest)) = newest else { return Some(Shortfall::Unanswered) };
        if incarnation < self.timeline || last < newest.standing.last {
            return Some(Shortfall::Shorter(node, newest.standing.last));
        }
        let answered = newest.voters.intersection(&self.answered).count();
        (answered == 0 || 2 * answered < newest.voters.len()).then_some(Shortfall::Unanswered)
    }

    pub(super) fn encode<'e>(&self, to: &'e mut Encoder) -> &'e mut Encoder {
        to.u64(self.group).u64(self.timeline).nodes(&self.answered);
        to.list(&self.answers, |to, (node, answer)| answer.encode(to.u64(node.0)))
    }

    pub(super) fn decode(from: &mut Decoder<'_>) -> Option<Self> {
        Some(Self {
            group: from.u64()?,
            timeline: from.u64()?,
            answered: from.list(Decoder::node)?,
            answers: from.list(|from| Some((from.node()?, Answer::decode(from)?)))?,
        })
    }
}

impl Records {
    /// The answers about the removed `group`. A removal of an earlier release has none.
    pub(crate) fn removal(&self, group: u64) -> Option<&Removal> {
        self.polls.removals.iter().rfind(|it| it.group == group)
    }

    pub(super) fn remember_removal(&mut self, removal: Removal) {
        if self.polls.removals.len() >= REMOVALS_MAX {
            self.polls.removals.pop_front();
        }
        self.polls.removals.push_back(removal);
    }

    pub(super) fn take_late_answer(&mut self, group: u64, node: NodeId, answer: Answer) {
        if let Some(removal) = self.polls.removals.iter_mut().rfind(|it| it.group == group) {
            removal.take(self.cluster_id, node, answer);
        }
    }
}
