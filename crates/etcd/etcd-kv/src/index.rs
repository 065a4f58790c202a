//! Finding the versions of keys.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use quorate_engine::{Direction, View};

use crate::{
    Budget, Error, KeyRange,
    schema::{self, IDX, KeyMeta},
};

/// After this many unwanted versions of one key, a seek is cheaper than the next step.
const PASSED_MAX: usize = 8;

/// A key that is alive at the revision of the scan. The key and its metadata are decoded only when
/// asked for.
pub(crate) struct Found<'a> {
    pub(crate) prefix: &'a [u8],
    main: i64,
    value: &'a [u8],
}

impl Found<'_> {
    pub(crate) fn key(&self) -> Result<Bytes, Error> {
        Ok(schema::user_key(self.prefix)?.into_owned().into())
    }

    pub(crate) fn meta(&self) -> Result<KeyMeta, Error> {
        decode(self.prefix, self.main, self.value)
    }
}

/// The `idx` keys that hold the versions of some user keys: from `low` inclusive to `high`
/// exclusive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IndexRange {
    pub(crate) low: Vec<u8>,
    pub(crate) high: Option<Vec<u8>>,
}

impl IndexRange {
    /// The versions of the keys of `key_range`.
    pub(crate) fn new(key_range: KeyRange<'_>) -> Self {
        let low = schema::index_prefix(key_range.start());
        let high = match key_range.single() {
            Some(_) => Some(schema::behind(low.clone())),
            None => key_range.end().map(schema::index_prefix),
        };
        Self { low, high }
    }

    /// Whether a key may lie in both.
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        let ends_behind = |range: &Self, low| range.high.as_ref().is_none_or(|high| high > low);
        ends_behind(self, &other.low) && ends_behind(other, &self.low)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.high.as_ref().is_some_and(|high| *high <= self.low)
    }
}

/// The newest change of `key` at `revision`, a deletion included.
pub(crate) fn newest(view: &dyn View, key: &[u8], revision: i64) -> Result<Option<KeyMeta>, Error> {
    let prefix = schema::index_prefix(key);
    let high = schema::behind(prefix.clone());
    let low = schema::index_key(prefix, revision);
    let range = (Bound::Included(&low[..]), Bound::Excluded(&high[..]));
    let mut found = Ok(None);
    view.scan_versions(IDX, range, &mut |key, value| {
        let Some(value) = value else { return ControlFlow::Continue(()) };
        found = schema::parse_index_key(key)
            .and_then(|(prefix, main)| decode(prefix, main, value))
            .map(Some);
        ControlFlow::Break(())
    })?;
    found
}

