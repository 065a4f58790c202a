//! Reads the rows that a request asks for.

use std::{collections::BTreeMap, ops::ControlFlow};

use bytes::Bytes;
use quorate_engine::{Direction, TableRange, View};

use super::{
    Loaded, NoRows, ROWS_PAGE_BYTES, Row, Rows, RowsRequest,
    cut::{self, Survivors},
};
use crate::{
    Error, Reader,
    mvcc::{history, read_view::decode_pair},
    purge,
    schema::{self, IDX, KeyMeta, REV, Rev},
};

/// The most blocks that one answer finds damaged before it gives up.
const SCANS_MAX: usize = 4;
/// The most bytes of the index that one pass over the history rebuilds.
const REBUILT_BYTES_MAX: usize = 32 << 20;

impl Reader {
    /// A page from the first part of the requested range that this state can read.
    ///
    /// # Errors
    /// It has no such rows.
    pub fn rows(&self, request: &RowsRequest) -> Result<Rows, NoRows> {
        let range = self.servable(request)?;
        let compacted = request.compact_revision;
        // A scan that fails adds to the known damage, which the next one avoids.
        for _ in 0..SCANS_MAX {
            let parts = without(&range, &self.view().damaged_ranges()).into_iter();
            let mut parts = parts.map(|part| cut::narrow(part, compacted));
            let part = parts.find(|part| !part.is_empty()).ok_or(NoRows::Unreadable)?;
            if let Ok(page) = read_page(&**self.view(), part, compacted) {
                return Ok(self.answer(page));
            }
        }
        Err(NoRows::Unreadable)
    }

    /// The rows for this member's own request, without a peer. A sector may be readable again, and
    /// the index follows from the history, except for the authors of its changes. That reads the
    /// whole history.
    ///
    /// # Errors
    /// Neither way works.
    pub fn own_rows(&self, request: &RowsRequest) -> Result<Rows, NoRows> {
        let range = self.servable(request)?;
        let view = &**self.view();
        let compacted = request.compact_revision;
        if let Ok(page) = read_page(view, range.clone(), compacted) {
            return Ok(self.answer(page));
        }
        // After an earlier repair, the history may have a put and lack the deletion behind it.
        let is_whole = !purge::is_reconciling(self.state())
            && view.damaged_ranges().iter().all(|damaged| damaged.table != REV);
        let page = (range.table == IDX && is_whole)
            .then(|| rebuild_index(view, range, compacted, REBUILT_BYTES_MAX));
        let page = page.and_then(Result::ok).filter(|page| !page.range.is_empty());
        Ok(self.answer(page.ok_or(NoRows::Unreadable)?))
    }

    /// The part of the requested range in which this state's rows are of use to the caller.
    fn servable(&self, request: &RowsRequest) -> Result<TableRange, NoRows> {
        let range = request.range().filter(|_| self.layers.loaded != Loaded::Nothing);
        let mut range = range.filter(|it| !it.is_empty()).ok_or(NoRows::Unreadable)?;
        let is_history = range.table == REV || range.table == IDX;
        if is_history && self.state().purge_target > request.compact_revision.max(0) {
            return Err(NoRows::Purged);
        }
        if self.applied().index < request.applied_index {
            if range.table != REV || self.may_rewrite_history() {
                return Err(NoRows::Behind);
            }
            let next = first_key_after(self.revision());
            if range.ends_after(&next) {
                range.end = Some(next);
            }
        }
        if range.is_empty() { Err(NoRows::Behind) } else { Ok(range) }
    }

    fn answer(&self, page: Page) -> Rows {
        Rows {
            start: page.range.start,
            end: page.range.end,
            applied_index: self.applied().index,
            revision: self.revision(),
            may_rewrite_history: self.may_rewrite_history(),
            rows: page.rows,
        }
    }
}

/// The least key of the history behind `revision`.
pub(super) fn first_key_after(revision: i64) -> Vec<u8> {
    schema::rev_key(Rev { main: revision.saturating_add(1), sub: 0 }, false).to_vec()
}

/// All rows of a range.
struct Page {
    range: TableRange,
    rows: Vec<Row>,
}

