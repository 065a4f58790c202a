//! Turns work that is due into one bounded step.
//!
//! A step may take only a key range of its upper segments and leave the rest in place, since the
//! manifest can cut segments.

use std::{ops::RangeInclusive, slice, sync::Arc};

use super::due::{Work, base_level, garbage_share};
use crate::{
    LsmConfig,
    config::Sizes,
    keys::{Span, SpanBuf, union},
    segment::{Run, Segment, overlapping, weight},
    tree::{BOTTOM, RunPosition, Tree},
};

pub(crate) struct Step {
    /// Newest first.
    pub(super) inputs: Vec<Input>,
    pub(super) output: RunPosition,
    /// Whether the input only changes its level, and nothing is written.
    pub(super) is_move: bool,
    /// The keys that runs below the output may have. Deletions of other keys are dropped.
    pub(super) older: Vec<SpanBuf>,
    pub(super) table_weight: u64,
}

/// The entries of `segments` within `keys`.
pub(super) struct Input {
    pub(super) place: RunPosition,
    pub(super) segments: Run,
    pub(super) keys: SpanBuf,
}

type Runs<'a> = [(RunPosition, &'a [Arc<Segment>])];

impl Input {
    fn new(place: RunPosition, segments: &[Arc<Segment>], keys: Span<'_>) -> Self {
        Self { place, segments: overlapping(segments, keys).to_vec(), keys: keys.to_buf() }
    }

    /// All of `segments`. The keys are bounded, as other parts of their files may lie beside them.
    fn whole(place: RunPosition, segments: &[Arc<Segment>]) -> Option<Self> {
        Some(Self::new(place, segments, extent(&[(place, segments)])?))
    }
}

/// The keys from the first to the last of `runs`.
fn extent<'a>(runs: &Runs<'a>) -> Option<Span<'a>> {
    let start = runs.iter().filter_map(|(_, run)| run.first()).map(|first| &*first.start).min()?;
    let end = runs.iter().filter_map(|(_, run)| run.last()).map(|last| &*last.end).max()?;
    Some(Span::new(start, end))
}

impl Step {
    fn new(inputs: Vec<Input>, output: RunPosition, is_move: bool) -> Self {
        Self { inputs, output, is_move, older: Vec::new(), table_weight: 0 }
    }

    /// The levels that it changes or passes.
    pub(super) fn levels(&self) -> RangeInclusive<u8> {
        self.inputs.first().map_or(0, |newest| newest.place.level)..=self.output.level
    }