/// Visits the keys of `index_range` that are alive at `revision`, in key order.
pub(crate) fn scan(
    view: &dyn View,
    index_range: &IndexRange,
    revision: i64,
    visit: &mut dyn FnMut(&Found<'_>) -> Result<ControlFlow<()>, Error>,
) -> Result<(), Error> {
    let mut whole = Budget::unlimited();
    Scan::new(index_range, revision)
        .advance(view, &mut whole, &mut |found, _| visit(found))
        .map(drop)
}

/// A callback that receives a live key and the slice's remaining budget.
pub(crate) type VisitFound<'a> =
    dyn FnMut(&Found<'_>, &mut Budget) -> Result<ControlFlow<()>, Error> + 'a;

/// The reason a scan paused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pause {
    /// The range has ended.
    Ended,
    /// The budget is spent.
    Spent,
    /// The visitor stopped it.
    Stopped,
}

/// A scan over the keys of a range that are alive at a revision, in key order and in slices.
#[derive(Clone, Debug)]
pub(crate) struct Scan {
    /// The position at which it resumes; `None` after the end.
    next: Option<Bound<Vec<u8>>>,
    high: Option<Vec<u8>>,
    place: ScanPosition,
}

impl Scan {
    pub(crate) fn new(index_range: &IndexRange, revision: i64) -> Self {
        let next = (!index_range.is_empty()).then(|| Bound::Included(index_range.low.clone()));
        let place = ScanPosition { revision, current: Vec::new(), decided: false, passed: 0 };
        Self { next, high: index_range.high.clone(), place }
    }

    /// The keys not yet reached. `None` unless the scan has resolved its current key and has not
    /// ended.
    pub(crate) fn rest(&self) -> Option<IndexRange> {
        (self.next.is_some() && self.place.decided).then(|| IndexRange {
            low: schema::behind(self.place.current.clone()),
            high: self.high.clone(),
        })
    }

    /// Continues until the range ends, `budget` is spent, or the visitor breaks. Must not be called
    /// again after an error.
    pub(crate) fn advance(
        &mut self,
        view: &dyn View,
        budget: &mut Budget,
        visit: &mut VisitFound<'_>,
    ) -> Result<Pause, Error> {
        while let Some(low) = self.next.take() {
            let low = low.as_ref().map(Vec::as_slice);
            let high = self.high.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let (place, mut next) = (&mut self.place, Ok(Next::End));
            view.scan_with_removals(IDX, (low, high), Direction::Forward, &mut |key, value| {
                next = place.step(key, value, budget, visit);
                match next {
                    Ok(Next::Step) => {
                        next = Ok(Next::End);
                        ControlFlow::Continue(())
                    }
                    Ok(Next::Seek(_) | Next::Pause(..) | Next::End) | Err(_) => {
                        ControlFlow::Break(())
                    }
                }
            })?;
            match next? {
                Next::Seek(position) => self.next = Some(Bound::Included(position)),
                Next::Pause(pause, key) => {
                    self.next = Some(Bound::Excluded(key));
                    return Ok(pause);
                }
                Next::Step | Next::End => {}
            }
        }
        Ok(Pause::Ended)
    }
}

enum Next {
    Step,
    Seek(Vec<u8>),
    Pause(Pause, Vec<u8>),
    End,
}

/// A scan's position among the versions of one key.
#[derive(Clone, Debug)]
struct ScanPosition {
    revision: i64,
    /// Prefix of the key whose versions are being scanned.
    current: Vec<u8>,
    /// Whether that key's version at the revision has been found.
    decided: bool,
    /// Versions skipped since the last seek.
    passed: usize,
}

impl ScanPosition {
    fn step(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
        budget: &mut Budget,
        visit: &mut VisitFound<'_>,
    ) -> Result<Next, Error> {
        budget.spend_steps(1);
        budget.spend_bytes(key.len());
        let next = value.map_or(Ok(Next::Step), |value| self.look(key, value, budget, visit))?;
        match next {
            Next::Step if budget.is_spent() => Ok(Next::Pause(Pause::Spent, key.to_vec())),
            Next::Step | Next::Seek(_) | Next::Pause(..) | Next::End => Ok(next),
        }
    }

    fn look(
        &mut self,
        key: &[u8],
        value: &[u8],
        budget: &mut Budget,
        visit: &mut VisitFound<'_>,
    ) -> Result<Next, Error> {
        let (prefix, main) = schema::parse_index_key(key)?;
        if prefix != self.current {
            self.current.clear();
            self.current.extend_from_slice(prefix);
            self.decided = false;
            self.passed = 0;
        }
        if self.decided || main > self.revision {
            return Ok(self.pass());
        }
        self.decided = true;
        if schema::is_tombstone(value) {
            return Ok(Next::Step);
        }
        match visit(&Found { prefix, main, value }, budget)? {
            ControlFlow::Continue(()) => Ok(Next::Step),
            ControlFlow::Break(()) => Ok(Next::Pause(Pause::Stopped, key.to_vec())),
        }
    }

    fn pass(&mut self) -> Next {
        self.passed += 1;
        if self.passed < PASSED_MAX {
            return Next::Step;
        }
        self.passed = 0;
        let prefix = self.current.clone();
        Next::Seek(if self.decided {
            schema::behind(prefix)
        } else {
            schema::index_key(prefix, self.revision)
        })
    }
}

fn decode(prefix: &[u8], main: i64, value: &[u8]) -> Result<KeyMeta, Error> {
    KeyMeta::decode(main, value).ok_or_else(|| schema::malformed(IDX, "key metadata", prefix))
}

#[cfg(test)]
mod tests {
    use quorate_engine::{Engine, MemoryEngine, Staged};

    use super::*;

    #[test]
    fn removals_that_wait_for_a_flush_spend_the_budget() {
        let mut view = Staged::new(MemoryEngine::new().view().unwrap());
        (1..100)
            .for_each(|main| view.delete(IDX, schema::index_key(schema::index_prefix(b"k"), main)));
        let mut scan = Scan::new(&IndexRange::new(KeyRange::new(b"a", b"z")), 100);
        let mut slice = || scan.advance(&view, &mut Budget::new(60), &mut |_, _| panic!()).unwrap();
        assert_eq!([slice(), slice()], [Pause::Spent, Pause::Ended]);
    }
}
