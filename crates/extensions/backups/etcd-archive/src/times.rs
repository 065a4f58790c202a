//! The times of a history that lead to one known state. A listing and a restore decide them here.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use quorate_archive_target::Target;
use quorate_sorted::SharedSort;

use crate::{Catalog, Error, Point, catalog::Step, clock, dating::Undated};

/// A range of restore points without a gap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
    /// In Unix milliseconds.
    pub times: RangeInclusive<u64>,
    /// The revisions of those times, as far as the objects' names tell them.
    pub revisions: Option<RangeInclusive<i64>>,
}

/// The steps of a history's ranges, and the times within them that are unknown.
#[derive(Debug)]
pub struct RestorableTimes {
    /// By ascending index, each with the end of its range.
    steps: Vec<(Step, Point)>,
    records: Vec<Undated>,
    /// By the number of their step.
    unknown: BTreeMap<usize, Vec<RangeInclusive<u64>>>,
}

/// Times without a hole, and the numbers of their first and last step.
type Piece = (RangeInclusive<u64>, usize, usize);

impl RestorableTimes {
    /// Lists the history's records of unknown times.
    pub fn read(target: &dyn Target, catalog: &Catalog) -> Result<Self, Error> {
        let ranges = catalog.stretches().into_iter().filter(|it| it.is_restorable);
        let steps: Vec<_> =
            ranges.flat_map(|it| catalog.steps(it.from).map(move |step| (step, it.to))).collect();
        let records = Undated::list(target, catalog.history())?;
        let mut unknown = never_passed(steps.iter().map(|(step, _)| step));
        for record in &records {
            let first = steps.partition_point(|(step, _)| step.to.index < record.after);
            let near = steps.iter().enumerate().skip(first);
            for (number, (step, _)) in near.take_while(|(_, it)| it.0.from.index <= record.last) {
                if let Some(times) = unknown_in(step, record) {
                    unknown.entry(number).or_default().push(times);
                }
            }
        }
        Ok(Self { steps, records, unknown })
    }

    /// The times and revisions that can be restored, by ascending time.
    pub fn offers(&self) -> Vec<Offer> {
        self.offers_of(&[0..=u64::MAX], |revision, _| revision)
    }

    /// The offers for which another part of the archive has the ascending `times` too. A revision
    /// stands for the last time that it lasted, so an offer ends before the one that outlasts it,
    /// unless that ends a range at a point which the other part `reaches`.
    pub fn offers_within(
        &self,
        times: &[RangeInclusive<u64>],
        reaches: impl Fn(Point) -> bool,
    ) -> Vec<Offer> {
        self.offers_of(times, |revision, end| {
            if revision == end.revision && reaches(end) { revision } else { revision - 1 }
        })
    }

    /// The times that can be restored, ascending.
    pub fn times(&self) -> Vec<RangeInclusive<u64>> {
        self.offers().into_iter().map(|offer| offer.times).collect()
    }

    /// The step that has the state of `time_ms`.
    pub(crate) fn step_at(&self, time_ms: u64) -> Result<Step, Error> {
        self.choose(0..self.steps.len(), time_ms).map(|(_, step)| step)
    }

    /// The times between which a point lies, if its entries have wrong times. They are equal for
    /// the state before such entries.
    pub(crate) fn bounds_of(&self, point: Point) -> Option<RangeInclusive<u64>> {
        let has_it = |it: &&Undated| {
            let is_near = it.after < it.last && (it.after..=it.last).contains(&point.index);
            is_near && (it.from_ms..=it.until_ms).contains(&point.time_ms)
        };
        let record = self.records.iter().filter(has_it).min_by_key(|it| it.from_ms)?;
        // A record that follows a gap has no time before it.
        let (step, _) = self.steps.iter().find(|(step, _)| step.to.index >= point.index)?;
        let from_ms = record.from_ms.max(step.from.time_ms).min(point.time_ms);
        Some(from_ms..=if point.index == record.after { from_ms } else { record.until_ms })
    }

    fn choose(
        &self,
        numbers: impl Iterator<Item = usize> + Clone,
        time_ms: u64,
    ) -> Result<(usize, Step), Error> {
        let mut steps = numbers.filter_map(|number| Some((number, self.steps.get(number)?.0)));
        let step = clock::step_at(steps.clone().map(|(_, step)| step), time_ms)?;
        let found = steps.find(|(_, it)| (it.from, it.segment) == (step.from, step.segment));
        let (number, Step { from, to, .. }) = found.ok_or(Error::NotCovered)?;
        match self.unknown.get(&number).into_iter().flatten().find(|it| it.contains(&time_ms)) {
            None => Ok((number, step)),
            Some(times) => Err(Error::TimeUnknown {
                before_ms: times.start() - 1,
                after_ms: times.end().saturating_add(1),
                first: from.revision,
                last: to.revision,
            }),
        }
    }

