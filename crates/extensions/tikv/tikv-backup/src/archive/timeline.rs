//! The state of the regions that belongs to a restore point of etcd's keys, and the times that have
//! one.
//!
//! Raw keys are known only as each round has read them. Transactional keys are known at every
//! timestamp, but a timestamp stands for a time only where the [`Checkpoint`]s around it show that
//! the two clocks agreed. Elsewhere only the rounds themselves are restored. An increment without a
//! checkpoint, as release 0.2.0 wrote them, has no other time than its timestamp.

#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;

use quorate_sorted::SharedSort;
use quorate_tikv_client::physical_ms;
use quorate_tikv_proto::LOGICAL_BITS;

use super::{
    RegionArchive, RegionCatalog, RegionRestorePoint,
    catalog::{CHANGES, Entry},
    checkpoint::Checkpoint,
};
use crate::error::Result;

/// A part is older than its goal if it lags by more than two intervals and this.
const AGE_GRACE_MS: u64 = 10_000;
/// Timestamps agree with the wall clock if they are at most this far ahead, as after an election.
const AHEAD_MS_MAX: u64 = 3000;
/// Or this far behind.
const BEHIND_MS_MAX: u64 = 500;
/// Without checkpoints the usual time between increments counts as the interval, up to this.
const GUESSED_INTERVAL_MS_MAX: u64 = 30_000;
/// Without checkpoints, regions that end more than this after etcd's keys may have another clock.
const LEAD_MS_MAX: u64 = 10_000;

/// The restore point to which etcd's keys are restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RegionGoal {
    /// What the operator has asked for.
    pub kind: RegionGoalKind,
    /// The restore point's log index.
    pub index: u64,
    /// Its time, in Unix milliseconds.
    pub time_ms: u64,
}

/// The kinds of a [`RegionGoal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegionGoalKind {
    /// The time.
    Time,
    /// The last restore point with that index.
    Revision,
    /// The end of the archive.
    Latest,
}

/// The reason why no regions belong to a goal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegionMiss {
    /// All that can be restored is later.
    NothingBefore,
    /// The clock showed that time more than once.
    TimeRepeats,
}

/// The newest regions that are not later than a goal.
#[derive(Clone, Debug)]
pub struct RegionPlan {
    /// The way there.
    pub restore_point: RegionRestorePoint,
    /// Whether a checkpoint dates them. If not, their times are those of their timestamps.
    pub is_recorded: bool,
    goal_ms: u64,
    /// The raw keys have every write up to this time.
    raw_ms: u64,
    transactions_ms: u64,
    /// The two times are known to be this far ahead of the wall clock.
    ahead_ms: u64,
    age_ms_max: u64,
    /// The goal is a time that is not on offer, so the transactional keys must meet it exactly.
    is_strict: bool,
}

/// The rounds of a history's regions.
#[derive(Clone, Debug)]
pub struct RegionTimeline {
    catalog: RegionCatalog,
    /// By ascending timestamp.
    rounds: Vec<Round>,
}

/// An increment, or the base with which a range begins. Times are those of the wall clock, or of
/// the timestamps where these agree with it.
#[derive(Clone, Debug)]
struct Round {
    to: u64,
    /// A timestamp from after its last read.
    sealed: u64,
    checkpoint: Option<Checkpoint>,
    is_on_time: bool,
    /// It has every write up to this time, and none after `sealed_ms`.
    read_ms: u64,
    sealed_ms: u64,
    /// Its raw keys are newer than `read_ms` by this time.
    held_ms: u64,
    /// The fields below depend on the next round. The raw keys are unchanged up to this time.
    raw_ms: u64,
    /// If timestamps stand for times until the next round: the last one that this round serves.
    exact_until: Option<u64>,
    /// The last timestamp of its range.
    end: u64,
    age_ms_max: u64,
    /// The times that it restores.
    times: RangeInclusive<u64>,
}

impl RegionArchive {
    /// Lists the checkpoints of a catalog's increments.
    ///
    /// # Errors
    /// The target's.
    pub fn timeline(&self, catalog: RegionCatalog) -> Result<RegionTimeline> {
        Ok(RegionTimeline::new(catalog, &self.checkpoints()?))
    }

    /// Without checkpoints, names tell only a bound of the raw keys' time. This reads the true one
    /// from the last manifests.
    ///
    /// # Errors
    /// One of them is missing or damaged, or the target fails.
    pub fn date_raw_keys(&self, plan: &mut RegionPlan) -> Result<()> {
        for increment in plan.restore_point.increments.iter().rev() {
            let read_ms = physical_ms(increment.timestamp);
            if plan.is_recorded || read_ms <= plan.raw_ms {
                break;
            }
            if self.manifest(&increment.name(CHANGES))?.sealed <= plan.restore_point.sealed_max {
                plan.raw_ms = read_ms;
            }
        }
        Ok(())
    }
}

impl RegionPlan {
    /// The time of the transactional keys, in Unix milliseconds.
    pub fn transactions_ms(&self) -> u64 {
        self.transactions_ms.saturating_sub(self.ahead_ms)
    }

