//! What becomes of a member without a vote, by the logs that its peers show.
//!
//! "The rules" in `docs/formats/generations.md` has the argument for each step.

use std::collections::{BTreeMap, BTreeSet};

use quorate_node::PeerMessage;
use quorate_raft::{EntryId, GroupId, Message, NodeId, Term};

use super::{
    logs::{LogSummary, Logs},
    statement::Stance,
};
use crate::datadir::SYSTEM_GROUP;

/// What a member has shown of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) stance: Stance,
    pub(super) logs: Logs,
}

/// The bound on all that a member may have promised in a group, and forgotten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Floor {
    /// It may have voted in the terms up to this one.
    pub(super) term: Term,
    /// It may have acknowledged the entries up to this one.
    pub(super) last: EntryId,
}

/// The floor of each group.
pub(crate) type Floors = BTreeMap<GroupId, Floor>;

impl Floor {
    /// Whether a replica whose log ends at `own` keeps those promises if it takes `message`.
    pub(crate) fn admits(self, own: EntryId, message: &PeerMessage) -> bool {
        let PeerMessage::Raft { message, .. } = message else { return true };
        let may_elect = |pre_vote: bool, last: EntryId| {
            last >= self.last && (pre_vote || message.term() > self.term)
        };
        if let Message::RequestVote { pre_vote, last, .. } = message {
            may_elect(*pre_vote, *last)
        } else if let Message::RequestVoteReply { pre_vote, granted, .. } = message {
            !granted || may_elect(*pre_vote, own)
        } else {
            message.term() >= self.term
        }
    }

    /// Whether Raft's own rules keep the promises of a log that ends at `last`.
    pub(crate) fn is_reached_by(self, last: EntryId) -> bool {
        last >= self.last && last.term >= self.term
    }
}

/// The terms on which an old copy takes part again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Return {
    pub(super) floors: Floors,
    /// The groups of which it is a member.
    pub(super) groups: BTreeSet<GroupId>,
}

/// The reports of the members that answer, including that of `me`.
#[derive(Debug)]
pub(super) struct Reports<'a> {
    pub(super) me: NodeId,
    pub(super) all: BTreeMap<NodeId, &'a Report>,
}

impl Reports<'_> {
    fn first_log(&self, member: NodeId) -> Option<&LogSummary> {
        self.all.get(&member)?.logs.get(&SYSTEM_GROUP)
    }

    fn first_logs(&self) -> impl Iterator<Item = &LogSummary> {
        self.all.keys().filter_map(|member| self.first_log(*member))
    }

    fn newest(&self) -> Option<&LogSummary> {
        self.first_logs().max_by_key(|log| log.last)
    }

    /// The log of a leader that a quorum of members with a vote follows.
    pub(super) fn leader(&self) -> Option<&LogSummary> {
        self.first_logs().find(|leader| {
            let follows = |member| {
                let view = self.first_log(member).map(|log| (log.term, log.leader));
                view == Some((leader.term, Some(leader.id)))
                    && self.all.get(&member).is_some_and(|it| !it.stance.is_old)
            };
            follows(leader.id) && leader.has_quorum(follows)
        })
    }

    /// Whether the members that are in no dispute can elect a leader by themselves.
    pub(super) fn has_sound_quorum(&self) -> bool {
        let is_sound =
            |member| self.all.get(&member).is_some_and(|it| it.stance == Stance::default());
        self.newest().is_some_and(|newest| newest.has_quorum(is_sound))
    }

    /// Whether an old copy that may return has yet to follow a leader.
    pub(super) fn has_waiting_copy(&self) -> bool {
        let waits = |it: &Report| it.logs.get(&SYSTEM_GROUP).is_some_and(|it| it.leader.is_none());
        self.all.values().any(|it| it.stance.is_old && !it.stance.is_outvoted && waits(it))
    }

    /// The members that must answer before an old copy returns, and do not. Any member may vote in
    /// a further group.
    pub(super) fn absent(&self) -> BTreeSet<NodeId> {
        let Some(LogSummary { membership, .. }) = self.newest() else { return [self.me].into() };
        let has_further = self.all.values().any(|it| it.logs.len() > 1);
        let mut absent = membership.members();
        absent.retain(|it| {
            (has_further || membership.is_voter(*it)) && self.first_log(*it).is_none()
        });
        absent
    }

    /// The terms of a return, if nobody is [absent](Self::absent). `None` unless this member and a
    /// quorum are of one history, whose newest logs have all that any voter knows to be committed.
    /// A learner's log cannot lead, and so sets no floor.
    pub(super) fn terms_of_return(&self) -> Option<Return> {
        let takes_part = |member| self.all.get(&member).is_some_and(|it| !it.stance.is_outvoted);
        let mut newest = BTreeMap::<GroupId, &LogSummary>::new();
        for report in self.all.values().filter(|it| !it.stance.is_outvoted) {
            if report.stance.has_parted {
                return None;
            }
            for (group, log) in report.logs.iter().filter(|(_, log)| log.is_voter()) {
                let known = newest.entry(*group).or_insert(log);
                *known = std::cmp::max_by_key(*known, log, |it| it.last);
            }
        }
        let is_contradicted = |(group, log): (&GroupId, &LogSummary)| {
            log.is_voter() && newest.get(group).is_some_and(|it| log.is_contradicted_by(it))
        };
        if !takes_part(self.me)
            || !newest.get(&SYSTEM_GROUP)?.has_quorum(takes_part)
            || self.all.values().flat_map(|it| &it.logs).any(is_contradicted)
        {
            return None;
        }
        let floor = |(group, log): (&GroupId, &&LogSummary)| {
            let terms = self.all.values().filter_map(|it| Some(it.logs.get(group)?.term));
            (*group, Floor { term: terms.max().unwrap_or(log.term), last: log.last })
        };
        let floors = newest.iter().map(floor).collect();
        let own = &self.all.get(&self.me)?.logs;
        newest.retain(|group, log| {
            log.membership.contains(own.get(group).map_or(self.me, |it| it.id))
        });
        Some(Return { floors, groups: newest.into_keys().collect() })
    }
}

impl Return {
    /// Whether no log of `logs` goes beyond its floor.
    pub(super) fn covers(&self, logs: &Logs) -> bool {
        logs.iter().all(|(group, log)| self.floors.get(group).is_some_and(|it| log.last <= it.last))
    }

    /// Whether the durable part of each log has reached its floor.
    pub(super) fn is_reached_by(&self, own: &Logs) -> bool {
        self.groups.iter().all(|group| {
            let durable = own.get(group).and_then(|log| log.entry(log.durable));
            self.floors.get(group).zip(durable).is_some_and(|(it, last)| it.is_reached_by(last))
        })
    }

    /// Returns whether a floor has changed. Each complete set of reports bounds what was forgotten,
    /// so the lower one counts: the newest log may have lost unsynced entries since.
    pub(super) fn lower_to(&mut self, newer: &Self) -> bool {
        let before = self.floors.clone();
        self.groups.retain(|group| newer.groups.contains(group));
        for (group, floor) in &mut self.floors {
            floor.last = newer.floors.get(group).map_or(floor.last, |it| it.last.min(floor.last));
        }
        self.floors != before
    }
}
