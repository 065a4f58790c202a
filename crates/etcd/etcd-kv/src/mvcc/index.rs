//! Finding the versions of keys.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use quorate_engine::{Advance, View};

use super::deleted_keys::DeletedRun;
use crate::{
    Budget, Error, KeyRange,
    check::coverage::{Edge, Side},
    read::key_counts::KeyCounts,
    schema::{self, IDX, KeyMeta},
};

/// The unwanted versions of one key that a [metered](Scan::metered) scan counts before it seeks.
const METERED_PASSED_MAX: usize = 8;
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

    /// The versions of the keys between two edges; `None` if the first is the end of all keys.
    pub(crate) fn between(from: Edge<&[u8]>, to: Edge<&[u8]>) -> Option<Self> {
        let index_key = |edge| match edge {
            Edge::At(key, Side::Before) => Some(schema::index_prefix(key)),
            Edge::At(key, Side::After) => Some(schema::behind(schema::index_prefix(key))),
            Edge::End => None,
        };
        Some(Self { low: index_key(from)?, high: index_key(to) })
    }

    /// The part of it that lies in `other`, which may be empty.
    pub(crate) fn within(&self, other: &Self) -> Self {
        let high = self.high.iter().chain(&other.high).min().cloned();
        Self { low: (&self.low).max(&other.low).clone(), high }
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
    let mut stack = [0; STACK_BOUNDS_BYTES];
    let heap = std::cell::OnceCell::new();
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
        .advance(view, None, &mut whole, &mut |found, _| visit(found))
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

    /// A scan of the newest keys that spends the same steps in every release, for
    /// [work](crate::CommandWork) that members must agree on.
    pub(crate) fn metered(index_range: &IndexRange) -> Self {
        let mut scan = Self::new(index_range, i64::MAX);
        scan.place.passed_max = METERED_PASSED_MAX;
        scan.place.needs_history = true;
        scan
    }

    /// As [`Self::new`], but a single key takes one seek, which the engine's filters serve.
    pub(crate) fn direct(index_range: IndexRange, revision: i64) -> Self {
        if !index_range.is_single() {
            return Self::new(&index_range, revision);
        }
        Self {
            next: Some(Bound::Included(schema::index_key(index_range.low, revision))),
            high: index_range.high,
            place: ScanPosition {
                revision,
                is_single: true,
                needs_history: true,
                ..ScanPosition::default()
            },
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

    /// Continues until the range ends, `budget` is spent, or the visitor breaks. With the `counts`
    /// of the view's store, it skips long runs of deleted keys. Must not be called again after an
    /// error.
    pub(crate) fn advance(
        &mut self,
        view: &dyn View,
        counts: Option<&KeyCounts>,
        budget: &mut Budget,
        visit: &mut VisitFound<'_>,
    ) -> Result<Pause, Error> {
        let needed_history = self.place.needs_history;
        let pause = self.advance_once(view, counts, budget, visit)?;
        if self.place.needs_history == needed_history || budget.is_spent() {
            return Ok(pause);
        }
        self.advance_once(view, counts, budget, visit)
    }

    /// As [`Self::advance`], but it also pauses as if spent when it begins to need the history.
    fn advance_once(
        &mut self,
        view: &dyn View,
        counts: Option<&KeyCounts>,
        budget: &mut Budget,
        visit: &mut VisitFound<'_>,
    ) -> Result<Pause, Error> {
        let Some(low) = self.next.take() else { return Ok(Pause::Ended) };
        let has_history = self.place.needs_history;
        let version = schema::index_suffix(self.place.revision);
        let high = self.high.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let range = (low.as_ref().map(Vec::as_slice), high);
        let is_single = self.place.is_single;
        let mut outcome = Ok(Pause::Ended);
        let mut step = |key: &[u8], value: Option<&[u8]>, target: &mut Vec<u8>| {
            budget.spend_steps(1);
            budget.spend_bytes(key.len());
            let place = &mut self.place;
            let next = schema::parse_index_key(key).and_then(|(prefix, main)| {
                if prefix != place.current && place.enter(view, counts, prefix, target) {
                    return Ok(Advance::Seek);
                }
                place.look(prefix, main, value, target, |found| visit(found, budget))
            });
            let (pause, resume) = match next {
                Ok(Advance::Stop) => (Pause::Stopped, Bound::Excluded(key)),
                Ok(_) if is_single && place.decided => return Advance::Stop,
                Ok(advance) if !budget.is_spent() && place.needs_history == has_history => {
                    return advance;
                }
                Ok(Advance::Next | Advance::NextStem) => (Pause::Spent, Bound::Excluded(key)),
                Ok(Advance::Seek) => (Pause::Spent, Bound::Included(target.as_slice())),
                Err(error) => {
                    outcome = Err(error);
                    return Advance::Stop;
                }
            };
            self.next = Some(resume.map(<[u8]>::to_vec));
            outcome = Ok(pause);
            Advance::Stop
        };
        if is_single {
            // It begins at its revision and ends with its first version, so it never seeks.
            view.scan_versions(
                IDX,
                range,
                &mut |key, value| match step(key, value, &mut Vec::new()) {
                    Advance::Next | Advance::NextStem | Advance::Seek => ControlFlow::Continue(()),
                    Advance::Stop => ControlFlow::Break(()),
                },
            )?;
        } else if has_history {
            view.scan_seeking(IDX, range, &mut step)?;
        } else {
            view.scan_newest(IDX, range, version, &mut step)?;
        }
        outcome
    }
}

/// A scan's position among the versions of one key.
#[derive(Clone, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct ScanPosition {
    revision: i64,
    /// The scan ends with its first key.
    is_single: bool,
    /// Whether [each key's newest version](View::scan_newest) is not enough.
    needs_history: bool,
    /// Prefix of the key whose versions are being scanned.
    current: Vec<u8>,
    /// Whether that key's version at the revision has been found.
    decided: bool,
    /// Whether that version is a deletion, or only purged versions have been found.
    is_deleted: bool,
    /// Unwanted versions since the last seek, and the number from which it seeks.
    passed: usize,
    passed_max: usize,
    /// Whether it has had to seek over unwanted versions, and so expects them for later keys too.
    skips_older: bool,
    deleted: DeletedRun,
}

impl ScanPosition {
    /// Begins the key with this prefix. Returns whether no key from it up to `target` is alive.
    #[inline]
    fn enter(
        &mut self,
        view: &dyn View,
        counts: Option<&KeyCounts>,
        prefix: &[u8],
        target: &mut Vec<u8>,
    ) -> bool {
        self.current.clear();
        self.current.extend_from_slice(prefix);
        self.passed = 0;
        let counts = counts.filter(|_| std::mem::take(&mut self.is_deleted));
        self.decided =
            counts.is_some_and(|counts| self.deleted.extend(counts, prefix, self.revision, target));
        if cfg!(debug_assertions) && self.decided && counts.is_some_and(KeyCounts::cross_checks) {
            check_skipped(view, prefix, target, self.revision);
        }
        self.decided
    }

    /// Examines a version of the current key, and visits it if it is alive at the revision.
    #[inline]
    fn look(
        &mut self,
        prefix: &[u8],
        main: i64,
        value: Option<&[u8]>,
        target: &mut Vec<u8>,
        visit: impl FnOnce(&Found<'_>) -> Result<ControlFlow<()>, Error>,
    ) -> Result<Advance, Error> {
        if self.decided || main > self.revision {
            return Ok(self.pass(target));
        }
        // A removal decides nothing: a snapshot that was patched over another history may have
        // removed only the newest version.
        self.decided = value.is_some();
        self.needs_history |= !self.decided;
        let live = value.filter(|value| !schema::is_tombstone(value));
        self.is_deleted = live.is_none();
        let next = if self.decided && self.skips_older { Advance::NextStem } else { Advance::Next };
        let Some(value) = live else { return Ok(next) };
        self.deleted.end();
        Ok(match visit(&Found { prefix, main, value })? {
            ControlFlow::Continue(()) => next,
            ControlFlow::Break(()) => Advance::Stop,
        })
    }

    /// Passes a version that is too new, or older than the wanted one.
    fn pass(&mut self, target: &mut Vec<u8>) -> Advance {
        self.passed += 1;
        if self.passed < self.passed_max {
            return Advance::Next;
        }
        self.passed = 0;
        // The steps of a metered scan must not change.
        self.skips_older = self.passed_max == 0;
        target.clone_from(&self.current);
        let prefix = std::mem::take(target);
        *target = if self.decided {
            schema::behind(prefix)
        } else {
            schema::index_key(prefix, self.revision)
        };
        Advance::Seek
    }
}

/// Asserts that the engine has no live key in a range that a scan skips, unless it is damaged.
#[inline(never)] // bench/instructions.py leaves it out by its name.
fn check_skipped(view: &dyn View, low: &[u8], high: &[u8], revision: i64) {
    let range = IndexRange { low: low.to_vec(), high: Some(high.to_vec()) };
    let mut live = None;
    let _ = scan(view, &range, revision, &mut |found| {
        live = Some(found.key()?);
        Ok(ControlFlow::Break(()))
    });
    debug_assert_eq!(live, None, "a span that counts as empty at revision {revision}");
}

pub(crate) fn decode(prefix: &[u8], main: i64, value: &[u8]) -> Result<KeyMeta, Error> {
    KeyMeta::decode(main, value).ok_or_else(|| schema::malformed(IDX, "key metadata", prefix))
}

#[cfg(test)]
mod tests {
    use std::{path::Path, sync::Arc};

    use quorate_engine::{Batch, Durability, Engine, MemoryEngine, Staged};
    use quorate_lsm::{Lsm, LsmConfig};
    use quorate_vfs::MemoryVfs;

    use super::*;

    fn entry(key: &[u8], main: i64) -> Vec<u8> {
        schema::index_key(schema::index_prefix(key), main)
    }

    #[test]
    fn bounds_on_the_stack_are_those_of_the_schema() {
        let low = entry(b"key", 9);
        let high = schema::behind(schema::index_prefix(b"key"));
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
        let pause = scan.advance(&view, None, &mut Budget::new(30), &mut |found, _| {
            keys.push(found.key()?);
            Ok(ControlFlow::Continue(()))
        });
        assert_eq!((pause.unwrap(), keys.concat()), (Pause::Ended, b"bd".to_vec()));
    }

    #[test]
    fn older_version_is_found_behind_a_removed_newest_one() {
        let config = LsmConfig { versioned: &[IDX], ..LsmConfig::default() };
        let mut engine =
            Lsm::open(Arc::new(MemoryVfs::new()), Path::new("/state"), config).unwrap();
        let mut batch = Batch::new();
        for (key, main) in
            [b"b", b"c", b"d"].into_iter().flat_map(|key| (1..9).map(move |it| (key, it)))
        {
            batch.put(
                IDX,
                entry(key, main),
                KeyMeta { tombstone: false, ..KeyMeta::ABSENT }.encode(),
            );
        }
        engine.commit(batch, Durability::Durable).unwrap();
        let mut view = Staged::new(engine.view().unwrap());
        view.delete(IDX, entry(b"c", 8));
        let mut mains = Vec::new();
        let scanned = scan(&view, &IndexRange::new(KeyRange::new(b"a", b"z")), 9, &mut |found| {
            mains.push(found.main);
            Ok(ControlFlow::Continue(()))
        });
        scanned.unwrap();
        assert_eq!(mains, [8, 7, 8]);
    }

    #[test]
    fn removals_that_wait_for_a_flush_spend_the_budget() {
        let mut view = Staged::new(MemoryEngine::new().view().unwrap());
        (1..100).for_each(|key| view.delete(IDX, entry(&[b'k', key], 1)));
        let mut scan = Scan::new(&IndexRange::new(KeyRange::new(b"a", b"z")), 100);
        let mut slice =
            || scan.advance(&view, None, &mut Budget::new(60), &mut |_, _| panic!()).unwrap();
        assert_eq!([slice(), slice()], [Pause::Spent, Pause::Ended]);
    }
}
