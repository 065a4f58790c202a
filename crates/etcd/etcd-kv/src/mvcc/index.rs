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
/// The room on the stack for both bounds of one key's versions.
const STACK_BOUNDS_BYTES: usize = 256;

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

    /// Whether it holds the versions of exactly one key.
    fn is_single(&self) -> bool {
        let stem = self.high.as_ref().and_then(|high| high.strip_suffix(&[0, 1]));
        stem.is_some() && stem == self.low.strip_suffix(&[0, 0])
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.high.as_ref().is_some_and(|high| *high <= self.low)
    }
}

/// The markers of purged versions that the lookup of one key steps over in a slice.
const MARKERS_AT_ONCE_MAX: usize = 64;

/// A key's version, if it has one, lies behind more markers than a lookup may step over.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Buried;

/// The outcome of a lookup that takes little time.
pub(crate) type AtOnce<T> = Result<Option<T>, Buried>;

/// The newest change of `key` at `revision`, a deletion included.
pub(crate) fn newest(view: &dyn View, key: &[u8], revision: i64) -> Result<Option<KeyMeta>, Error> {
    newest_entry(view, key, revision, decode_entry)
}

/// The same within a slice: it gives up where only a [`Scan`] can pause.
pub(crate) fn newest_at_once(
    view: &dyn View,
    key: &[u8],
    revision: i64,
) -> Result<AtOnce<KeyMeta>, Error> {
    search(view, key, revision, MARKERS_AT_ONCE_MAX, decode_entry)
}

fn decode_entry(key: &[u8], value: &[u8]) -> Result<KeyMeta, Error> {
    schema::parse_index_key(key).and_then(|(prefix, main)| decode(prefix, main, value))
}

/// Passes the key and the value of that change's entry to `read`.
pub(crate) fn newest_entry<T>(
    view: &dyn View,
    key: &[u8],
    revision: i64,
    read: impl FnMut(&[u8], &[u8]) -> Result<T, Error>,
) -> Result<Option<T>, Error> {
    Ok(search(view, key, revision, usize::MAX, read)?.ok().flatten())
}

