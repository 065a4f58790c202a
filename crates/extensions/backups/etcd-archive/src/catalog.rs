//! The restorable ranges and the gaps of a history, from the names of its objects.

use quorate_archive_target::{Target, list_all, visit_all};
use quorate_sorted::SharedSort;

use crate::{
    Error, clock,
    names::{self, BaseName, SegmentName},
    object::Object,
    writers::{ForkPoint, Writers},
};

/// The names of a target's histories, oldest first.
pub fn histories(target: &dyn Target) -> Result<Vec<String>, Error> {
    listed(target, names::HISTORIES, "", |name| names::cluster_of(name).map(|_| name.to_owned()))
}

/// The bases and segments of one history, each by ascending index.
#[derive(Clone, Debug)]
pub struct Catalog {
    pub(crate) history: String,
    pub(crate) bases: Vec<BaseName>,
    pub(crate) segments: Vec<SegmentName>,
    fork: Option<ForkPoint>,
}

/// One end of a [`Stretch`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Point {
    /// The log index.
    pub index: u64,
    /// The revision at that index.
    pub revision: i64,
    /// Unix milliseconds.
    pub time_ms: u64,
}

/// A part of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stretch {
    /// True for a range, which includes its ends. A gap is what lies between two ranges, or after
    /// the last one.
    pub is_restorable: bool,
    /// Where it begins.
    pub from: Point,
    /// Where it ends.
    pub to: Point,
}

/// Log indexes that segments cover without a hole.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) after: u64,
    pub(crate) end: Point,
}

/// The way from one known point of a range to the next.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Step {
    pub(crate) from: Point,
    pub(crate) to: Point,
    /// `None` for a range's first step, which stays at its base.
    pub(crate) segment: Option<SegmentName>,
}

impl Catalog {
    /// Lists a history, up to its fork if it has one.
    pub fn read(target: &dyn Target, history: &str) -> Result<Self, Error> {
        let bases = listed(target, &names::bases(history), "", BaseName::parse)?;
        let folder = names::changes(history);
        let splits: Vec<_> = bases.iter().map(|it| format!("{folder}{:020}", it.index)).collect();
        let segments = parsed(&target.list_split(&folder, &splits)?, &folder, SegmentName::parse);
        let fork = Writers::read(target, history, u64::MAX)?.fork;
        Ok(Self { history: history.to_owned(), bases, segments, fork: None }.cut_at(fork))
    }

    /// Lists a history page by page. With `merges`, each run of segments without a hole counts as
    /// one, so that its memory does not grow with the history's age; the [stretches](Self::stretches)
    /// stay the same. Segments that touch one of `apart` stay single. Returns their number too.
    pub(crate) fn scan_catalog(
        target: &dyn Target,
        history: &str,
        merges: bool,
        apart: &[SegmentName],
    ) -> Result<(Self, usize), Error> {
        let bases = listed(target, &names::bases(history), "", BaseName::parse)?;
        let fork = Writers::read(target, history, u64::MAX)?.fork;
        let may_merge = |it: &SegmentName| {
            merges
                && fork.is_none_or(|fork| it.last < fork.index)
                && apart.iter().all(|other| it.last < other.after || other.last < it.after)
        };
        let mut segments = Vec::<SegmentName>::new();
        let mut count = 0;
        visit_all(target, &names::changes(history), &mut |name| {
            let Some(mut next) = SegmentName::parse(name) else { return };
            let is_empty = |it: &SegmentName| it.after == it.last;
            // Empty segments at the end stay apart from the changes, since a base may lie between.
            while let Some(before) = segments.pop_if(|before| {
                (before.last == next.after && before.until_ms <= next.until_ms)
                    && (is_empty(before) || !is_empty(&next))
                    && (may_merge(before) && may_merge(&next))
            }) {
                next.after = before.after;
            }
            segments.push(next);
            count += 1;
        })?;
        segments.shared_sort();
        let catalog = Self { history: history.to_owned(), bases, segments, fork: None };
        Ok((catalog.cut_at(fork), count))
    }

