//! Asks for the rows of damaged ranges, checks the answers, and writes them to the engine.

use std::{cmp::Ordering, collections::BTreeMap};

use bytes::Bytes;
use quorate_engine::{Batch, Table, TableRange};

use super::{Journal, ROWS_PAGE_BYTES, Row, Rows, RowsRequest, cut, source::first_key_after};
use crate::{
    Error, Store, TABLES,
    mvcc::{index, read_view::decode_pair},
    purge,
    schema::{self, IDX, KeyMeta, META, REV, STATE_KEY},
};

/// The most ranges that are asked for at a time.
const RANGES_MAX: usize = 64;

/// What became of a page of rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Patched {
    /// It has replaced its range, durably.
    Done,
    /// It is of use once the store has applied as much as the page's source.
    Early,
    /// It is too old for this store, which must ask again.
    Outdated,
    /// It does not fit the request or this store's history, for this reason.
    Refused(&'static str),
}

impl Store {
    /// Repairs damage in the engine's own records, which needs no peer. Returns whether there was
    /// any.
    ///
    /// # Errors
    /// [`Error::Engine`], which is fatal.
    pub fn repair_engine_records(&mut self) -> Result<bool, Error> {
        let mut damaged = self.writer.view.damaged_ranges().into_iter();
        let Some(range) = damaged.find(|it| !it.table.is_among(&TABLES)) else { return Ok(false) };
        self.writer.replace(&range, Batch::new()).map(|()| true)
    }

    /// The questions for the ranges that are known to be damaged, the index first: a page of the
    /// history is checked against it. From now on the store keeps its writes to these ranges.
    pub fn request_rows(&mut self) -> Vec<RowsRequest> {
        let compacted = self.state.compact_revision;
        let damaged = self.writer.view.damaged_ranges().into_iter();
        let damaged = damaged.filter(|range| range.table.is_among(&TABLES));
        let mut ranges: Vec<_> = damaged.map(|range| cut::widen(range, compacted)).collect();
        ranges.sort_by_key(|range| range.table != IDX);
        ranges.truncate(RANGES_MAX);
        // An older journal is kept, so that a peer that always lags reaches its entry in the end.
        let old = self.writer.journal.take();
        let old = old.filter(|it| it.compacted == compacted && ranges.iter().all(|r| it.covers(r)));
        let new = || Box::new(Journal::new(self.state.applied, compacted, ranges.clone()));
        let journal = old.unwrap_or_else(new);
        let since = journal.since;
        self.writer.journal = (!ranges.is_empty()).then_some(journal);
        let request = |range: TableRange| RowsRequest {
            table: range.table.0.to_owned(),
            start: range.start,
            end: range.end,
            applied_index: since.index,
            applied_term: since.term,
            compact_revision: compacted,
        };
        ranges.into_iter().map(request).collect()
    }

    /// Replaces the range of `page`, the answer to `request`, unless the outcome says otherwise.
    /// The entries after the applied one and up to `unchanged_until` are known to have no command.
    ///
    /// # Errors
    /// [`Error::Engine`]: the index is damaged where the page is checked against it, which changes
    /// nothing; or the engine failed, which is fatal.
    pub fn patch(
        &mut self,
        request: &RowsRequest,
        page: &Rows,
        unchanged_until: u64,
    ) -> Result<Patched, Error> {
        let compacted = request.compact_revision;
        let range = match checked_range(request, page) {
            Ok(range) => range,
            Err(why) => return Ok(Patched::Refused(why)),
        };
        let is_history = range.table == REV || range.table == IDX;
        let is_current = |journal: &&Journal| {
            journal.since.index == request.applied_index
                && journal.covers(&range)
                && !self.needs_snapshot()
                && !(is_history && self.state.purge_target > compacted.max(0))
        };
        let Some(journal) = self.writer.journal.as_deref().filter(is_current) else {
            return Ok(Patched::Outdated);
        };
        let is_ahead = page.applied_index > self.state.applied.index.max(unchanged_until);
        if let Some(outcome) = self.check_position(request, page, &range, is_ahead) {
            return Ok(outcome);
        }
        // A standby that loads its base has rows above its revision, and takes no later state's.
        let revision = if is_ahead { self.state.revision } else { i64::MAX };
        let mut rows = BTreeMap::new();
        for row in &page.rows {
            match self.judge(range.table, compacted, revision, row)? {
                Verdict::Keep => drop(rows.insert(row.key.clone(), row.value.clone())),
                Verdict::Drop => {}
                Verdict::Foreign => return Ok(Patched::Refused("a row is not of this history")),
            }
        }
        journal.replay(&range, &mut rows);
        self.write_patch(&range, &rows, is_history.then_some(compacted))?;
        Ok(Patched::Done)
    }

