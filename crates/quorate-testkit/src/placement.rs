//! Turns the planned changes of members and groups into steps that lose no data if the library
//! keeps its promises.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Random,
    draft::{Draft, GroupChange},
};

/// The first label of the random streams that choose the groups' first members.
const STREAMS: u64 = 1 << 12;

/// One step of the operator. Members are numbered from 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Member(usize, MemberStep),
    Group(u64, GroupStep),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberStep {
    LoseDisk,
    Replace,
    Remove,
    AddLearner,
    Promote,
    /// Waits until every member votes, so that the next change finds a whole cluster.
    AwaitVoters,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GroupStep {
    Create(BTreeSet<usize>),
    /// Records a move, and does not wait for it, so the next change may overtake it.
    Move(BTreeSet<usize>),
    /// Waits until exactly these members vote.
    Await(BTreeSet<usize>),
    Discard(usize),
    /// Begins a rebuild at this member, and does not wait for it.
    Rebuild(usize),
    Remove,
}

/// The further groups as they will be once all steps so far are done.
#[derive(Debug)]
pub(crate) struct Placement {
    members: usize,
    /// The members of each group that is not removed.
    pub(crate) groups: BTreeMap<u64, BTreeSet<usize>>,
}

impl Placement {
    /// The first placement, and the steps that create it.
    pub(crate) fn new(draft: &Draft) -> (Self, Vec<Step>) {
        let mut this = Self { members: draft.members, groups: BTreeMap::new() };
        let mut steps = Vec::new();
        for group in 1..=draft.groups {
            let members = this.choose(Random::fork(draft.seed, STREAMS + group).draw());
            this.groups.insert(group, members.clone());
            steps.push(Step::Group(group, GroupStep::Create(members)));
        }
        (this, steps)
    }

    /// The members whose bit is set, or else the first one.
    fn choose(&self, bits: u64) -> BTreeSet<usize> {
        let chosen: BTreeSet<_> = (0..self.members).filter(|it| bits >> it & 1 == 1).collect();
        if chosen.is_empty() { [0].into() } else { chosen }
    }

    /// The steps that wait for the end of all moves.
    pub(crate) fn await_all(&self) -> Vec<Step> {
        let step = |(group, members): (&u64, &BTreeSet<usize>)| {
            Step::Group(*group, GroupStep::Await(members.clone()))
        };
        self.groups.iter().map(step).collect()
    }

    pub(crate) fn change_group(&mut self, group: u64, change: GroupChange) -> Vec<Step> {
        let Some(old) = self.groups.get(&group).cloned() else { return Vec::new() };
        let (to, discards) = match change {
            GroupChange::Move { to, discards } => (to, discards),
            GroupChange::Rebuild(place) => {
                let member = old.iter().nth(place % old.len()).filter(|_| old.len() > 1);
                return Vec::from_iter(
                    member.map(|it| Step::Group(group, GroupStep::Rebuild(*it))),
                );
            }
            GroupChange::Remove => {
                self.groups.remove(&group);
                return vec![Step::Group(group, GroupStep::Remove)];
            }
        };
        let new = self.choose(to);
        let mut steps = vec![Step::Group(group, GroupStep::Move(new.clone()))];
        if let Some(&left) = old.difference(&new).next().filter(|_| discards) {
            steps.push(Step::Group(group, GroupStep::Discard(left)));
        }
        self.groups.insert(group, new);
        steps
    }

    /// Replaces a member after it lost its disk, if all its groups have a majority without it.
    /// Otherwise removes it and adds it again.
    pub(crate) fn change_member(&mut self, member: usize, loses_disk: bool) -> Vec<Step> {
        use MemberStep::{AddLearner, AwaitVoters, LoseDisk, Promote, Remove, Replace};
        if member >= self.members || self.members < 2 {
            return Vec::new();
        }
        let is_spare = |members: &BTreeSet<usize>| members.len() >= 3 || !members.contains(&member);
        let (mut steps, own): (_, &[_]) =
            if loses_disk && self.members >= 3 && self.groups.values().all(is_spare) {
                (self.await_all(), &[LoseDisk, Replace, AwaitVoters])
            } else if let Some(moves) = self.drain(member) {
                (moves, &[Remove, LoseDisk, AddLearner, Promote, AwaitVoters])
            } else {
                return Vec::new();
            };
        steps.extend(own.iter().map(|step| Step::Member(member, *step)));
        steps
    }

    /// Takes `member` out of all groups, and moves those that are on it alone. The removal itself
    /// must wait for these moves. `None` if such a group has nowhere to go.
    fn drain(&mut self, member: usize) -> Option<Vec<Step>> {
        let mut groups = self.groups.clone();
        let mut steps = Vec::new();
        for (group, members) in &mut groups {
            members.remove(&member);
            if members.is_empty() {
                members.insert((0..self.members).find(|it| *it != member)?);
                steps.push(Step::Group(*group, GroupStep::Move(members.clone())));
            }
        }
        self.groups = groups;
        Some(steps)
    }
}