    /// Lists a history, without the segments before its newest base unless there are no others.
    pub(crate) fn read_end(target: &dyn Target, history: &str) -> Result<Self, Error> {
        let bases = listed(target, &names::bases(history), "", BaseName::parse)?;
        let after = bases.last().map_or_else(String::new, |base| format!("{:020}", base.index));
        let mut segments = listed(target, &names::changes(history), &after, SegmentName::parse)?;
        if segments.is_empty() && !after.is_empty() {
            segments = listed(target, &names::changes(history), "", SegmentName::parse)?;
        }
        Ok(Self { history: history.to_owned(), bases, segments, fork: None })
    }

    /// Lists a history, without the segments that end before `index`.
    pub(crate) fn read_from(target: &dyn Target, history: &str, index: u64) -> Result<Self, Error> {
        let after = format!("{index:020}");
        let segments = listed(target, &names::changes(history), &after, SegmentName::parse)?;
        let bases = listed(target, &names::bases(history), "", BaseName::parse)?;
        Ok(Self { history: history.to_owned(), bases, segments, fork: None })
    }

    /// The history's name.
    pub fn history(&self) -> &str {
        &self.history
    }

    /// The id of the cluster that wrote it, which is a part of its name.
    pub fn cluster_id(&self) -> Option<u64> {
        names::cluster_of(&self.history)
    }

    /// Whether two clusters have written to it, so that it ends where they parted.
    pub fn is_forked(&self) -> bool {
        self.fork.is_some()
    }

    /// Whether the state after a log index, at that time, is common to all of its writers.
    pub fn precedes_fork(&self, index: u64, time_ms: u64) -> bool {
        self.fork.is_none_or(|fork| ForkPoint { index, time_ms } <= fork)
    }

    /// The history as it was when it ended at log index `index`; `None` if it never did.
    pub fn until(&self, index: u64) -> Option<Self> {
        let mut earlier = self.clone();
        earlier.bases.retain(|base| base.index <= index);
        earlier.segments.retain(|segment| segment.last <= index);
        let end = earlier.stretches().pop()?.to;
        (end.index == index).then_some(earlier)
    }

    /// The mark of the last change in its segments, if that is known. Unlike the last index and
    /// time, it stays the same while an idle cluster archives or elects leaders.
    pub fn last_mark(&self, target: &dyn Target) -> Option<u32> {
        let last = self.segments.last()?;
        let is_at_end = self.bases.last().is_none_or(|base| base.index <= last.last);
        let segment = Object::get(target, &last.object(&self.history)).ok()?;
        Some(segment.head.last.mark).filter(|mark| is_at_end && *mark != 0)
    }

    fn cut_at(mut self, fork: Option<ForkPoint>) -> Self {
        self.fork = fork;
        if let Some(ForkPoint { index, time_ms }) = self.fork {
            self.bases.retain(|base| base.index <= index);
            self.segments
                .retain(|it| it.last <= index && (it.after < index || it.until_ms <= time_ms));
        }
        self
    }

    /// The highest revision in the names of its objects; 0 if it has none.
    pub(crate) fn highest_revision(&self) -> i64 {
        let of_bases = self.bases.iter().map(|base| base.revision);
        of_bases.chain(self.segments.iter().map(|it| it.revision)).max().unwrap_or(0)
    }

    /// The ranges and the gaps, oldest first. It is empty until a base is complete.
    pub fn stretches(&self) -> Vec<Stretch> {
        let mut stretches = Vec::<Stretch>::new();
        for base in &self.bases {
            let from = Point { index: base.index, revision: base.revision, time_ms: base.time_ms };
            if let Some(&Stretch { to: end, .. }) = stretches.last() {
                if end.index >= base.index {
                    continue;
                }
                stretches.push(Stretch { is_restorable: false, from: end, to: from });
            }
            let to = self.steps(from).last().map_or(from, |step| step.to);
            stretches.push(Stretch { is_restorable: true, from, to });
        }
        if let Some((range, span)) = stretches.last().zip(self.spans().pop())
            && span.end.index > range.to.index
        {
            stretches.push(Stretch { is_restorable: false, from: range.to, to: span.end });
        }
        stretches
    }

