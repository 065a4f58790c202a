//! Finds the revision of a time by bisection over the authors' times.
//!
//! Those are from several members' clocks, so they ascend only to within the clocks' difference and
//! a request's wait. The result is a revision from the time or before it, whose successor is later.

use std::ops::ControlFlow;

use crate::{
    Error, ReadError, Reader,
    command::author,
    mvcc::{history, index, read_view::decode_pair},
    schema,
};

/// The state at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dated {
    /// It can be read.
    Known {
        /// The newest revision at that time.
        revision: i64,
        /// When that was made; 0 for the empty first one.
        time_ms: u64,
    },
    /// It is older than all that compaction has left.
    Compacted {
        /// The time of the oldest revision, if it has one.
        oldest_ms: Option<u64>,
    },
    /// The revision that would decide has no time.
    Unknown {
        /// That revision.
        revision: i64,
    },
}

/// A revision, with its time if it has one.
type Probe = (i64, Option<u64>);

impl Reader {
    /// The revision that was the newest at `time_ms`. It takes two lookups for each bit of the
    /// number of revisions.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn revision_at(&self, time_ms: u64) -> Result<Dated, ReadError> {
        let oldest = self.compact_revision().max(1);
        let mut low = oldest;
        let mut high = self.revision();
        let mut found = None;
        while low <= high {
            let middle = low + (high - low) / 2;
            // Revisions without a time are usually the oldest.
            match self.first_from(middle, high)? {
                Some(probe @ (revision, time)) if time.is_none_or(|it| it <= time_ms) => {
                    (found, low) = (Some(probe), revision.saturating_add(1));
                }
                Some(_) | None => high = middle - 1,
            }
        }
        Ok(match found {
            Some((revision, Some(time_ms))) => Dated::Known { revision, time_ms },
            Some((revision, None)) => Dated::Unknown { revision },
            None if oldest == 1 => Dated::Known { revision: 1, time_ms: 0 },
            None => {
                let first = self.first_from(oldest, oldest)?;
                Dated::Compacted { oldest_ms: first.and_then(|(_, time)| time) }
            }
        })
    }

    /// The first revision of `first..=last` that has a change.
    fn first_from(&self, first: i64, last: i64) -> Result<Option<Probe>, Error> {
        let view = &**self.view();
        let mut change = None;
        history::scan(view, first, last, &mut |rev, _, row_key, pair| {
            change = Some((rev.main, decode_pair(row_key, pair)?.key));
            Ok(ControlFlow::Break(()))
        })?;
        let Some((revision, key)) = change else { return Ok(None) };
        let read = |_: &[u8], entry: &[u8]| Ok(author::decode(schema::author_in(entry)));
        let author = index::newest_entry(view, &key, revision, read)?.flatten();
        Ok(Some((revision, author.map(|it| it.time_ms))))
    }
}
