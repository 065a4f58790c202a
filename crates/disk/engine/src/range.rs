//! Half-open ranges of one table's keys.

use std::ops::Bound;

use crate::{KeyBounds, Table};

/// The keys of one table from `start` up to, but without, `end`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableRange {
    /// The table.
    pub table: Table,
    /// The first key.
    pub start: Vec<u8>,
    /// The first key behind the range; `None` for the rest of the table.
    pub end: Option<Vec<u8>>,
}

impl TableRange {
    /// All keys of `table`.
    pub fn all(table: Table) -> Self {
        Self { table, start: Vec::new(), end: None }
    }

    /// The range as the argument of a scan.
    pub fn bounds(&self) -> KeyBounds<'_> {
        let end = self.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        (Bound::Included(&self.start), end)
    }

    /// Whether `key` lies before the end.
    pub fn ends_after(&self, key: &[u8]) -> bool {
        self.end.as_deref().is_none_or(|end| key < end)
    }

    /// Whether it has no key.
    pub fn is_empty(&self) -> bool {
        !self.ends_after(&self.start)
    }

    /// Whether `key`, of the same table, lies in it.
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.ends_after(key)
    }

    /// Whether all of `other` lies in it.
    pub fn covers(&self, other: &Self) -> bool {
        let reaches = |end| other.end.as_ref().is_some_and(|other| other <= end);
        self.table == other.table
            && self.start <= other.start
            && self.end.as_ref().is_none_or(reaches)
    }
}
