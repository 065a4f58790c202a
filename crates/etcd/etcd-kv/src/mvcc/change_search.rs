//! Finds the changes of a key range within one large revision, in slices.
//!
//! The index gives the sub revisions between which they lie, so a range that the revision does not
//! touch costs its own size and not the revision's. If the range has more index entries than the
//! revision has changes, the whole revision is scanned instead.

use std::ops::{Bound, ControlFlow, Range};

use quorate_engine::{Direction, View};
use quorate_etcd_proto::mvccpb::Event;

use super::{
    history,
    index::{self, IndexRange},
    read_view::{ReadView, decode_pair},
};
use crate::{
    Budget, Error, KeyRange, ReadError, RequestError,
    schema::{self, IDX, KeyMeta, REV, Rev},
};

/// The cost of decoding and encoding one change, in steps of a [`Budget`].
const CHANGE_STEPS: usize = 2;

/// A revision that is too large to be read in one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LargeRevision {
    /// Its main revision.
    pub revision: i64,
    /// One more than its last sub revision.
    pub changes: u32,
}

/// A callback that receives an event, and the budget for any further reads.
pub type TakeEvent<'a> = dyn FnMut(Event, &mut Budget) -> Result<(), ReadError> + 'a;

/// The progress of one search. It holds no view: each slice may read a newer state, as long as the
/// revision is not compacted.
#[derive(Debug)]
pub struct ChangeSearch {
    pub(crate) revision: LargeRevision,
    /// The last index key visited, and the number visited. `None` once `subs` is final.
    in_index: Option<(Vec<u8>, u32)>,
    /// The sub revisions that are left to scan.
    pub(crate) subs: Range<u32>,
}

/// The first revision from `from_revision` on, if it has more than `changes_max` changes.
pub(crate) fn large_revision(
    view: &dyn View,
    from_revision: i64,
    changes_max: usize,
) -> Result<Option<LargeRevision>, Error> {
    let edge = |range, direction| {
        let mut found = None;
        view.scan(REV, range, direction, &mut |key, _| {
            found = Some(schema::parse_rev_key(key).map(|(rev, _)| rev));
            ControlFlow::Break(())
        })?;
        found.transpose()
    };
    let low = schema::rev_key(Rev { main: from_revision.max(0), sub: 0 }, false);
    let low = Bound::Included(&low[..]);
    let Some(first) = edge((low, Bound::Unbounded), Direction::Forward)? else { return Ok(None) };
    let high = schema::rev_key(Rev { main: first.main, sub: u32::MAX }, true);
    let last = edge((low, Bound::Included(&high[..])), Direction::Reverse)?.unwrap_or(first);
    let large = LargeRevision { revision: first.main, changes: last.sub.saturating_add(1) };
    Ok((large.changes as usize > changes_max).then_some(large))
}

impl ChangeSearch {
    pub(crate) fn new(revision: LargeRevision) -> Self {
        Self { revision, in_index: Some((Vec::new(), 0)), subs: 0..0 }
    }

    /// Runs one slice, and passes the changes of `keys` to `take` in order. Returns whether the
    /// search is complete.
    pub(crate) fn advance(
        &mut self,
        read_view: &ReadView<'_>,
        keys: KeyRange<'_>,
        budget: &mut Budget,
        take: &mut TakeEvent<'_>,
    ) -> Result<bool, ReadError> {
        let main = self.revision.revision;
        if main < read_view.compact_revision {
            return Err(RequestError::Compacted.into());
        }
        // A seek.
        budget.spend_lookup(0);
        if self.in_index.is_some() {
            self.narrow(read_view.view, keys, budget)?;
            return Ok(self.in_index.is_none() && self.subs.is_empty());
        }
        let first = Rev { main, sub: self.subs.start };
        let end = self.subs.end;
        let mut next = end;
        let mut taken = Ok(());
        history::scan_from(read_view.view, first, main, &mut |rev, tombstone, key, value| {
            if rev.sub >= end {
                return Ok(ControlFlow::Break(()));
            }
            budget.spend_steps(CHANGE_STEPS);
            budget.spend_bytes(value.len());
            let pair = decode_pair(key, value)?;
            if keys.contains(&pair.key) {
                taken = take(history::event(rev, tombstone, pair), budget);
            }
            if taken.is_ok() && !budget.is_spent() {
                return Ok(ControlFlow::Continue(()));
            }
            next = rev.sub + 1;
            Ok(ControlFlow::Break(()))
        })?;
        self.subs.start = next;
        taken.map(|()| self.subs.is_empty())
    }

    /// One slice of the pass over the index.
    fn narrow(
        &mut self,
        view: &dyn View,
        keys: KeyRange<'_>,
        budget: &mut Budget,
    ) -> Result<(), Error> {
        let LargeRevision { revision, changes } = self.revision;
        let Some((after, mut passed)) = self.in_index.take() else { return Ok(()) };
        if let Some(key) = keys.single() {
            let newest = index::newest(view, key, revision)?;
            if let Some(meta) = newest {
                self.include(meta.rev);
            }
            return Ok(());
        }
        let IndexRange { low, high } = IndexRange::new(keys);
        let low =
            if after.is_empty() { Bound::Included(&low[..]) } else { Bound::Excluded(&after[..]) };
        let range = (low, high.as_deref().map_or(Bound::Unbounded, Bound::Excluded));
        let mut result = Ok(());
        view.scan(IDX, range, Direction::Forward, &mut |key, value| {
            result = self.note(key, value);
            passed += 1;
            budget.spend_steps(1);
            if passed >= changes {
                self.subs = 0..changes;
            } else if budget.is_spent() {
                self.in_index = Some((key.to_vec(), passed));
            } else if result.is_ok() {
                return ControlFlow::Continue(());
            }
            ControlFlow::Break(())
        })?;
        result
    }

    fn note(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        let (prefix, main) = schema::parse_index_key(key)?;
        if main == self.revision.revision {
            let meta = KeyMeta::decode(main, value);
            self.include(meta.ok_or_else(|| schema::malformed(IDX, "key metadata", prefix))?.rev);
        }
        Ok(())
    }

    fn include(&mut self, Rev { main, sub }: Rev) {
        if main == self.revision.revision {
            let start = if self.subs.is_empty() { sub } else { self.subs.start.min(sub) };
            self.subs = start..self.subs.end.max(sub.saturating_add(1));
        }
    }
}
