//! The records from which the cluster decides a recovery or a removal of a group.
//!
//! A *poll* is a [hold](super::restores) that every member answers in the log of group 0, with the
//! last entry of its fenced replica and the outcome of its copy. Only the leader of group 0 says
//! that a member is down, and that counts only while no other member hears it. Each replica of
//! group 0 checks the last step against these entries, so the caller's own view decides nothing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_raft::{EntryId, NodeId, Term};

use super::{OVERTAKEN, Records, RestoreChange, removed::Removal};
use crate::{
    Error,
    codec::{Decoder, Encoder},
};

/// The error of a last step that the answers do not allow, because one has changed since the caller
/// looked at them.
pub(crate) const OBJECTED: Error = Error::Unknown("a member's answer has changed meanwhile");

/// What a member has of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Standing {
    /// Whether it leads, and has a state machine.
    pub(crate) leads: bool,
    /// The last entry of its log. The term is 0 if forcing has hidden it.
    pub(crate) last: EntryId,
}

impl Standing {
    pub(crate) fn encode(self, to: &mut Encoder) -> &mut Encoder {
        to.flag(self.leads).entry(self.last)
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Option<Self> {
        Some(Self { leads: from.flag()?, last: from.entry()? })
    }

    pub(crate) fn is_ahead_of(self, other: EntryId) -> bool {
        if self.last.term == Term(0) { self.last.index > other.index } else { self.last > other }
    }
}

/// A replica, as its member found it when it began the copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SeenReplica {
    pub(crate) incarnation: u64,
    pub(crate) standing: Standing,
    /// The replicas that vote in the newest membership of its log.
    pub(crate) voters: BTreeSet<NodeId>,
}

/// How far the copy of a member's replica has come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum CopyOutcome {
    #[default]
    Pending,
    /// A restore of the file gives all that the replica has.
    Saved,
    /// There is no state to save, or the program has given the copy up.
    Waived,
    /// The file has the log, and lacks the state on disk for this reason.
    Partial(String),
    Failed(String),
}

/// A member's answer to a poll.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Answer {
    pub(crate) replica: Option<SeenReplica>,
    pub(crate) copy: CopyOutcome,
    /// The nodes whose reports it gets.
    pub(crate) hears: BTreeSet<NodeId>,
}

impl Answer {
    pub(super) fn encode<'e>(&self, to: &'e mut Encoder) -> &'e mut Encoder {
        to.list(&self.replica, |to, it| {
            it.standing.encode(to.u64(it.incarnation)).nodes(&it.voters)
        });
        match &self.copy {
            CopyOutcome::Pending => to.u8(0),
            CopyOutcome::Saved => to.u8(1),
            CopyOutcome::Waived => to.u8(2),
            CopyOutcome::Partial(why) => to.u8(3).bytes(why),
            CopyOutcome::Failed(why) => to.u8(4).bytes(why),
        }
        .nodes(&self.hears)
    }

    pub(super) fn decode(from: &mut Decoder<'_>) -> Option<Self> {
        let mut replicas: Vec<_> = from.list(|from| {
            Some(SeenReplica {
                incarnation: from.u64()?,
                standing: Standing::decode(from)?,
                voters: from.list(Decoder::node)?,
            })
        })?;
        let copy = match from.u8()? {
            0 => CopyOutcome::Pending,
            1 => CopyOutcome::Saved,
            2 => CopyOutcome::Waived,
            3 => CopyOutcome::Partial(from.text()?),
            4 => CopyOutcome::Failed(from.text()?),
            _ => return None,
        };
        Some(Self { replica: replicas.pop(), copy, hears: from.list(Decoder::node)? })
    }

    pub(crate) fn standing(&self) -> Option<Standing> {
        self.replica.as_ref().map(|it| it.standing)
    }

    /// The last entry of its copy, if a restore can take that.
    pub(crate) fn saved(&self) -> Option<EntryId> {
        self.standing().filter(|_| self.copy == CopyOutcome::Saved).map(|it| it.last)
    }
}

/// The answers to one hold.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Poll {
    /// Whether it is to end in a removal, and not in a recovery.
    pub(crate) removes: bool,
    pub(crate) answers: BTreeMap<NodeId, Answer>,
    /// The nodes that a leader of group 0 has found down, and that have not answered since.
    pub(crate) down: BTreeSet<NodeId>,
}

