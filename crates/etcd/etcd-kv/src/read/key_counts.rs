//! Counting the keys of a range without walking over all of them.
//!
//! The index is divided into spans of a few hundred entries. Each records the last revision at
//! which one of its keys was created or deleted, and may cache the number of live keys since then.
//! A count adds up the spans that are valid at its revision, and scans the others and the two ends.
//! It caches what it scans, so spans are created lazily, cost nothing where no client counts, and
//! are never stored.
//!
//! The writer reports every creation and deletion before any reader can see its revision. So one
//! structure serves readers at all revisions: a reader neither uses nor overwrites a span that
//! changed after its revision. The pages of a list at an older revision rely on
//! [each other's counts](crate::read::page_counts) instead.
//!
//! Other scans skip the spans that are empty, and record long runs of deleted keys as such spans.
//!
//! Positions are keys of `idx` that lie between the versions of two user keys.

use std::{
    collections::BTreeMap,
    ops::{
        Bound::{Excluded, Included, Unbounded},
        ControlFlow,
    },
    sync::{Mutex, MutexGuard},
};

use crate::{
    Budget, Error, StoreLimits,
    mvcc::{
        index::{IndexRange, Pause, Scan, VisitFound},
        read_view::ReadView,
    },
};

/// The approximate memory of a span, excluding its position.
const SPAN_BYTES: usize = 80;
/// The maximum number of spans summed per lock acquisition, since the writer waits for the lock.
const SPANS_AT_ONCE_MAX: usize = 2_048;

/// The spans of one store, shared by its writer and its readers.
#[derive(Debug)]
pub(crate) struct KeyCounts {
    spans: Mutex<CountedSpans>,
    /// A scan creates a span after this many entries.
    span_steps: usize,
    bytes_max: usize,
    cross_checks: bool,
}

#[derive(Debug)]
struct CountedSpans {
    /// Each reaches up to the next. The first begins at the empty position.
    by_start: BTreeMap<Box<[u8]>, CountedSpan>,
    bytes: usize,
}

#[derive(Clone, Copy, Debug)]
struct CountedSpan {
    /// No key of it was created or deleted after this revision.
    since: i64,
    /// The number of live keys from then on.
    keys: Option<i64>,
}

impl KeyCounts {
    /// Empty counts for a store at `revision`.
    pub(crate) fn new(revision: i64, limits: &StoreLimits) -> Self {
        let by_start = [(Box::default(), CountedSpan { since: revision, keys: None })].into();
        let spans = Mutex::new(CountedSpans { by_start, bytes: 0 });
        Self {
            spans,
            span_steps: limits.count_span_steps,
            bytes_max: limits.count_bytes_max,
            cross_checks: limits.cross_checks,
        }
    }

    /// [`StoreLimits::count_span_steps`].
    pub(crate) fn span_steps(&self) -> usize {
        self.span_steps
    }

    /// [`StoreLimits::cross_checks`].
    pub(crate) fn cross_checks(&self) -> bool {
        self.cross_checks
    }

    /// Records that the key of this `idx` entry is created (`more` is 1) or deleted (-1) at
    /// `revision`.
    pub(crate) fn changed(&self, index_key: &[u8], revision: i64, more: i64) {
        let mut spans = self.spans();
        let (_, span) = spans.around(index_key);
        *span = CountedSpan { since: revision, keys: span.keys.map(|keys| keys + more) };
    }

    /// Records that every key of `range`, at least one, is deleted at `revision`.
    pub(crate) fn emptied(&self, range: &IndexRange, revision: i64) {
        let mut spans = self.spans();
        let unknown = CountedSpan { since: revision, keys: None };
        let empty = CountedSpan { since: revision, keys: Some(0) };
        *spans.around(&range.low).1 = unknown;
        let bounds = (Excluded(&range.low[..]), range.high.as_deref().map_or(Unbounded, Excluded));
        // The last span that begins inside the range may extend beyond it.
        for (at, (_, span)) in spans.by_start.range_mut::<[u8], _>(bounds).rev().enumerate() {
            *span = if at == 0 { unknown } else { empty };
        }
    }