    /// The time up to which the raw keys have every write.
    pub fn raw_ms(&self) -> u64 {
        self.raw_ms.saturating_sub(self.ahead_ms)
    }

    /// Whether a part is older than the goal by more than a healthy archive explains.
    pub fn is_older(&self) -> bool {
        let age_ms = self.goal_ms.saturating_sub(self.raw_ms.min(self.transactions_ms));
        age_ms > self.age_ms_max || (self.is_strict && self.transactions_ms < self.goal_ms)
    }
}

impl RegionTimeline {
    pub(super) fn new(catalog: RegionCatalog, checkpoints: &[Checkpoint]) -> Self {
        let chains = catalog.chains().into_iter();
        let rounds = chains.flat_map(|(base, chain)| rounds(base, &chain, checkpoints)).collect();
        Self { catalog, rounds }
    }

    /// The times for which no part [is older](RegionPlan::is_older), ascending.
    pub fn times(&self) -> Vec<RangeInclusive<u64>> {
        let all = self.rounds.iter().map(|round| &round.times).filter(|it| !it.is_empty());
        let edges = all.flat_map(|it| [(*it.start(), 1), (it.end().saturating_add(1), -1)]);
        let mut edges: Vec<(u64, i64)> = edges.collect();
        edges.shared_sort();
        let mut rounds = 0;
        let mut times = Vec::<RangeInclusive<u64>>::new();
        for (&(from_ms, change), &(next_ms, _)) in edges.iter().zip(edges.iter().skip(1)) {
            rounds += change;
            if rounds == 1 && from_ms < next_ms {
                let joined = times.pop_if(|last| last.end() + 1 == from_ms);
                times.push(joined.map_or(from_ms, |it| *it.start())..=next_ms - 1);
            }
        }
        times
    }

    /// How far the last increment is after `time_ms`, if it lacks a checkpoint and is so far that
    /// its timestamp may have been ahead of the clock.
    pub fn unrecorded_lead_ms(&self, time_ms: u64) -> Option<u64> {
        let last = self.rounds.last().filter(|last| last.checkpoint.is_none())?;
        Some(last.read_ms.saturating_sub(time_ms)).filter(|lead_ms| *lead_ms > LEAD_MS_MAX)
    }

    /// Finds the regions of a goal.
    ///
    /// # Errors
    /// None belong to it, not even older ones.
    pub fn plan(&self, goal: RegionGoal) -> Result<RegionPlan, RegionMiss> {
        let RegionGoal { kind, index, time_ms: goal_ms } = goal;
        let is_time = kind == RegionGoalKind::Time;
        // Timestamps never fall, so they stay ahead of a clock that was set back.
        let is_to_end =
            kind == RegionGoalKind::Latest && self.unrecorded_lead_ms(goal_ms).is_some();
        let time_ms = if is_to_end { u64::MAX } else { goal_ms };
        // The index orders a round and a revision whatever the clocks show.
        let is_before =
            |round: &&Round| match round.checkpoint.filter(|it| it.sealed == round.sealed) {
                Some(it) => it.member.index <= index && (!is_time || round.sealed_ms <= time_ms),
                None => round.sealed_ms <= time_ms,
            };
        let mut offering = self.rounds.iter().filter(|it| is_time && it.times.contains(&time_ms));
        let offered = offering.next().filter(is_before);
        if offering.next().is_some() {
            return Err(RegionMiss::TimeRepeats);
        }
        let round = offered.or_else(|| self.rounds.iter().rfind(is_before));
        let round = round.ok_or(RegionMiss::NothingBefore)?;
        let (timestamp, sealed_max, transactions_ms) = match round.exact_until {
            Some(last) => {
                let sealed_max = timestamp_of(time_ms).min(last).max(round.sealed);
                (sealed_max.min(round.end), sealed_max, physical_ms(sealed_max.min(round.end)))
            }
            None => (round.to, round.sealed, round.read_ms),
        };
        let mut restore_point =
            self.catalog.restore_point(timestamp).ok_or(RegionMiss::NothingBefore)?;
        // A restore skips the increments that end below its base, but a held one may have been read
        // after that base, and then has newer raw keys.
        while round.held_ms > 0
            && round.to <= restore_point.base.timestamp
            && let Some(earlier) = restore_point.others.restore_point(timestamp)
        {
            restore_point = earlier;
        }
        let wall_ms = round.checkpoint.map_or(u64::MAX, |it| it.member.wall_ms);
        let stamped_ms = round.checkpoint.map_or(0, |it| physical_ms(it.sealed));
        Ok(RegionPlan {
            restore_point: RegionRestorePoint { sealed_max, ..restore_point },
            is_recorded: round.checkpoint.is_some(),
            goal_ms,
            raw_ms: round.raw_ms.min(transactions_ms),
            transactions_ms,
            ahead_ms: if round.is_on_time { stamped_ms.saturating_sub(wall_ms) } else { 0 },
            age_ms_max: round.age_ms_max,
            is_strict: is_time && offered.is_none(),
        })
    }
}

