//! The reply to a transaction whose ranges are too large to read on the apply thread.
//!
//! The transaction is applied by then, so its client must get the response. The ranges are read
//! afterwards, in slices, from the view of the commit. A key changes at most once in a revision,
//! so hiding the later sub revisions shows the state that each range saw.

use std::{ops::ControlFlow, sync::Arc};

use bytes::Bytes;
use prost::Message;
use quorate_engine::{Direction, Error, KeyBounds, Table, View, Visitor, WriteVisitor};
use quorate_etcd_proto::{
    etcdserverpb::{self as pb, response_op::Response},
    mvccpb::KeyValue,
};

use crate::{
    Budget, ReadError,
    mvcc::read_view::ReadView,
    read::range::RangeWork,
    schema::{self, IDX, KeyMeta, Rev},
};

/// A range, and its place among the changes of its transaction.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct PlacedRange {
    pub(crate) request: pb::RangeRequest,
    /// The current revision as it saw it.
    pub(crate) revision: i64,
    /// The first change that it did not see.
    pub(crate) next: Rev,
}

/// An applied transaction's response without its ranges, and the state to read them from.
#[derive(Clone, Debug)]
pub struct CutReply {
    response: Arc<pb::TxnResponse>,
    ranges: Arc<[PlacedRange]>,
    view: Arc<dyn View>,
}

impl PartialEq for CutReply {
    fn eq(&self, other: &Self) -> bool {
        self.response == other.response && self.ranges == other.ranges
    }
}

impl CutReply {
    /// `view` is that of the transaction's commit, which no purge has followed yet.
    pub(crate) fn new(
        mut response: pb::TxnResponse,
        ranges: Vec<PlacedRange>,
        view: Arc<dyn View>,
    ) -> Self {
        // The reply may have to wait for memory, so it gives up the ranges that did fit.
        fill(&mut response, &mut std::iter::empty());
        Self { response: Arc::new(response), ranges: ranges.into(), view }
    }

    /// The approximate size of the requests for ranges and of all other responses, in bytes.
    pub fn held_bytes(&self) -> usize {
        let bytes = |range: &PlacedRange| size_of::<PlacedRange>() + range.request.encoded_len();
        self.response.encoded_len() + self.ranges.iter().map(bytes).sum::<usize>()
    }

    /// Begins to read the ranges.
    pub fn complete(&self) -> LongReply {
        LongReply { cut: self.clone(), range: None, responses: Vec::new(), bytes: 0 }
    }
}

/// Completes a [`CutReply`], slice by slice.
#[derive(Debug)]
pub struct LongReply {
    cut: CutReply,
    /// The range in progress, and its pairs so far.
    range: Option<(RangeWork, Vec<KeyValue>)>,
    responses: Vec<pb::RangeResponse>,
    /// The size of `responses` in bytes.
    bytes: usize,
}

impl LongReply {
    /// Continues within `budget`. Returns the response once it is complete.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn advance(&mut self, budget: &mut Budget) -> Result<Option<pb::TxnResponse>, ReadError> {
        while let Some(range) = self.cut.ranges.get(self.responses.len()) {
            if budget.is_spent() {
                return Ok(None);
            }
            let view = &Before { view: &*self.cut.view, next: range.next };
            // Apply has checked the range against the compacted revision of its time.
            let read_view = ReadView {
                view,
                revision: range.revision,
                compact_revision: -1,
                counts: None,
                pages: None,
                resident: None,
            };
            let (mut work, mut kvs) = match self.range.take() {
                Some(begun) => begun,
                None => (RangeWork::new(&read_view, &range.request)?, Vec::new()),
            };
            let Some(end) = work.advance(&read_view, budget, &mut kvs)? else {
                self.range = Some((work, kvs));
                return Ok(None);
            };
            self.bytes += work.bytes();
            self.responses.push(pb::RangeResponse { kvs, ..end });
        }
        let mut response = pb::TxnResponse::clone(&self.cut.response);
        fill(&mut response, &mut self.responses.drain(..));
        Ok(Some(response))
    }

    /// The approximate size of the ranges so far, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.bytes + self.range.as_ref().map_or(0, |(work, _)| work.bytes())
    }
}

/// Replaces the responses to ranges, in the order in which they ran.
fn fill(txn: &mut pb::TxnResponse, ranges: &mut dyn Iterator<Item = pb::RangeResponse>) {
    for op in &mut txn.responses {
        match &mut op.response {
            Some(Response::ResponseRange(range)) => *range = ranges.next().unwrap_or_default(),
            Some(Response::ResponseTxn(nested)) => fill(nested, ranges),
            Some(Response::ResponsePut(_) | Response::ResponseDeleteRange(_)) | None => {}
        }
    }
}

/// A view whose index lacks the changes of one revision from `next` on.
#[derive(Debug)]
struct Before<'a> {
    view: &'a dyn View,
    next: Rev,
}

impl Before<'_> {
    /// A malformed entry stays, for the scan to report.
    fn hides(&self, table: Table, key: &[u8], value: &[u8]) -> bool {
        table == IDX
            && schema::parse_index_key(key).is_ok_and(|(_, main)| main == self.next.main)
            && KeyMeta::decode(self.next.main, value).is_some_and(|meta| meta.rev >= self.next)
    }
}

impl View for Before<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Error> {
        Ok(self.view.get(table, key)?.filter(|value| !self.hides(table, key, value)))
    }

    fn scan(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        self.scan_with_removals(table, range, direction, &mut |key, value| {
            value.map_or(ControlFlow::Continue(()), |value| visit(key, value))
        })
    }

    fn scan_with_removals(
        &self,
        table: Table,
        range: KeyBounds<'_>,
        direction: Direction,
        visit: &mut WriteVisitor<'_>,
    ) -> Result<(), Error> {
        self.view.scan_with_removals(table, range, direction, &mut |key, value| {
            visit(key, value.filter(|value| !self.hides(table, key, value)))
        })
    }
}
