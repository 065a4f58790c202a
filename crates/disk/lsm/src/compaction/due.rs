//! Selects the compaction that is due, and measures the backlog. Reads no file.
//!
//! Levels fill from the bottom: the bottom level's size sets the targets of those above it, and
//! level 0 is compacted into the highest level that has a target.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use crate::{
    LsmConfig,
    segment::{Segment, disk_bytes, overlapping},
    tree::{BOTTOM, QUARANTINE, RunPosition, Tree},
};

/// The score of work that has just become due, and the pressure at which commits wait.
pub(crate) const FULL: u16 = 1000;
/// This many adjacent small segments are merged.
const SMALL_SEGMENTS: usize = 8;
/// Deletions are pushed down once they are this fraction of the entries in their key range.
const DELETION_SHARE: u64 = 8;

#[derive(Clone, Debug)]
pub(crate) enum Work {
    /// Level 0 has too many runs.
    ShrinkLevel0,
    /// Level 0 has to go to the next level, so that space comes back.
    DrainLevel0,
    /// The level is above its target.
    Shrink(u8),
    /// A level's segment has to go to the next level.
    PushDown(u8, usize),
    /// Adjacent segments of a level are rewritten.
    Rewrite(u8, Range<usize>),
}

/// The target size of each level above the bottom that should hold data, from the bottom up.
fn targets(tree: &Tree, config: &LsmConfig) -> BTreeMap<u8, u64> {
    let (base, mut targets) = (config.base_bytes(), BTreeMap::new());
    let mut bytes = disk_bytes(tree.run(RunPosition::level(BOTTOM)));
    for level in (1..BOTTOM).rev() {
        if bytes / 2 <= base {
            break;
        }
        bytes = (bytes / config.level_ratio).max(base);
        targets.insert(level, bytes);
    }
    targets
}

/// The level that level 0 is compacted into. All levels between are empty.
pub(super) fn base_level(tree: &Tree, config: &LsmConfig) -> u8 {
    let targets = targets(tree, config);
    let is_used = |level: &u8| {
        targets.contains_key(level) || tree.runs.contains_key(&RunPosition::level(*level))
    };
    (1..BOTTOM).find(is_used).unwrap_or(BOTTOM)
}

/// The most urgent work, and its score: [`FULL`] and more for shape, 0 for reclaiming space.
pub(crate) fn most_urgent(tree: &Tree, config: &LsmConfig) -> Option<(u64, Work)> {
    let full = u64::from(FULL);
    let score = |amount: u64, limit: u64| amount.saturating_mul(full) / limit;
    let level0 = score(tree.runs_in(0).count() as u64, config.level0_runs as u64);
    let mut scored = vec![(level0, Work::ShrinkLevel0)];
    let targets = targets(tree, config);
    for level in 1..=BOTTOM {
        let run = tree.run(RunPosition::level(level));
        if level < BOTTOM && !run.is_empty() {
            let urgency = match targets.get(&level) {
                Some(target) => score(disk_bytes(run), *target),
                None => score(disk_bytes(run), config.base_bytes()).max(full),
            };
            scored.push((urgency, Work::Shrink(level)));
        }
        let small = longest_small_stretch(run, config);
        let urgency = score(small.len() as u64, SMALL_SEGMENTS as u64);
        let step = small.start..small.end.min(small.start + 4 * SMALL_SEGMENTS);
        scored.push((urgency, Work::Rewrite(level, step)));
    }
    let for_shape = scored.into_iter().filter(|(score, _)| *score >= full).max_by_key(|it| it.0);
    match (for_shape, reclaim(tree)) {
        (Some((score, Work::ShrinkLevel0)), Some(Work::DrainLevel0)) => {
            Some((score, Work::DrainLevel0))
        }
        (for_shape, for_space) => for_shape.or(for_space.map(|work| (0, work))),
    }
}

fn longest_small_stretch(run: &[Arc<Segment>], config: &LsmConfig) -> Range<usize> {
    let (mut longest, mut start) = (0..0, 0);
    for (nth, segment) in run.iter().enumerate() {
        if segment.disk_bytes() >= config.small_bytes() {
            start = nth + 1;
        } else if nth + 1 - start > longest.len() {
            longest = start..nth + 1;
        }
    }
    longest
}

/// Work that gives space back: for dense deletions, and for files of which a quarter is cut out.
fn reclaim(tree: &Tree) -> Option<Work> {
    let mut live_bytes = BTreeMap::new();
    for segment in tree.segments().filter(|segment| segment.is_cut()) {
        let bytes = live_bytes.entry(segment.file.number).or_insert(0_u64);
        *bytes = bytes.saturating_add(segment.tally.bytes);
    }
    for (&place, run) in tree.runs.iter().filter(|(place, _)| place.level < QUARANTINE) {
        for (nth, segment) in run.iter().enumerate() {
            let live = live_bytes.get(&segment.file.number);
            let is_sparse = live.is_some_and(|live| *live < segment.file.tally.bytes / 4 * 3);
            let is_dense = has_dense_deletions(tree, place, segment);
            match place.level {
                0 if is_dense || is_sparse => return Some(Work::DrainLevel0),
                level if is_dense && level < BOTTOM => return Some(Work::PushDown(level, nth)),
                level if is_dense || is_sparse => return Some(Work::Rewrite(level, nth..nth + 1)),
                _ => {}
            }
        }
    }
    None
}

/// Compares the deletions with everything that pushing them down rewrites. Their share of the
/// segment alone would make a few scattered deletions rewrite the whole table.
fn has_dense_deletions(tree: &Tree, place: RunPosition, segment: &Segment) -> bool {
    if segment.tally.deletions == 0 {
        return false;
    }
    let older = tree.below(place).flat_map(|run| overlapping(run, segment.span()));
    let older = older.fold(0_u64, |sum, segment| sum.saturating_add(segment.tally.entries.max(1)));
    // Below the bottom there is only the quarantine, above which deletions have to stay.
    (place.level < BOTTOM || older == 0)
        && segment.tally.deletions * DELETION_SHARE >= older.saturating_add(segment.tally.entries)
}

/// From 0 to [`FULL`]. Level 0 is representative of all levels, since the highest score is served
/// first.
pub(crate) fn pressure(tree: &Tree, config: &LsmConfig) -> u16 {
    let excess = tree.runs_in(0).count().saturating_sub(2 * config.level0_runs);
    share(excess, 3 * config.level0_runs)
}

/// `amount` in thousandths of `limit`, and [`FULL`] at most.
pub(crate) fn share(amount: usize, limit: usize) -> u16 {
    u16::try_from(amount.saturating_mul(FULL.into()) / limit).map_or(FULL, |share| share.min(FULL))
}