impl Poll {
    /// Whether a member that runs gets the reports of `node`.
    pub(crate) fn is_heard(&self, node: NodeId) -> bool {
        self.answers.iter().any(|(from, it)| !self.down.contains(from) && it.hears.contains(&node))
    }

    /// Whether the cluster goes on without `node`.
    pub(crate) fn is_down(&self, node: NodeId) -> bool {
        self.down.contains(&node) && !self.is_heard(node)
    }

    /// Whether `node` has not answered, or is still making its copy.
    pub(crate) fn awaits(&self, node: NodeId) -> bool {
        !self.is_down(node)
            && self.answers.get(&node).is_none_or(|it| it.copy == CopyOutcome::Pending)
    }

    /// A node whose replica must not end, and why. A copy without the state on disk is enough if
    /// another member has saved all that it lacks.
    pub(crate) fn failure(&self) -> Option<(NodeId, &str)> {
        let saved = self.answers.values().filter_map(Answer::saved).max();
        self.answers.iter().find_map(|(node, answer)| match &answer.copy {
            CopyOutcome::Failed(why) => Some((*node, why.as_str())),
            CopyOutcome::Partial(why) if saved < answer.standing().map(|it| it.last) => {
                Some((*node, why.as_str()))
            }
            CopyOutcome::Pending
            | CopyOutcome::Saved
            | CopyOutcome::Waived
            | CopyOutcome::Partial(_) => None,
        })
    }

    /// Whether a replica leads, or has entries after `last`.
    fn outdates(&self, last: EntryId) -> bool {
        let mut standings = self.answers.values().filter_map(Answer::standing);
        standings.any(|it| it.leads || it.is_ahead_of(last))
    }
}

/// The polls, and what those that have ended leave behind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Polls {
    /// By group. Each has a hold.
    pub(crate) open: BTreeMap<u64, Poll>,
    /// The groups that have kept their placement in a recovery, and were not moved since.
    pub(crate) unmoved: BTreeSet<u64>,
    /// The last removals, oldest first.
    pub(super) removals: VecDeque<Removal>,
}

impl Polls {
    pub(super) fn encode<'e>(&self, to: &'e mut Encoder) -> &'e mut Encoder {
        to.list(&self.open, |to, (id, it)| {
            to.u64(*id).flag(it.removes).nodes(&it.down);
            to.list(&it.answers, |to, (node, answer)| answer.encode(to.u64(node.0)))
        });
        to.numbers(&self.unmoved).list(&self.removals, |to, it| it.encode(to))
    }

    pub(super) fn decode(from: &mut Decoder<'_>) -> Option<Self> {
        let open = from.list(|from| {
            let id = from.u64()?;
            let poll = Poll {
                removes: from.flag()?,
                down: from.list(Decoder::node)?,
                answers: from.list(|from| Some((from.node()?, Answer::decode(from)?)))?,
            };
            Some((id, poll))
        })?;
        Some(Self {
            open,
            unmoved: from.list(Decoder::u64)?,
            removals: from.list(Removal::decode)?,
        })
    }
}

/// A step of a poll. [`RestoreChange::Release`] gives it up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PollChange {
    /// As [`RestoreChange::Hold`].
    Open { node: NodeId, call: u64, removes: bool },
    /// Takes the place of the node's earlier answer. After a removal, `call` does not matter.
    Answer { call: u64, node: NodeId, answer: Answer },
    /// The leader of group 0 has not heard these nodes for long.
    Down { call: u64, nodes: BTreeSet<NodeId> },
    /// As [`RestoreChange::Switch`], if the answers allow it, and the group keeps its placement.
    /// With `newest`, which is the backup's last entry, no replica may lead or have more.
    Switch { call: u64, source: u64, base: u64, keeps_undo: bool, newest: Option<EntryId> },
    /// Removes the group, if the answers allow it.
    Remove { call: u64 },
}