    /// `last_revision` gets the revision at an offer's end, and the end of that range.
    fn offers_of(
        &self,
        allowed: &[RangeInclusive<u64>],
        last_revision: impl Fn(i64, Point) -> i64,
    ) -> Vec<Offer> {
        let offer = |(times, first, last): Piece| {
            let (&(first, _), &(last, end)) = self.steps.get(first).zip(self.steps.get(last))?;
            let from = if *times.start() <= first.from.time_ms { first.from } else { first.to };
            let to = if *times.end() < last.to.time_ms { last.from } else { last.to };
            let revisions = from.revision..=last_revision(to.revision, end);
            Some(Offer { times, revisions: Some(revisions).filter(|it| !it.is_empty()) })
        };
        self.pieces(allowed).into_iter().filter_map(offer).collect()
    }

    /// Asks [`Self::choose`] once for each run of times in which its answer cannot change.
    fn pieces(&self, allowed: &[RangeInclusive<u64>]) -> Vec<Piece> {
        // Each step is listed twice: where it begins to pass times, and where it ends.
        let mut edges = Vec::<(u64, Option<usize>)>::new();
        let mut add = |times: &RangeInclusive<u64>, number| {
            if !times.is_empty() {
                edges.extend([(*times.start(), number), (times.end().saturating_add(1), number)]);
            }
        };
        for (number, (step, _)) in self.steps.iter().enumerate() {
            add(&step.times(), Some(number));
        }
        for times in self.unknown.values().flatten().chain(allowed) {
            add(times, None);
        }
        edges.shared_sort();
        let mut passing = BTreeSet::new();
        let mut pieces = Vec::<Piece>::new();
        for (&(from_ms, number), &(next_ms, _)) in edges.iter().zip(edges.iter().skip(1)) {
            if let Some(number) = number
                && !passing.remove(&number)
            {
                passing.insert(number);
            }
            let near = allowed.get(allowed.partition_point(|it| *it.end() < from_ms));
            if from_ms == next_ms || !near.is_some_and(|it| it.contains(&from_ms)) {
                continue;
            }
            let Ok((number, _)) = self.choose(passing.iter().copied(), from_ms) else { continue };
            let end_of = |number: usize| self.steps.get(number).map(|(_, end)| *end);
            match pieces.last_mut() {
                Some((times, _, last))
                    if times.end() + 1 == from_ms
                        && *last <= number
                        && end_of(*last) == end_of(number) =>
                {
                    (*times, *last) = (*times.start()..=next_ms - 1, number);
                }
                _ => pieces.push((from_ms..=next_ms - 1, number, number)),
            }
        }
        pieces
    }
}

/// The times that a step only seems to pass, by its number. Empty segments of one index sort by
/// their times. So after a clock was set back in an idle cluster, a step leads from its last reading
/// up to those before the change, and over times at which the cluster had earlier states.
fn never_passed<'a>(
    steps: impl Iterator<Item = &'a Step>,
) -> BTreeMap<usize, Vec<RangeInclusive<u64>>> {
    let mut unknown = BTreeMap::new();
    let mut reached_ms = 0;
    for (number, Step { from, to, segment }) in steps.enumerate() {
        let was_set_back = from.time_ms.saturating_add(clock::CLOCK_SKEW_MS_MAX) < reached_ms;
        if segment.is_none() || from.index < to.index {
            reached_ms = to.time_ms;
        } else if was_set_back && reached_ms <= to.time_ms {
            unknown.entry(number).or_insert_with(Vec::new).push(from.time_ms + 1..=reached_ms);
        }
    }
    unknown
}

/// The times of a step that a record makes unknown.
fn unknown_in(step: &Step, record: &Undated) -> Option<RangeInclusive<u64>> {
    let Step { from, to, .. } = step;
    let applies = if record.after < record.last {
        from.index < record.last && record.after < to.index
    } else {
        // A clock that was set back runs through these times later, in steps that lie within them.
        to.index == record.last && (from.time_ms <= record.from_ms || record.until_ms <= to.time_ms)
    };
    let times =
        record.from_ms.max(from.time_ms).saturating_add(1)..=record.until_ms.min(to.time_ms);
    Some(times).filter(|times| applies && !times.is_empty())
}