    /// The outcome for a page whose state is too far from this one.
    fn check_position(
        &self,
        request: &RowsRequest,
        page: &Rows,
        range: &TableRange,
        is_ahead: bool,
    ) -> Option<Patched> {
        let behind = page.applied_index.cmp(&self.state.applied.index).min(Ordering::Equal);
        let order = if is_ahead { Ordering::Greater } else { behind };
        let only_grows = !page.may_rewrite_history && !self.reader().may_rewrite_history();
        let revisions = page.revision.cmp(&self.state.revision);
        if revisions != Ordering::Equal && revisions != order && (only_grows || order.is_eq()) {
            return Some(Patched::Refused("its revision contradicts its applied index"));
        }
        if page.applied_index < request.applied_index {
            let is_past = range.table == REV && !range.ends_after(&first_key_after(page.revision));
            if !is_past {
                return Some(Patched::Refused("its state is too old"));
            }
            return (!only_grows).then_some(Patched::Outdated);
        }
        let is_history = range.table == REV || range.table == IDX;
        (is_ahead && !(is_history && only_grows)).then_some(Patched::Early)
    }

    /// Changes above `revision` are dropped.
    fn judge(
        &self,
        table: Table,
        compacted: i64,
        revision: i64,
        row: &Row,
    ) -> Result<Verdict, Error> {
        let Row { key, value } = row;
        if table == IDX {
            let parsed = schema::parse_index_key(key).ok();
            return Ok(match parsed.and_then(|(_, main)| KeyMeta::decode(main, value)) {
                Some(meta) if meta.rev.main > revision => Verdict::Drop,
                Some(_) => Verdict::Keep,
                None => Verdict::Foreign,
            });
        }
        if table != REV {
            return Ok(Verdict::Keep);
        }
        let (Ok((rev, tombstone)), Ok(pair)) =
            (schema::parse_rev_key(key), decode_pair(key, value.clone()))
        else {
            return Ok(Verdict::Foreign);
        };
        if rev.main > revision {
            return Ok(Verdict::Drop);
        }
        let own = index::newest(&*self.writer.view, &pair.key, rev.main)?;
        let sent = KeyMeta::of_pair(rev, tombstone, &pair);
        Ok(match own.filter(|own| own.rev == rev) {
            Some(own) if own.describes_same_change(&sent) => Verdict::Keep,
            // This member has purged it.
            None if rev.main < compacted => Verdict::Drop,
            Some(_) | None => Verdict::Foreign,
        })
    }

    /// Rows of the history come with the `compacted` revision up to which they may be purged.
    fn write_patch(
        &mut self,
        range: &TableRange,
        rows: &BTreeMap<Bytes, Bytes>,
        compacted: Option<i64>,
    ) -> Result<(), Error> {
        let mut state = self.state;
        if let Some(compacted) = compacted.filter(|it| *it > 0 && purge::is_due(&state)) {
            purge::begin_reconciling(&mut state, compacted);
        }
        let mut batch = Batch::new();
        for (key, value) in rows {
            batch.put(range.table, key, value);
        }
        // The peer's record would have the peer's applied entry, and the position of its purge.
        batch.put(META, STATE_KEY, state.encode());
        self.writer.replace(range, batch)?;
        self.state = state;
        self.purge = purge::Purge::default();
        Ok(())
    }
}

/// Whether a peer's row belongs into this state.
enum Verdict {
    Keep,
    Drop,
    /// It contradicts this state.
    Foreign,
}

/// The range of `page`, if it has the shape of an answer to `request`.
fn checked_range(request: &RowsRequest, page: &Rows) -> Result<TableRange, &'static str> {
    let asked = request.range().ok_or("its table is unknown")?;
    let range = TableRange { table: asked.table, start: page.start.clone(), end: page.end.clone() };
    let is_uncut = cut::narrow(range.clone(), request.compact_revision) == range;
    if range.is_empty() || !asked.covers(&range) || !is_uncut {
        return Err("it is for another range");
    }
    let is_sorted = page.rows.is_sorted_by(|one, next| one.key < next.key);
    if !is_sorted || !page.rows.iter().all(|row| range.contains(&row.key)) {
        return Err("its rows are out of order, or outside its range");
    }
    Ok(range)
}

impl Rows {
    /// Whether it is no larger than a peer's page may be.
    pub fn is_page(&self) -> bool {
        let before_last = self.rows.iter().rev().skip(1);
        before_last.map(Row::page_bytes).sum::<usize>() < ROWS_PAGE_BYTES
    }
}