    /// The keys from its first to its last.
    pub(super) fn keys(&self) -> Span<'_> {
        let keys = || self.inputs.iter().map(|input| input.keys.span());
        let start = keys().map(|keys| keys.start).min().unwrap_or_default();
        Span { start, end: keys().filter_map(|keys| keys.end).max() }
    }

    /// The next step of `work`, which was found due in `tree`.
    pub(crate) fn plan(tree: &Tree, work: &Work, config: &LsmConfig) -> Option<Self> {
        let table_weight = tree.weight();
        let step = Self::choose(tree, work, config, config.sizes(table_weight))?;
        let older = tree.below(step.output).flat_map(|run| overlapping(run, step.keys()));
        Some(Self { older: union(older.map(|segment| segment.span())), table_weight, ..step })
    }

    fn choose(tree: &Tree, work: &Work, config: &LsmConfig, sizes: Sizes) -> Option<Self> {
        let push_down = |level: u8, nth: usize| {
            let place = RunPosition::level(level);
            let output = RunPosition::level(level + 1);
            let upper = [(place, tree.run(place).get(nth..=nth)?)];
            Self::moving(tree, &upper, output, sizes)
                .or_else(|| Self::merging(tree, &upper, output, sizes))
        };
        match work {
            Work::ShrinkLevel0 => Self::of_level0(tree, true, config, sizes),
            Work::DrainLevel0 => Self::of_level0(tree, false, config, sizes),
            Work::Shrink(level) => push_down(*level, cheapest(tree, *level)?),
            Work::PushDown(level, nth) => push_down(*level, *nth),
            Work::Collect(level, nth) => Self::collecting(tree, *level, *nth, sizes),
            Work::Rewrite(level, which) => {
                let output = RunPosition::level(*level);
                let input = Input::whole(output, tree.run(output).get(which.clone())?)?;
                Some(Self::new(vec![input], output, false))
            }
        }
    }

    fn of_level0(tree: &Tree, may_stay: bool, config: &LsmConfig, sizes: Sizes) -> Option<Self> {
        let output = RunPosition::level(base_level(tree, config));
        let runs: Vec<_> = tree.runs_in(0).map(|(place, run)| (place, run.as_slice())).collect();
        let moving = || Self::moving(tree, &runs, output, sizes);
        if let Some(step) = Self::sinking(tree, sizes).or_else(moving) {
            return Some(step);
        }
        let bytes: u64 = runs.iter().map(|(_, run)| weight(run)).sum();
        let lower_bytes = weight(overlapping(tree.run(output), extent(&runs)?));
        if may_stay && bytes < config.base_bytes() / 3 && lower_bytes > 2 * bytes {
            return Self::within_level0(&runs);
        }
        // A sweep over the key space that has begun ends before newer runs join it.
        let begun = runs.iter().rev().take_while(|(_, run)| run.iter().any(|it| it.is_cut()));
        let newer = Some(begun.count()).filter(|count| *count > 0).map_or(0, |n| runs.len() - n);
        Self::merging(tree, runs.split_at(newer).1, output, sizes)
    }

    /// Moves the segments of level 0 that overlap nothing older to the bottom; small ones only to
    /// its end. The levels between then hold none of a history's values, only its deletions.
    fn sinking(tree: &Tree, sizes: Sizes) -> Option<Self> {
        let bottom = RunPosition::level(BOTTOM);
        let last = tree.run(bottom).last()?;
        let level0 = tree.placed_segments().take_while(|(place, _)| place.level == 0);
        let free = level0.filter(|(place, it)| {
            (it.weight() >= sizes.small || it.start >= last.end)
                && tree.is_empty_below(*place, it.span())
        });
        let inputs: Vec<_> =
            free.filter_map(|(place, it)| Input::whole(place, slice::from_ref(it))).collect();
        (!inputs.is_empty()).then(|| Self::new(inputs, bottom, true))
    }

    /// Merges a segment with all newer entries in its key range, which drops its garbage and
    /// rewrites nothing else. Neighbours that are small or nearly as wasteful join it, so that
    /// files do not shrink from one rewrite to the next.
    fn collecting(tree: &Tree, level: u8, nth: usize, sizes: Sizes) -> Option<Self> {
        let output = RunPosition::level(level);
        let run = tree.run(output);
        let share = garbage_share(run.get(nth)?);
        let mut bytes = run.get(nth)?.weight();
        let mut joins = |it: &&Arc<Segment>| {
            let is_alike = it.weight() < sizes.small || garbage_share(it) >= share / 4 * 3;
            bytes += if is_alike { it.weight() } else { 0 };
            is_alike && bytes <= 2 * sizes.file
        };
        let first = nth - run.iter().take(nth).rev().take_while(&mut joins).count();
        let last = nth + run.iter().skip(nth + 1).take_while(&mut joins).count();
        let bounded = |segments| {
            let mut keys = extent(&[(output, segments)])?;
            for (_, newer) in tree.above(output) {
                let mut bytes = 0;
                let beyond = overlapping(newer, keys).iter().find(|it| {
                    bytes += it.weight();
                    bytes - it.weight() >= sizes.step
                });
                keys.end = beyond.map(|it| &*it.start).or(keys.end);
            }
            Some(keys)
        };
        let start = &run.get(nth)?.start;
        let keys = bounded(run.get(first..=last)?).filter(|keys| keys.ends_after(start));
        let keys = keys.or_else(|| bounded(run.get(nth..=nth)?))?;
        let runs = tree.runs.range(..=output);
        Some(Self::new(
            runs.map(|(place, run)| Input::new(*place, run, keys)).collect(),
            output,
            false,
        ))
    }

    /// Merges the newest runs of like size, where small flushes would rewrite a large level.
    fn within_level0(runs: &Runs<'_>) -> Option<Self> {
        let mut inputs = Vec::new();
        let mut bytes = 0;
        for (place, run) in runs {
            if inputs.len() >= 2 && weight(run) > 2 * bytes {
                break;
            }
            bytes += weight(run);
            inputs.push(Input::whole(*place, run)?);
        }
        let output = inputs.last()?.place;
        Some(Self::new(inputs, output, false))
    }

    /// Moves a segment of the oldest of `upper`, if one overlaps nothing in `output`.
    fn moving(tree: &Tree, upper: &Runs<'_>, output: RunPosition, sizes: Sizes) -> Option<Self> {
        let (place, run) = upper.last()?;
        let segment = run.iter().find(|segment| {
            segment.weight() >= sizes.small
                && overlapping(tree.run(output), segment.span()).is_empty()
        })?;
        let input = Input::whole(*place, slice::from_ref(segment))?;
        Some(Self::new(vec![input], output, true))
    }

    /// Merges the first keys of `upper` into `output`. Stops where the step is full, and before a
    /// lower segment to which `upper` adds nothing.
    fn merging(tree: &Tree, upper: &Runs<'_>, output: RunPosition, sizes: Sizes) -> Option<Self> {
        let mut keys = extent(upper)?;
        let mut bytes = 0;
        for lower in overlapping(tree.run(output), keys) {
            let adds = |segment: &Arc<Segment>| {
                !segment.measure(lower.span()).is_ok_and(|(_, tally)| tally.entries == 0)
            };
            let is_changed =
                || upper.iter().flat_map(|it| overlapping(it.1, lower.span())).any(adds);
            if *lower.start > *keys.start && (bytes >= sizes.step || !is_changed()) {
                keys.end = Some(&lower.start);
                break;
            }
            bytes += lower.weight();
        }
        let mut inputs: Vec<_> =
            upper.iter().map(|(place, run)| Input::new(*place, run, keys)).collect();
        inputs.extend(Input::whole(output, overlapping(tree.run(output), keys)));
        Some(Self::new(inputs, output, false))
    }
}

/// The segment of `level` that rewrites the least of the next level for each of its own bytes.
fn cheapest(tree: &Tree, level: u8) -> Option<usize> {
    let lower = tree.run(RunPosition::level(level + 1));
    let cost = |segment: &Segment| {
        weight(overlapping(lower, segment.span())).saturating_mul(1024) / segment.weight().max(1)
    };
    let segments = tree.run(RunPosition::level(level)).iter().enumerate();
    segments.min_by_key(|(_, segment)| cost(segment)).map(|(nth, _)| nth)
}