    /// The steps of the range that begins at `base`, up to the first hole.
    pub(crate) fn steps(&self, base: Point) -> impl Iterator<Item = Step> {
        let first = Step { from: base, to: base, segment: None };
        let mut from = base;
        let later = self.segments.iter().filter_map(move |&segment| {
            let SegmentName { last, after, until_ms, revision } = segment;
            if after > from.index || (last, until_ms) <= (base.index, base.time_ms) {
                return None;
            }
            // A second writer's copy of known changes tells nothing of their times.
            if last == from.index && after < last {
                return None;
            }
            let time_ms = clock::advance(from.time_ms, until_ms);
            let to = Point { index: last, revision, time_ms };
            Some(Step { from: std::mem::replace(&mut from, to), to, segment: Some(segment) })
        });
        std::iter::once(first).chain(later)
    }

    pub(crate) fn spans(&self) -> Vec<Span> {
        let mut spans: Vec<Span> = Vec::new();
        for segment in &self.segments {
            let mut after = segment.after;
            while let Some(joined) = spans.pop_if(|span| span.end.index >= after) {
                after = after.min(joined.after);
            }
            let index = segment.last;
            let revision = segment.revision;
            let time_ms = segment.until_ms;
            let end = Point { index, revision, time_ms };
            spans.push(Span { after, end });
        }
        spans
    }

    /// The segments that lead on from `index`, up to the first hole.
    pub(crate) fn chain(&self, mut index: u64) -> impl Iterator<Item = SegmentName> {
        self.segments.iter().copied().filter(move |segment| {
            let continues = (segment.after..segment.last).contains(&index);
            index = if continues { segment.last } else { index };
            continues
        })
    }
}

/// The names in `folder` after `after` that `parse` knows.
pub(crate) fn listed<T: Ord>(
    target: &dyn Target,
    folder: &str,
    after: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Vec<T>, Error> {
    let after = if after.is_empty() { String::new() } else { format!("{folder}{after}") };
    Ok(parsed(&list_all(target, folder, &after)?, folder, parse))
}

fn parsed<T: Ord>(names: &[String], folder: &str, parse: impl Fn(&str) -> Option<T>) -> Vec<T> {
    let mut known: Vec<T> = names.iter().filter_map(|it| parse(it.strip_prefix(folder)?)).collect();
    known.shared_sort();
    known
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_of_a_long_history_holds_few_segments_and_finds_the_same_stretches() {
        for seed in 1..=40_u64 {
            let mut state = seed;
            let mut draw = |below: u64| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (state >> 33) % below
            };
            let target = crate::tests::MemoryTarget::default();
            let mut last = 1;
            let mut all = Vec::new();
            for time_ms in (1..=400).map(|it| it * 1000) {
                let after = last + u64::from(draw(200) == 0);
                last = after + draw(2);
                let revision = last.cast_signed();
                all.push(SegmentName { last, after, until_ms: time_ms, revision });
                let base = (draw(30) == 0).then_some(BaseName { index: last, time_ms, revision });
                for name in all
                    .last()
                    .map(|it| it.object("h"))
                    .into_iter()
                    .chain(base.map(|it| it.manifest("h")))
                {
                    target.put(&name, bytes::Bytes::new()).unwrap();
                }
            }
            if seed.is_multiple_of(2) {
                ForkPoint { index: all[300].last, time_ms: all[300].until_ms }
                    .mark(&target, "h")
                    .unwrap();
            }
            let (merged, count) =
                Catalog::scan_catalog(&target, "h", true, &all[100..=100]).unwrap();
            let whole = Catalog::read(&target, "h").unwrap();
            assert_eq!((merged.stretches(), count), (whole.stretches(), 400), "{seed}");
            assert!(merged.segments.len() < 60 && merged.segments.contains(&all[100]), "{seed}");
            assert_eq!(
                Catalog::scan_catalog(&target, "h", false, &[]).unwrap().0.segments,
                whole.segments
            );
        }
    }
}
