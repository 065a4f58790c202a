//! An operator's questions about keys: who changed them, what the revision was at a time, and what
//! takes the space. All are answered from the index, in slices and in bounded memory.

mod changes;
mod dating;
#[cfg(test)]
mod tests;
mod usage;

use std::ops::{Bound, ControlFlow};

use quorate_engine::{Direction, View};

pub use self::{changes::LongHistory, dating::Dated, usage::LongUsage};
use crate::{
    Budget, Error,
    mvcc::index::{self, IndexRange},
    schema::{self, IDX, KeyMeta, REV},
};

/// One entry of the index.
pub(crate) struct Version<'a> {
    /// The part of the entry's key that all versions of the user's key share.
    pub(crate) prefix: &'a [u8],
    pub(crate) meta: KeyMeta,
    /// Empty if it is not known.
    author: &'a [u8],
    entry_bytes: usize,
}

impl Version<'_> {
    /// The size of its pair in the history.
    fn pair_bytes(&self, view: &dyn View) -> Result<usize, Error> {
        Ok(match self.meta.pair_bytes {
            // A deletion's pair is its key, with two bytes before it in place of the two behind.
            _ if self.meta.tombstone => self.prefix.len(),
            0 => view.get(REV, &self.meta.rev_key())?.map_or(0, |pair| pair.len()),
            known => known,
        })
    }
}

type VisitVersion<'a> = dyn FnMut(&Version<'_>, &mut Budget) -> Result<ControlFlow<()>, Error> + 'a;

/// A scan over all versions of a range: by key, and each key's newest first.
#[derive(Debug)]
pub(crate) struct Versions {
    /// `None` after the end.
    next: Option<Bound<Vec<u8>>>,
    high: Option<Vec<u8>>,
}

impl Versions {
    pub(crate) fn new(range: IndexRange) -> Self {
        Self { next: (!range.is_empty()).then_some(Bound::Included(range.low)), high: range.high }
    }

    /// Continues within `budget`. Returns whether the range has ended, or `visit` has ended it.
    pub(crate) fn advance(
        &mut self,
        view: &dyn View,
        budget: &mut Budget,
        visit: &mut VisitVersion<'_>,
    ) -> Result<bool, Error> {
        let Some(low) = self.next.take() else { return Ok(true) };
        let high = self.high.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut step = |key: &[u8], value: Option<&[u8]>| {
            budget.spend_steps(1);
            budget.spend_bytes(key.len());
            if let Some(value) = value {
                let (prefix, main) = schema::parse_index_key(key)?;
                let version = Version {
                    prefix,
                    meta: index::decode(prefix, main, value)?,
                    author: schema::author_in(value),
                    entry_bytes: key.len() + value.len(),
                };
                if visit(&version, budget)?.is_break() {
                    return Ok(ControlFlow::Break(None));
                }
            }
            let is_spent = budget.is_spent();
            Ok(if is_spent {
                ControlFlow::Break(Some(key.to_vec()))
            } else {
                ControlFlow::Continue(())
            })
        };
        let mut paused: Result<Option<Vec<u8>>, Error> = Ok(None);
        let range = (low.as_ref().map(Vec::as_slice), high);
        view.scan_with_removals(IDX, range, Direction::Forward, &mut |key, value| {
            paused = match step(key, value) {
                Ok(ControlFlow::Continue(())) => return ControlFlow::Continue(()),
                Ok(ControlFlow::Break(key)) => Ok(key),
                Err(error) => Err(error),
            };
            ControlFlow::Break(())
        })?;
        self.next = paused?.map(Bound::Excluded);
        Ok(self.next.is_none())
    }
}
