//! One checker for each group.

use std::{collections::BTreeMap, iter, sync::Arc};

use super::Judge;
use crate::{AnswerOf, Random, Test, draft::Draft, failure::Breach, recorder::Records};

/// The first label of the random streams of the further groups' checkers.
const STREAMS: u64 = 1 << 10;

/// The checkers of a run. Each group has a history of its own.
pub(crate) struct Judges<'a, T: Test> {
    pub(crate) first: Judge<'a, T>,
    further: BTreeMap<u64, Judge<'a, T>>,
}

impl<'a, T: Test> Judges<'a, T> {
    pub(crate) fn new(test: &'a T, draft: &Draft) -> Self {
        let judge = |stream| Judge::new(test, Random::fork(draft.seed, stream));
        let further = (1..=draft.groups).map(|group| (group, judge(STREAMS + group))).collect();
        Self { first: judge(2), further }
    }

    pub(crate) fn of(&self, group: u64) -> &Judge<'a, T> {
        self.further.get(&group).unwrap_or(&self.first)
    }

    pub(crate) fn of_mut(&mut self, group: u64) -> &mut Judge<'a, T> {
        self.further.get_mut(&group).unwrap_or(&mut self.first)
    }

    pub(crate) fn all(&mut self) -> impl Iterator<Item = (u64, &mut Judge<'a, T>)> {
        let further = self.further.iter_mut().map(|(group, judge)| (*group, judge));
        iter::once((0, &mut self.first)).chain(further)
    }

    /// The list to which the state machines of each group add their records.
    pub(crate) fn records(&mut self) -> BTreeMap<u64, Records<AnswerOf<T>>> {
        self.all().map(|(group, judge)| (group, Arc::clone(&judge.records))).collect()
    }

    pub(crate) fn finish(&mut self) -> Result<(), Breach> {
        self.all().try_for_each(|(group, judge)| judge.finish().map_err(|it| it.of_group(group)))
    }
}