impl PollChange {
    pub(super) fn encode<'e>(&self, to: &'e mut Encoder) -> &'e mut Encoder {
        match self {
            Self::Open { node, call, removes } => to.u8(0).u64(node.0).u64(*call).flag(*removes),
            Self::Answer { call, node, answer } => answer.encode(to.u8(1).u64(*call).u64(node.0)),
            Self::Down { call, nodes } => to.u8(2).u64(*call).nodes(nodes),
            Self::Switch { call, source, base, keeps_undo, newest } => {
                to.u8(3).u64(*call).u64(*source).u64(*base).flag(*keeps_undo);
                to.list(*newest, Encoder::entry)
            }
            Self::Remove { call } => to.u8(4).u64(*call),
        }
    }

    pub(super) fn decode(from: &mut Decoder<'_>) -> Option<Self> {
        Some(match from.u8()? {
            0 => Self::Open { node: from.node()?, call: from.u64()?, removes: from.flag()? },
            1 => Self::Answer {
                call: from.u64()?,
                node: from.node()?,
                answer: Answer::decode(from)?,
            },
            2 => Self::Down { call: from.u64()?, nodes: from.list(Decoder::node)? },
            3 => Self::Switch {
                call: from.u64()?,
                source: from.u64()?,
                base: from.u64()?,
                keeps_undo: from.flag()?,
                newest: from.list::<_, Vec<_>>(Decoder::entry)?.pop(),
            },
            4 => Self::Remove { call: from.u64()? },
            _ => return None,
        })
    }
}

impl Records {
    /// The poll of `group`, if it is that of `call`.
    pub(crate) fn poll(&self, group: u64, call: u64) -> Option<&Poll> {
        self.polls.open.get(&group).filter(|_| self.is_held_by(group, call))
    }

    fn poll_mut(&mut self, group: u64, call: u64) -> Result<&mut Poll, Error> {
        let is_held = self.is_held_by(group, call);
        self.polls.open.get_mut(&group).filter(|_| is_held).ok_or(OVERTAKEN)
    }

    pub(super) fn change_poll(&mut self, group: u64, change: PollChange) -> Result<(), Error> {
        match change {
            PollChange::Open { node, call, removes } => {
                if removes {
                    self.check_listed(group)?;
                }
                self.change_restore(group, RestoreChange::Hold { node, call })?;
                self.polls.open.insert(group, Poll { removes, ..Poll::default() });
            }
            PollChange::Answer { node, answer, .. } if self.removed_groups.contains(&group) => {
                self.take_late_answer(group, node, answer);
            }
            PollChange::Answer { call, node, answer } => {
                let poll = self.poll_mut(group, call)?;
                poll.down.remove(&node);
                poll.answers.insert(node, answer);
            }
            PollChange::Down { call, nodes } => self.poll_mut(group, call)?.down.extend(nodes),
            PollChange::Switch { call, source, base, keeps_undo, newest } => {
                let poll = self.poll(group, call).ok_or(OVERTAKEN)?;
                if self.members.iter().any(|it| poll.awaits(it.node))
                    || poll.failure().is_some()
                    || newest.is_some_and(|last| poll.outdates(last))
                {
                    return Err(OBJECTED);
                }
                let switch = RestoreChange::Switch { call, source, base, keeps_undo };
                self.switch_in_place(group, switch)?;
            }
            PollChange::Remove { call } => {
                let poll = self.poll(group, call).ok_or(OVERTAKEN)?;
                // A member that has not answered keeps its replica until it has.
                let is_copying = |node: &NodeId| poll.awaits(*node) && !poll.down.contains(node);
                if poll.answers.keys().any(is_copying) || poll.failure().is_some() {
                    return Err(OBJECTED);
                }
                let removal = Removal::of(self, group, poll);
                self.remove_group(group)?;
                self.remember_removal(removal);
            }
        }
        Ok(())
    }

    /// Makes the `switch`, and leaves the group on its members and the caller's. The new leader
    /// fills them as it does rebuilt replicas. A new or lost group has no members to keep.
    fn switch_in_place(&mut self, group: u64, switch: RestoreChange) -> Result<(), Error> {
        let has_members = self.groups.contains_key(&group) && !self.is_lost(group);
        let before = self.placements.get(&group).map(|it| it.members.clone());
        self.change_restore(group, switch)?;
        if !has_members {
            return Ok(());
        }
        match before {
            Some(members) => {
                self.placements.entry(group).or_default().members.extend(members);
            }
            None => drop(self.placements.remove(&group)),
        }
        let placed = self.members.iter().filter(|it| it.is_live() && self.places(group, it.id));
        let has_others = placed.count() > 1;
        self.lineages.entry(group).or_default().is_filling = has_others;
        self.polls.unmoved.insert(group);
        Ok(())
    }
}

#[cfg(test)]
mod tests;