/// The last timestamp of a millisecond.
fn timestamp_of(time_ms: u64) -> u64 {
    time_ms.saturating_add(1).checked_mul(1 << LOGICAL_BITS).map_or(u64::MAX, |next| next - 1)
}

/// The rounds of the range that begins at `base`.
fn rounds(base: Entry, chain: &[Entry], checkpoints: &[Checkpoint]) -> Vec<Round> {
    let mut steps: Vec<_> = chain.iter().map(|it| it.timestamp.saturating_sub(it.other)).collect();
    steps.shared_sort();
    let guessed_ms = steps.get(steps.len().saturating_sub(1) / 2).map_or(0, |it| physical_ms(*it));
    let guessed_ms = guessed_ms.min(GUESSED_INTERVAL_MS_MAX);
    let later = chain.iter().skip(1).map(|next| next.timestamp).chain([u64::MAX]);
    // A writer seals each increment before it takes the next one's timestamp.
    let increments = chain.iter().zip(later).map(|(increment, next)| {
        // Below a lock, a round that has failed may have had the same end. The last one counts.
        let found = checkpoints.partition_point(|it| it.to <= increment.timestamp).checked_sub(1);
        let checkpoint = found.and_then(|at| checkpoints.get(at)).copied();
        let checkpoint = checkpoint.filter(|it| it.to == increment.timestamp);
        Round::new(increment.timestamp, next, checkpoint, guessed_ms)
    });
    let mut rounds: Vec<_> = increments.collect();
    let (Some(first), Some(last)) = (rounds.first(), rounds.last().cloned()) else { return rounds };
    if first.is_on_time {
        // The first increment's checkpoint vouches for the base's timestamps.
        let checkpoint = first.checkpoint;
        let age_ms_max = first.age_ms_max;
        let round = Round::new(base.timestamp, base.other, None, 0);
        rounds.insert(0, Round { checkpoint, age_ms_max, ..round });
    }
    let mut next = None;
    for round in rounds.iter_mut().rev() {
        round.place(base, next, &last);
        next = Some(&*round);
    }
    rounds.retain(|round| round.exact_until.is_some() || round.to >= base.other);
    rounds
}

impl Round {
    /// Without a checkpoint, it was sealed before `sealed_before`.
    fn new(to: u64, sealed_before: u64, checkpoint: Option<Checkpoint>, guessed_ms: u64) -> Self {
        let sealed = checkpoint.map_or(sealed_before, |it| it.sealed);
        let by_wall = checkpoint.filter(|it| {
            physical_ms(to).saturating_add(BEHIND_MS_MAX) < it.begun_ms
                || physical_ms(sealed) > it.member.wall_ms.saturating_add(AHEAD_MS_MAX)
        });
        let read_ms = by_wall.map_or(physical_ms(to), |it| it.begun_ms);
        let sealed_ms = by_wall.map_or(physical_ms(sealed), |it| it.member.wall_ms);
        let interval_ms = checkpoint.map_or(guessed_ms, |it| it.member.interval_ms);
        Self {
            to,
            sealed,
            checkpoint,
            is_on_time: by_wall.is_none(),
            // A clock that is set back during the round must not make it look newer.
            read_ms: read_ms.min(sealed_ms),
            sealed_ms,
            held_ms: checkpoint.map_or(0, |it| it.held_ms),
            raw_ms: read_ms.min(sealed_ms),
            exact_until: None,
            end: to,
            age_ms_max: interval_ms.saturating_mul(2).saturating_add(AGE_GRACE_MS),
            times: sealed_ms..=sealed_ms,
        }
    }

    /// Works out what it restores, in a range from `base` to `last`.
    fn place(&mut self, base: Entry, next: Option<&Self>, last: &Self) {
        self.end = last.to;
        let mut until_ms = next.map_or(self.sealed_ms, |next| next.sealed_ms.saturating_sub(1));
        if self.is_on_time && next.is_none_or(|next| next.is_on_time) {
            self.sealed = self.sealed.max(base.other);
            self.sealed_ms = physical_ms(self.sealed);
            let recorded = next.and_then(|next| Some((next, next.checkpoint?)));
            self.exact_until = Some(recorded.map_or(u64::MAX, |(next, _)| next.sealed.max(1) - 1));
            let unchanged = recorded.filter(|(_, it)| !it.has_states);
            let reader = unchanged.map_or(&*self, |(next, _)| next);
            self.raw_ms = reader.read_ms.saturating_add(reader.held_ms);
            // A time stands for its last timestamp. A stop's round is the last word until its seal.
            let is_stop = last.checkpoint.is_some_and(|it| it.member.is_stopping);
            let end_ms = physical_ms(if is_stop { last.sealed } else { last.to });
            until_ms = until_ms.min(end_ms.saturating_sub((!is_stop).into()));
        }
        self.times = self.sealed_ms..=until_ms.min(self.raw_ms.saturating_add(self.age_ms_max));
    }
}
