//! Turns work that is due into one bounded step.
//!
//! A step may take only a key range of its upper segments and leave the rest in place, since the
//! manifest can cut segments. It always takes whole segments of the lower level.

use std::sync::Arc;

use super::due::{Work, base_level};
use crate::{
    LsmConfig,
    keys::{Span, SpanBuf},
    segment::{Run, Segment, disk_bytes, overlapping},
    tree::{RunPosition, Tree},
};

pub(crate) struct Step {
    /// Newest first.
    pub(super) inputs: Vec<Input>,
    pub(super) output: RunPosition,
    /// Whether the input only changes its level, and nothing is written.
    pub(super) is_move: bool,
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
    /// The next step of `work`, which was found due in `tree`.
    pub(crate) fn plan(tree: &Tree, work: &Work, config: &LsmConfig) -> Option<Self> {
        let push_down = |level: u8, nth: usize| {
            let (place, output) = (RunPosition::level(level), RunPosition::level(level + 1));
            let upper = [(place, tree.run(place).get(nth..=nth)?)];
            Self::moving(tree, &upper, output, config)
                .or_else(|| Self::merging(tree, &upper, output, config))
        };
        match work {
            Work::ShrinkLevel0 => Self::of_level0(tree, true, config),
            Work::DrainLevel0 => Self::of_level0(tree, false, config),
            Work::Shrink(level) => push_down(*level, cheapest(tree, *level)?),
            Work::PushDown(level, nth) => push_down(*level, *nth),
            Work::Rewrite(level, which) => {
                let output = RunPosition::level(*level);
                let input = Input::whole(output, tree.run(output).get(which.clone())?)?;
                Some(Self { inputs: vec![input], output, is_move: false })
            }
        }
    }

    fn of_level0(tree: &Tree, may_stay: bool, config: &LsmConfig) -> Option<Self> {
        let output = RunPosition::level(base_level(tree, config));
        let runs: Vec<_> = tree.runs_in(0).map(|(place, run)| (place, run.as_slice())).collect();
        if let Some(step) = Self::moving(tree, &runs, output, config) {
            return Some(step);
        }
        let bytes: u64 = runs.iter().map(|(_, run)| disk_bytes(run)).sum();
        let lower_bytes = disk_bytes(overlapping(tree.run(output), extent(&runs)?));
        if may_stay && bytes < config.base_bytes() / 3 && lower_bytes > 2 * bytes {
            return Self::within_level0(&runs);
        }
        // A sweep over the key space that has begun ends before newer runs join it.
        let begun = runs.iter().rev().take_while(|(_, run)| run.iter().any(|it| it.is_cut()));
        let newer = Some(begun.count()).filter(|count| *count > 0).map_or(0, |n| runs.len() - n);
        Self::merging(tree, runs.split_at(newer).1, output, config)
    }

    /// Merges the newest runs of like size, where small flushes would rewrite a large level.
    fn within_level0(runs: &Runs<'_>) -> Option<Self> {
        let (mut inputs, mut bytes) = (Vec::new(), 0);
        for (place, run) in runs {
            if inputs.len() >= 2 && disk_bytes(run) > 2 * bytes {
                break;
            }
            bytes += disk_bytes(run);
            inputs.push(Input::whole(*place, run)?);
        }
        Some(Self { output: inputs.last()?.place, inputs, is_move: false })
    }

    /// Moves a segment of the oldest of `upper`, if one overlaps nothing in `output`.
    fn moving(
        tree: &Tree,
        upper: &Runs<'_>,
        output: RunPosition,
        config: &LsmConfig,
    ) -> Option<Self> {
        let (place, run) = upper.last()?;
        let segment = run.iter().find(|segment| {
            segment.disk_bytes() >= config.small_bytes()
                && overlapping(tree.run(output), segment.span()).is_empty()
        })?;
        let input = Input::whole(*place, std::slice::from_ref(segment))?;
        Some(Self { inputs: vec![input], output, is_move: true })
    }

    /// Merges the first keys of `upper` into `output`. Stops where the step is full, and before a
    /// lower segment to which `upper` adds nothing.
    fn merging(
        tree: &Tree,
        upper: &Runs<'_>,
        output: RunPosition,
        config: &LsmConfig,
    ) -> Option<Self> {
        let (mut keys, mut bytes) = (extent(upper)?, 0);
        for lower in overlapping(tree.run(output), keys) {
            let adds = |segment: &Arc<Segment>| {
                !segment.measure(lower.span()).is_ok_and(|(_, tally)| tally.entries == 0)
            };
            let is_changed =
                || upper.iter().flat_map(|it| overlapping(it.1, lower.span())).any(adds);
            if *lower.start > *keys.start && (bytes >= config.step_bytes() || !is_changed()) {
                keys.end = Some(&lower.start);
                break;
            }
            bytes += lower.disk_bytes();
        }
        let mut inputs: Vec<_> =
            upper.iter().map(|(place, run)| Input::new(*place, run, keys)).collect();
        inputs.extend(Input::whole(output, overlapping(tree.run(output), keys)));
        Some(Self { inputs, output, is_move: false })
    }
}

/// The segment of `level` that rewrites the least of the next level for each of its own bytes.
fn cheapest(tree: &Tree, level: u8) -> Option<usize> {
    let lower = tree.run(RunPosition::level(level + 1));
    let cost = |segment: &Segment| {
        disk_bytes(overlapping(lower, segment.span())).saturating_mul(1024)
            / segment.disk_bytes().max(1)
    };
    let segments = tree.run(RunPosition::level(level)).iter().enumerate();
    segments.min_by_key(|(_, segment)| cost(segment)).map(|(nth, _)| nth)
}
