//! A store's own writes to the ranges that it is fetching.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_engine::{Batch, Table, TableRange};

use super::ROW_OVERHEAD_BYTES;
use crate::Applied;

/// The most bytes of writes that are kept. Beyond it the ranges are asked for anew.
const JOURNAL_BYTES_MAX: usize = 16 << 20;

/// A write without a value is a removal.
type Writes = BTreeMap<(Table, Bytes), Option<Bytes>>;

/// The last write to each key of some ranges since an applied entry.
#[derive(Debug)]
pub(crate) struct Journal {
    pub(super) since: Applied,
    /// The compacted revision at that entry.
    pub(super) compacted: i64,
    ranges: Vec<TableRange>,
    writes: Writes,
    bytes: usize,
}

impl Journal {
    pub(super) fn new(since: Applied, compacted: i64, ranges: Vec<TableRange>) -> Self {
        Self { since, compacted, ranges, writes: Writes::new(), bytes: 0 }
    }

    pub(super) fn covers(&self, range: &TableRange) -> bool {
        self.ranges.iter().any(|own| own.covers(range))
    }

    /// The writes of `batch` to its ranges.
    #[cold]
    pub(crate) fn select(&self, batch: &Batch) -> Writes {
        let mut writes = Writes::new();
        for range in &self.ranges {
            for (key, value) in batch.writes(range.table).filter(|(key, _)| range.contains(key)) {
                let key = (range.table, Bytes::copy_from_slice(key));
                writes.insert(key, value.map(Bytes::copy_from_slice));
            }
        }
        writes
    }

    /// Adds writes that were committed; `None` if they are too many.
    #[cold]
    pub(crate) fn with(mut self: Box<Self>, writes: Writes) -> Option<Box<Self>> {
        for ((table, key), value) in writes {
            self.bytes += key.len() + value.as_ref().map_or(0, Bytes::len) + ROW_OVERHEAD_BYTES;
            self.writes.insert((table, key), value);
        }
        (self.bytes <= JOURNAL_BYTES_MAX).then_some(self)
    }

    /// Writes its part in `range` over `rows`.
    pub(super) fn replay(&self, range: &TableRange, rows: &mut BTreeMap<Bytes, Bytes>) {
        for ((table, key), value) in &self.writes {
            if *table == range.table && range.contains(key) {
                match value {
                    Some(value) => rows.insert(key.clone(), value.clone()),
                    None => rows.remove(key),
                };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::{IDX, REV};

    #[test]
    fn journal_ends_at_its_limit() {
        let ranges = vec![TableRange::all(REV)];
        let journal = Box::new(Journal::new(Applied::default(), 0, ranges));
        let mut batch = Batch::new();
        for table in [REV, IDX] {
            batch.put(table, b"key", vec![0; JOURNAL_BYTES_MAX / 2]);
        }
        let writes = journal.select(&batch);
        let journal = journal.with(writes.clone()).unwrap();
        assert!(journal.with(writes).is_none());
    }
}
