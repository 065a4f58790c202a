//! Where a range of the index may begin and end, and which of its rows count.
//!
//! A key's *tail* is its versions up to the compacted revision. Members have purged different parts
//! of it, and a tail made of two members' parts could lack a deletion and keep the put before it.
//! So no repair cuts through a tail, and each tail is sent as a finished purge leaves it.

use quorate_engine::TableRange;

use crate::schema::{self, IDX};

/// Moves the bounds outwards until they cut through no tail.
pub(super) fn widen(range: TableRange, compacted: i64) -> TableRange {
    let Bounds { start, end } = Bounds::of(&range, compacted);
    let start = start.map_or(range.start, |tail| tail.first);
    TableRange { start, end: end.map(|tail| tail.behind).or(range.end), ..range }
}

/// Moves the bounds inwards until they cut through no tail.
pub(super) fn narrow(range: TableRange, compacted: i64) -> TableRange {
    let Bounds { start, end } = Bounds::of(&range, compacted);
    let start = start.map_or(range.start, |tail| tail.behind);
    TableRange { start, end: end.map(|tail| tail.first).or(range.end), ..range }
}

/// The tails that the bounds of a range cut through.
struct Bounds {
    start: Option<Tail>,
    end: Option<Tail>,
}

impl Bounds {
    fn of(range: &TableRange, compacted: i64) -> Self {
        let has_tails = range.table == IDX && compacted > 0;
        let around = |bound: &[u8]| Tail::around(bound, compacted).filter(|_| has_tails);
        Self { start: around(&range.start), end: range.end.as_deref().and_then(around) }
    }
}

struct Tail {
    first: Vec<u8>,
    behind: Vec<u8>,
}

impl Tail {
    /// The tail with positions on both sides of `bound`, which need not be a key of the index.
    fn around(bound: &[u8], compacted: i64) -> Option<Self> {
        // An escaped key has no two zeros in a row, and does not end with one.
        let prefix = bound.get(..bound.windows(2).position(|pair| pair == [0, 0])? + 2)?;
        let first = schema::index_key(prefix.to_vec(), compacted);
        (*first < *bound).then(|| Self { first, behind: schema::behind(prefix.to_vec()) })
    }
}

/// Tells, for the rows of whole tails in the index's order, which a finished purge keeps.
pub(super) struct Survivors {
    compacted: i64,
    /// The prefix of the last key whose version at the compacted revision was seen.
    decided: Vec<u8>,
}

impl Survivors {
    pub(super) fn new(compacted: i64) -> Self {
        Self { compacted, decided: Vec::new() }
    }

    /// A malformed key is kept, for the receiver to refuse.
    pub(super) fn keeps(&mut self, key: &[u8], entry: &[u8]) -> bool {
        let Ok((prefix, main)) = schema::parse_index_key(key) else { return true };
        if main > self.compacted {
            return true;
        }
        if prefix == self.decided {
            return false;
        }
        prefix.clone_into(&mut self.decided);
        main == self.compacted || !schema::is_tombstone(entry)
    }
}