    /// Removes from the front of `range` the spans whose counts are valid at `revision`. Returns
    /// their sum, and the range to scan next.
    fn skip(
        &self,
        range: &mut IndexRange,
        revision: i64,
        budget: &mut Budget,
    ) -> (i64, IndexRange) {
        let spans = self.spans();
        let mut later = spans.by_start.range::<[u8], _>((Excluded(&range.low[..]), Unbounded));
        let is_inside = |end: &[u8]| range.high.as_deref().is_none_or(|high| end <= high);
        let mut low = &range.low[..];
        let mut span = spans.by_start.get(&range.low[..]);
        let mut sum = 0;
        let mut high = Some(low);
        for _ in 0..SPANS_AT_ONCE_MAX {
            let next = later.next().filter(|(end, _)| is_inside(end));
            high = next.map(|(end, _)| &end[..]).or(range.high.as_deref());
            let known = span.filter(|span| span.since <= revision).and_then(|span| span.keys);
            let Some(((end, next), keys)) = next.zip(known) else { break };
            (low, span, sum) = (end, Some(next), sum + keys);
        }
        budget.spend_lookup(0);
        let walk = IndexRange { low: low.to_vec(), high: high.map(<[u8]>::to_vec) };
        range.low.clone_from(&walk.low);
        (sum, walk)
    }

    /// Caches that a scan from `low` to `high` found `keys` keys at `revision`. A short scan is
    /// cached only if it covers a whole span.
    fn walked(&self, low: &[u8], high: &[u8], revision: i64, keys: i64, is_long: bool) {
        let mut spans = self.spans();
        let is_span = spans.by_start.contains_key(low) && spans.by_start.contains_key(high);
        let is_cut =
            spans.by_start.range::<[u8], _>((Excluded(low), Excluded(high))).next().is_some();
        if is_cut || !(is_span || is_long) {
            return;
        }
        spans.split(high);
        spans.split(low);
        let (_, span) = spans.around(low);
        if span.since <= revision {
            span.keys = Some(keys);
        }
        spans.shrink_to(self.bytes_max);
    }

    /// Caches that no key from `low` to `high` is alive at `revision`, for the spans that lie
    /// wholly between them. A long range becomes a span if it is none. Returns the last start of a
    /// span after `low` and up to `high`, from which the rest is not recorded.
    pub(crate) fn found_empty(
        &self,
        low: &[u8],
        high: &[u8],
        revision: i64,
        is_long: bool,
    ) -> Option<Vec<u8>> {
        let mut spans = self.spans();
        if is_long {
            spans.split(high);
            spans.split(low);
        }
        let mut begun = spans.by_start.range_mut::<[u8], _>((Included(low), Included(high)));
        let rest = begun.next_back().filter(|(start, _)| ***start != *low);
        let rest = rest.map(|(start, _)| start.to_vec());
        for (_, span) in begun.filter(|(_, span)| span.since <= revision) {
            span.keys = Some(0);
        }
        spans.shrink_to(self.bytes_max);
        rest
    }

    /// Whether the span around `position` is empty at `revision`. If so, `end` receives the end of
    /// the empty spans from there on.
    pub(crate) fn end_of_empty(&self, position: &[u8], revision: i64, end: &mut Vec<u8>) -> bool {
        let is_empty = |span: &CountedSpan| span.keys == Some(0) && span.since <= revision;
        let mut spans = self.spans();
        if !is_empty(spans.around(position).1) {
            return false;
        }
        let later = spans.by_start.range::<[u8], _>((Excluded(position), Unbounded));
        let mut later = later.enumerate();
        let next = later.find(|(nth, (_, span))| !is_empty(span) || *nth == SPANS_AT_ONCE_MAX);
        next.map(|(_, (start, _))| start[..].clone_into(end)).is_some()
    }

