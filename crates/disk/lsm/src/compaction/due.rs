//! Selects the compaction that is due, and measures the backlog. Reads no file.
//!
//! Levels fill from the bottom: the bottom level's size sets the targets of those above it, and
//! level 0 is compacted into the highest level that has a target.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use crate::{
    LsmConfig,
    segment::{Segment, overlapping, weight},
    table::Tally,
    tree::{BOTTOM, QUARANTINE, RunPosition, Tree},
};

/// The score of work that has just become due, and the pressure at which commits wait.
pub(crate) const FULL: u16 = 1000;
/// The score from which compaction is behind, and the highest that garbage gets: just below that of
/// a level 0 that slows writers.
pub(crate) const BEHIND: u64 = 1750;
/// Garbage is collected once it is this fraction of a table.
const GARBAGE_SHARE: u64 = 4;
/// A segment with this many thousandths of garbage is so cheap to collect that it does not wait.
const MOSTLY_GARBAGE: u64 = 750;
/// Against deletions, a large entry counts as one for each so many of its bytes.
const ENTRY_BYTES: u64 = 64;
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
    /// A level's segment is merged with the newer entries that hide much of it.
    Collect(u8, usize),
    /// Adjacent segments of a level are rewritten.
    Rewrite(u8, Range<usize>),
}

/// The target size of each level above the bottom that should hold data, from the bottom up.
fn targets(tree: &Tree, config: &LsmConfig) -> BTreeMap<u8, u64> {
    let base = config.base_bytes();
    let mut targets = BTreeMap::new();
    let mut bytes = weight(tree.run(RunPosition::level(BOTTOM)));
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

/// The work that is due, with scores: [`FULL`] and more, or 0 for work that can wait.
pub(crate) fn scored(tree: &Tree, config: &LsmConfig) -> Vec<(u64, Work)> {
    let for_space = reclaim(tree);
    let small_bytes = config.sizes(tree.weight()).small;
    let full = u64::from(FULL);
    let score = |amount: u64, limit: u64| amount.saturating_mul(full) / limit;
    let level0 = score(tree.runs_in(0).count() as u64, config.level0_runs as u64);
    let drains = matches!(for_space, Some(Work::DrainLevel0));
    let mut scored = vec![(level0, if drains { Work::DrainLevel0 } else { Work::ShrinkLevel0 })];
    let targets = targets(tree, config);
    for level in 1..=BOTTOM {
        let run = tree.run(RunPosition::level(level));
        if level < BOTTOM && !run.is_empty() {
            let urgency = match targets.get(&level) {
                Some(target) => score(weight(run), *target),
                None => score(weight(run), config.base_bytes()).max(full),
            };
            scored.push((urgency, Work::Shrink(level)));
        }
        let small = longest_small_stretch(run, small_bytes);
        let urgency = score(small.len() as u64, SMALL_SEGMENTS as u64);
        let step = small.start..small.end.min(small.start + 4 * SMALL_SEGMENTS);
        scored.push((urgency, Work::Rewrite(level, step)));
    }
    scored.retain(|(score, _)| *score >= full);
    // Of equal scores the deeper level goes first, and makes room.
    scored.reverse();
    scored.extend(collect(tree, config));
    scored.extend(for_space.map(|work| (0, work)));
    scored
}

fn longest_small_stretch(run: &[Arc<Segment>], small_bytes: u64) -> Range<usize> {
    let mut longest = 0..0;
    let mut start = 0;
    for stretch in run.split(|segment| segment.weight() >= small_bytes) {
        // The result of the last merge waits until as much has been appended behind it.
        let mut rest = weight(stretch);
        let waiting = stretch.iter().take_while(|segment| {
            rest -= segment.weight();
            segment.weight() > rest
        });
        let due = start + waiting.count()..start + stretch.len();
        start = due.end + 1;
        if due.len() > longest.len() {
            longest = due;
        }
    }
    longest
}

/// The thousandths of `segment` that newer entries hide.
pub(super) fn garbage_share(segment: &Segment) -> u64 {
    segment.garbage_bytes().saturating_mul(FULL.into()) / segment.tally.bytes.max(1)
}

/// Collects the segment with the largest share of garbage, if the table has too much. Waiting until
/// then lets the holes grow, so that fewer live bytes are rewritten around them.
fn collect(tree: &Tree, config: &LsmConfig) -> Option<(u64, Work)> {
    let runs = tree.runs.iter().filter(|(place, _)| place.level < QUARANTINE);
    let segments =
        runs.flat_map(|(place, run)| (0..).zip(run).map(|(nth, it)| (place.level, nth, it)));
    let garbage = segments.clone().map(|it| it.2.garbage_bytes()).fold(0, u64::saturating_add);
    // Less is left to the next compaction of level 0.
    let least = config.base_bytes() / 2;
    if garbage < least {
        return None;
    }
    let (level, nth, worst) = segments.max_by_key(|it| garbage_share(it.2))?;
    let work = if level == 0 { Work::DrainLevel0 } else { Work::Collect(level, nth) };
    let score = garbage.saturating_mul(FULL.into()) / least.max(tree.weight() / GARBAGE_SHARE);
    if score >= FULL.into() {
        return Some((score.min(BEHIND), work));
    }
    (level > 0 && garbage_share(worst) >= MOSTLY_GARBAGE).then_some((0, work))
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
/// segment alone would make a few scattered deletions rewrite the whole table. This keeps scans
/// fast; the space of large values is left to [`collect`].
fn has_dense_deletions(tree: &Tree, place: RunPosition, segment: &Segment) -> bool {
    if segment.tally.deletions == 0 {
        return false;
    }
    let older = tree.below(place).flat_map(|run| overlapping(run, segment.span()));
    let older: Tally = older.map(|it| Tally { entries: it.tally.entries.max(1), ..it.tally }).sum();
    let all = older.plus(segment.tally);
    let deletions = segment.tally.deletions;
    let is_dense = deletions * DELETION_SHARE >= all.entries;
    let is_cheap = deletions * DELETION_SHARE >= all.bytes / ENTRY_BYTES;
    let may_delete_all = all.deletions >= all.entries.saturating_sub(all.deletions);
    // Below the bottom there is only the quarantine, above which deletions have to stay.
    (place.level < BOTTOM || older.entries == 0) && is_dense && (is_cheap || may_delete_all)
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