/// The parts of `range` outside of `damaged`, in which each table's ranges ascend.
fn without(range: &TableRange, damaged: &[TableRange]) -> Vec<TableRange> {
    let mut parts = Vec::new();
    let mut rest = range.clone();
    for hole in damaged.iter().filter(|it| it.table == range.table && range.ends_after(&it.start)) {
        parts.push(TableRange { end: Some(hole.start.clone()), ..rest.clone() });
        let Some(end) = &hole.end else { return parts };
        rest.start = rest.start.max(end.clone());
    }
    parts.push(rest);
    parts
}

/// Reads `range` from its start until a page is full.
fn read_page(view: &dyn View, range: TableRange, compacted: i64) -> Result<Page, Error> {
    let mut survivors = (range.table == IDX).then(|| Survivors::new(compacted));
    let mut rows = Vec::new();
    let mut bytes = 0;
    let mut next = None;
    view.scan(range.table, range.bounds(), Direction::Forward, &mut |key, value| {
        if survivors.as_mut().is_some_and(|survivors| !survivors.keeps(key, value)) {
            return ControlFlow::Continue(());
        }
        if bytes >= ROWS_PAGE_BYTES {
            next = Some(key.to_vec());
            return ControlFlow::Break(());
        }
        let row = Row { key: Bytes::copy_from_slice(key), value: Bytes::copy_from_slice(value) };
        bytes += row.page_bytes();
        rows.push(row);
        ControlFlow::Continue(())
    })?;
    // A tail has one survivor at most, so the tail of `next` has none in the page.
    let range = cut::narrow(TableRange { end: next.or(range.end), ..range }, compacted);
    Ok(Page { range, rows })
}

/// The index's rows in `range`, or in its first part, as they follow from the history.
fn rebuild_index(
    view: &dyn View,
    mut range: TableRange,
    compacted: i64,
    bytes_max: usize,
) -> Result<Page, Error> {
    let mut entries = BTreeMap::new();
    let mut bytes = 0;
    history::scan_from(view, Rev::default(), i64::MAX, &mut |rev, tombstone, key, value| {
        let pair = decode_pair(key, value)?;
        let key = schema::index_key(schema::index_prefix(&pair.key), rev.main);
        if range.contains(&key) {
            let value = KeyMeta::of_pair(rev, tombstone, &pair).encode().into();
            let row = Row { key: key.into(), value };
            bytes += row.page_bytes();
            entries.insert(row.key.clone(), row);
        }
        while bytes > bytes_max
            && let Some((last, row)) = entries.pop_last()
        {
            bytes -= row.page_bytes();
            range.end = Some(last.to_vec());
        }
        Ok(ControlFlow::Continue(()))
    })?;
    let range = cut::narrow(range, compacted);
    let mut survivors = Survivors::new(compacted);
    let counts = |row: &Row| range.contains(&row.key) && survivors.keeps(&row.key, &row.value);
    let rows = entries.into_values().filter(counts).collect();
    Ok(Page { range, rows })
}

#[cfg(test)]
mod tests {
    use quorate_engine::{Durability, MemoryEngine};
    use quorate_etcd_proto::etcdserverpb::PutRequest;

    use super::*;
    use crate::{Command, Committed, Store};

    #[test]
    fn rebuilt_index_ends_at_its_limit() {
        let mut store = Store::open(Box::new(MemoryEngine::new())).unwrap();
        for (index, key) in (1..).zip(["d", "a", "c", "e", "b"]) {
            let put = Command::Put(PutRequest { key: key.into(), ..Default::default() }).encode();
            let entry = Committed { index, term: 1, command: Some(&put), reply_bytes_max: 0 };
            store.apply(&[entry], Durability::Relaxed).unwrap();
        }
        let reader = store.reader();
        let rebuilt = rebuild_index(&**reader.view(), TableRange::all(IDX), 0, 80).unwrap();
        assert_eq!(rebuilt.rows.len(), 2);
        assert_eq!(rebuilt.rows, read_page(&**reader.view(), rebuilt.range, 0).unwrap().rows);
    }
}