    fn spans(&self) -> MutexGuard<'_, CountedSpans> {
        self.spans.lock().expect("nothing panics while spans change")
    }
}

impl CountedSpans {
    fn around(&mut self, position: &[u8]) -> (&[u8], &mut CountedSpan) {
        let mut before = self.by_start.range_mut::<[u8], _>((Unbounded, Included(position)));
        let (start, span) =
            before.next_back().expect("the first span begins at the empty position");
        (start, span)
    }

    fn split(&mut self, position: &[u8]) {
        let (start, span) = self.around(position);
        if start != position {
            span.keys = span.keys.filter(|keys| *keys == 0);
            let second = *span;
            self.by_start.insert(position.into(), second);
            self.bytes += position.len() + SPAN_BYTES;
        }
    }

    fn shrink_to(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max {
            self.join_pairs();
        }
    }

    /// Halves the number of spans. Counts stay correct, but scan more at their ends.
    fn join_pairs(&mut self) {
        let mut spans = std::mem::take(&mut self.by_start).into_iter();
        let joined = std::iter::from_fn(|| {
            let (start, mut span) = spans.next()?;
            if let Some((middle, second)) = spans.next() {
                self.bytes -= middle.len() + SPAN_BYTES;
                span.since = span.since.max(second.since);
                span.keys = span.keys.zip(second.keys).map(|(first, second)| first + second);
            }
            Some((start, span))
        });
        self.by_start = joined.collect();
    }
}

/// A scan that visits the first keys of a range, and counts all.
#[derive(Clone, Debug)]
pub(crate) struct CountedScan {
    stage: Stage,
    revision: i64,
    visits_max: i64,
    /// Keys counted so far.
    pub(crate) count: i64,
}

#[derive(Clone, Debug)]
enum Stage {
    Visiting(Scan),
    Counting(Counting),
    BehindPage(Box<BehindPage>),
}

impl CountedScan {
    pub(crate) fn new(range: IndexRange, revision: i64, visits_max: usize) -> Self {
        let stage = match visits_max {
            0 => Stage::Counting(Counting::new(range, revision)),
            _ => Stage::Visiting(Scan::direct(range, revision)),
        };
        Self {
            stage,
            revision,
            visits_max: i64::try_from(visits_max).unwrap_or(i64::MAX),
            count: 0,
        }
    }

    /// As [`Scan::advance`].
    pub(crate) fn advance(
        &mut self,
        read_view: &ReadView<'_>,
        budget: &mut Budget,
        visit: &mut VisitFound<'_>,
    ) -> Result<Pause, Error> {
        let scan = match &mut self.stage {
            Stage::Visiting(scan) => scan,
            Stage::Counting(counting) => {
                return counting.advance(read_view, budget, &mut self.count);
            }
            Stage::BehindPage(page) => return page.advance(read_view, budget, &mut self.count),
        };
        let pause =
            scan.advance(read_view.view, read_view.counts, budget, &mut |found, budget| {
                self.count += 1;
                if self.count > self.visits_max {
                    Ok(ControlFlow::Break(()))
                } else {
                    visit(found, budget)
                }
            })?;
        if self.count <= self.visits_max {
            return Ok(pause);
        }
        let rest = scan.rest().expect("it has stopped at a key");
        self.stage = Stage::BehindPage(Box::new(BehindPage::new(read_view, rest, self.revision)));
        self.advance(read_view, budget, visit)
    }
}

/// Counts the keys behind a page, from the count of an earlier page if there is one.
#[derive(Clone, Debug)]
struct BehindPage {
    rest: IndexRange,
    /// The number of keys behind the earlier page.
    earlier: Option<i64>,
    /// Over the keys between the two pages, or else over `rest`.
    counting: Counting,
    counted: i64,
}

impl BehindPage {
    fn new(read_view: &ReadView<'_>, rest: IndexRange, revision: i64) -> Self {
        let (range, earlier) = match read_view.pages.and_then(|pages| pages.before(&rest, revision))
        {
            Some((low, keys)) => (IndexRange { low, high: Some(rest.low.clone()) }, Some(keys)),
            None => (rest.clone(), None),
        };
        Self { rest, earlier, counting: Counting::new(range, revision), counted: 0 }
    }