fn search<T>(
    view: &dyn View,
    key: &[u8],
    revision: i64,
    markers_max: usize,
    mut read: impl FnMut(&[u8], &[u8]) -> Result<T, Error>,
) -> Result<AtOnce<T>, Error> {
    let (mut stack, heap) = ([0; STACK_BOUNDS_BYTES], std::cell::OnceCell::new());
    let (low, high) = plain_bounds(key, revision, &mut stack).unwrap_or_else(|| {
        let prefix = schema::index_prefix(key);
        let bounds = || (schema::index_key(prefix.clone(), revision), schema::behind(prefix));
        let (low, high) = heap.get_or_init(bounds);
        (low, high)
    });
    let range = (Bound::Included(low), Bound::Excluded(high));
    let mut found = None;
    let mut markers = 0;
    view.scan_versions(IDX, range, &mut |key, value| {
        found = value.map(|value| read(key, value));
        markers += usize::from(value.is_none());
        let goes_on = found.is_none() && markers <= markers_max;
        if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    if markers > markers_max { Ok(Err(Buried)) } else { found.transpose().map(Ok) }
}

/// Writes the bounds of the versions of `key` up to `revision` into `room`, if the key fits and
/// needs no escaping.
fn plain_bounds<'a>(key: &[u8], revision: i64, room: &'a mut [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let parts = [key, &[0, 0], &schema::index_suffix(revision), key, &[0, 1]];
    let both = room.get_mut(..2 * key.len() + 12).filter(|_| !key.contains(&0))?;
    let mut rest = &mut *both;
    for part in parts {
        rest.split_off_mut(..part.len())?.copy_from_slice(part);
    }
    Some(both.split_at(key.len() + 10))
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
        let place = ScanPosition { revision, ..ScanPosition::default() };
        Self { next, high: index_range.high.clone(), place }
    }

    /// As [`Self::new`], but a single key takes one seek, which the engine's filters serve. It
    /// spends fewer steps, so it is not for [work](crate::CommandWork) that members must agree on.
    pub(crate) fn direct(index_range: IndexRange, revision: i64) -> Self {
        if !index_range.is_single() {
            return Self::new(&index_range, revision);
        }
        Self {
            next: Some(Bound::Included(schema::index_key(index_range.low, revision))),
            high: index_range.high,
            place: ScanPosition { revision, is_single: true, ..ScanPosition::default() },
        }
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
            let is_single = place.is_single;
            let mut step = |key: &[u8], value: Option<&[u8]>| {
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
            };
            if is_single {
                view.scan_versions(IDX, (low, high), &mut step)?;
            } else {
                view.scan_with_removals(IDX, (low, high), Direction::Forward, &mut step)?;
            }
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
#[derive(Clone, Debug, Default)]
struct ScanPosition {
    revision: i64,
    /// The scan ends with its first key.
    is_single: bool,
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
        let next = self.look(key, value, budget, visit)?;
        match next {
            Next::Step if self.is_single && self.decided => Ok(Next::End),
            Next::Step if budget.is_spent() => Ok(Next::Pause(Pause::Spent, key.to_vec())),
            Next::Step | Next::Seek(_) | Next::Pause(..) | Next::End => Ok(next),
        }
    }

    fn look(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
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
        // A snapshot that was patched over another history may have removed only the newest.
        let Some(value) = value else { return Ok(Next::Step) };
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

pub(crate) fn decode(prefix: &[u8], main: i64, value: &[u8]) -> Result<KeyMeta, Error> {
    KeyMeta::decode(main, value).ok_or_else(|| schema::malformed(IDX, "key metadata", prefix))
}

#[cfg(test)]
mod tests {
    use quorate_engine::{Engine, MemoryEngine, Staged};

    use super::*;

    fn entry(key: &[u8], main: i64) -> Vec<u8> {
        schema::index_key(schema::index_prefix(key), main)
    }

    #[test]
    fn bounds_on_the_stack_are_those_of_the_schema() {
        let (low, high) = (entry(b"key", 9), schema::behind(schema::index_prefix(b"key")));
        assert_eq!(plain_bounds(b"key", 9, &mut [7; 18]), Some((&low[..], &high[..])));
        assert_eq!(plain_bounds(b"key", 9, &mut [7; 17]), None);
        assert_eq!(plain_bounds(b"k\0", 9, &mut [7; 18]), None);
    }

    #[test]
    fn purged_versions_are_skipped_by_a_seek() {
        let mut view = Staged::new(MemoryEngine::new().view().unwrap());
        for key in [b"b", b"d"] {
            (1..1_000).for_each(|main| view.delete(IDX, entry(key, main)));
            view.put(
                IDX,
                entry(key, 1_000),
                KeyMeta { tombstone: false, ..KeyMeta::ABSENT }.encode(),
            );
        }
        let mut scan = Scan::new(&IndexRange::new(KeyRange::new(b"a", b"z")), 1_000);
        let mut keys = Vec::new();
        let pause = scan.advance(&view, &mut Budget::new(30), &mut |found, _| {
            keys.push(found.key()?);
            Ok(ControlFlow::Continue(()))
        });
        assert_eq!((pause.unwrap(), keys.concat()), (Pause::Ended, b"bd".to_vec()));
    }

    #[test]
    fn removals_that_wait_for_a_flush_spend_the_budget() {
        let mut view = Staged::new(MemoryEngine::new().view().unwrap());
        (1..100).for_each(|key| view.delete(IDX, entry(&[b'k', key], 1)));
        let mut scan = Scan::new(&IndexRange::new(KeyRange::new(b"a", b"z")), 100);
        let mut slice = || scan.advance(&view, &mut Budget::new(60), &mut |_, _| panic!()).unwrap();
        assert_eq!([slice(), slice()], [Pause::Spent, Pause::Ended]);
    }
}