    /// As [`Counting::advance`], but adds to `count` only at the end.
    fn advance(
        &mut self,
        read_view: &ReadView<'_>,
        budget: &mut Budget,
        count: &mut i64,
    ) -> Result<Pause, Error> {
        let pause = self.counting.advance(read_view, budget, &mut self.counted)?;
        if pause == Pause::Ended {
            let keys = self.earlier.map_or(self.counted, |earlier| earlier - self.counted);
            *count += keys;
            // A short rest is as quickly walked, and a repeated page is known.
            let is_long = |it: &KeyCounts| usize::try_from(keys).is_ok_and(|n| n > it.span_steps);
            let is_new = self.counted > 0 && read_view.counts.is_some_and(is_long);
            if let Some(pages) = read_view.pages.filter(|_| is_new) {
                pages.counted(self.rest.clone(), self.counting.revision, keys);
            }
        }
        Ok(pause)
    }
}

/// Counts the keys that a scan has not reached, slice by slice. Every call must see the same view.
#[derive(Clone, Debug)]
struct Counting {
    /// The remaining range, from the start of the current walk.
    rest: IndexRange,
    revision: i64,
    walk: Option<Walk>,
}

#[derive(Clone, Debug)]
struct Walk {
    scan: Scan,
    high: Option<Vec<u8>>,
    keys: i64,
    steps: usize,
}

impl Counting {
    fn new(rest: IndexRange, revision: i64) -> Self {
        Self { rest, revision, walk: None }
    }

    /// Continues within `budget`, and adds to `count`. Must not be called again once it has ended.
    fn advance(
        &mut self,
        read_view: &ReadView<'_>,
        budget: &mut Budget,
        count: &mut i64,
    ) -> Result<Pause, Error> {
        while !self.rest.is_empty() {
            let mut walk = self.walk.take().unwrap_or_else(|| self.begin(read_view, budget, count));
            let span_steps = read_view.counts.map_or(usize::MAX, |counts| counts.span_steps);
            let has_ended = walk.advance(read_view, budget, span_steps)? == Pause::Ended;
            let cut = if walk.steps >= span_steps { walk.scan.rest() } else { None };
            if has_ended || cut.is_some() {
                *count += walk.keys;
                let Some(end) = cut.map(|rest| rest.low).or(walk.high) else { break };
                if let Some(counts) = read_view.counts.filter(|_| self.rest.low < end) {
                    counts.walked(&self.rest.low, &end, self.revision, walk.keys, !has_ended);
                }
                self.rest.low = end;
            } else {
                self.walk = Some(walk);
            }
            if budget.is_spent() {
                return Ok(Pause::Spent);
            }
        }
        Ok(Pause::Ended)
    }

    fn begin(&mut self, read_view: &ReadView<'_>, budget: &mut Budget, count: &mut i64) -> Walk {
        let (skipped, next) = match read_view.counts {
            Some(counts) => counts.skip(&mut self.rest, self.revision, budget),
            None => (0, self.rest.clone()),
        };
        *count += skipped;
        Walk { scan: Scan::new(&next, self.revision), high: next.high, keys: 0, steps: 0 }
    }
}

impl Walk {
    fn advance(
        &mut self,
        read_view: &ReadView<'_>,
        budget: &mut Budget,
        span_steps: usize,
    ) -> Result<Pause, Error> {
        let steps_max = span_steps.saturating_sub(self.steps).min(budget.left()).max(1);
        let mut slice = Budget::new(steps_max);
        let pause = self.scan.advance(read_view.view, None, &mut slice, &mut |_, _| {
            self.keys += 1;
            Ok(ControlFlow::Continue(()))
        })?;
        self.steps += steps_max - slice.left();
        budget.spend_steps(steps_max - slice.left());
        Ok(pause)
    }
}
