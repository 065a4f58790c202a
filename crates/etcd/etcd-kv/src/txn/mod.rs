//! Transactions: all comparisons first, then all checks, then all operations.
//!
//! Comparisons of nested transactions see the state before the whole transaction, too. Nothing is
//! written before everything that could be refused has been checked
//! (etcd-semantics#txn-checked-first), so a transaction never stops half-way. Inside it, an
//! operation sees what earlier ones did (etcd-semantics#txn-sees-itself); an explicit older
//! revision is still the old data (etcd-semantics#txn-old-revision).
//!
//! Source: etcd `server/etcdserver/txn/txn.go`.

mod compare;

use quorate_etcd_proto::{
    etcdserverpb::{self as pb, request_op::Request, response_op::Response},
    mvccpb::KeyValue,
};

use self::compare::CompareWork;
use crate::{
    Budget, Error, KeyRange, Operations, ReadError, RequestError,
    apply::change::Change,
    check::{self, coverage::Coverage},
    mvcc::{
        index::IndexRange,
        read_view::{self, ReadView},
    },
    read::range::RangeWork,
};

/// The branch that each nested transaction takes, in the order in which they begin.
type Path = Vec<bool>;

/// Serves a read-only transaction without a budget.
pub(crate) fn read(
    read_view: &ReadView<'_>,
    request: &pb::TxnRequest,
) -> Result<pb::TxnResponse, ReadError> {
    let mut work = ReadWork::new(request)?;
    loop {
        if let Some(response) = work.advance(read_view, &mut Budget::unlimited())? {
            return Ok(response);
        }
    }
}

/// A read-only transaction that runs slice by slice. Every call must see the same view.
#[derive(Debug)]
pub(crate) struct ReadWork {
    request: pb::TxnRequest,
    compares: CompareWork,
    succeeded: Option<bool>,
    /// The range in progress, and its pairs so far.
    range: Option<(RangeWork, Vec<KeyValue>)>,
    responses: Vec<pb::ResponseOp>,
    /// The size of `responses` in bytes.
    bytes: usize,
}

impl ReadWork {
    /// Starts the transaction.
    pub(crate) fn new(request: &pb::TxnRequest) -> Result<Self, RequestError> {
        if !check::is_read_only(request) {
            return Err(RequestError::NotReadOnly);
        }
        check::txn(request, usize::MAX)?;
        Ok(Self {
            request: request.clone(),
            compares: CompareWork::default(),
            succeeded: None,
            range: None,
            responses: Vec::new(),
            bytes: 0,
        })
    }

    /// Continues within `budget`. Returns the response once it is complete.
    pub(crate) fn advance(
        &mut self,
        read_view: &ReadView<'_>,
        budget: &mut Budget,
    ) -> Result<Option<pb::TxnResponse>, ReadError> {
        if self.succeeded.is_none() {
            self.succeeded = self.compares.advance(read_view, &self.request.compare, budget)?;
        }
        let Some(succeeded) = self.succeeded else { return Ok(None) };
        while let Some(op) = branch(&self.request, succeeded).get(self.responses.len()) {
            if budget.is_spent() {
                return Ok(None);
            }
            let Some(Request::RequestRange(op)) = &op.request else {
                return Err(RequestError::NotReadOnly.into());
            };
            if self.range.is_none() {
                check_revision(read_view, op.revision)?;
            }
            let (work, kvs) = if let Some(range) = &mut self.range {
                range
            } else {
                self.range.insert((RangeWork::new(read_view, op)?, Vec::new()))
            };
            let Some(end) = work.advance(read_view, budget, kvs)? else { return Ok(None) };
            self.bytes += work.bytes();
            let kvs = std::mem::take(kvs);
            self.range = None;
            self.responses.push(respond(Response::ResponseRange(pb::RangeResponse { kvs, ..end })));
        }
        let responses = std::mem::take(&mut self.responses);
        let header = Some(read_view::header(read_view.revision));
        Ok(Some(pb::TxnResponse { header, succeeded, responses }))
    }

    /// The approximate size of the response so far, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes + self.range.as_ref().map_or(0, |(work, _)| work.bytes())
    }
}

/// Runs a transaction whose form has been checked, and takes the operations that run out of it.
pub(crate) fn write(
    change: &mut Change<'_>,
    request: &mut pb::TxnRequest,
) -> Result<pb::TxnResponse, ReadError> {
    let succeeded = compare::all_hold(change, &request.compare)?;
    change.is_swap = !request.compare.is_empty();
    let mut nested = Path::new();
    choose(change, branch(request, succeeded), &mut nested)?;
    let path = || std::iter::once(succeeded).chain(nested.iter().copied());
    check_ops(change, request, &mut path())?;
    change.check_room(|| {
        let mut written = Coverage::new();
        add_written(request, &mut path(), &mut written);
        written.into_segments().filter_map(|it| IndexRange::between(it.from, it.to)).collect()
    })?;
    change.operations = Operations::of_txn(request, &mut path());
    let mut response = run(change, request, &mut path())?;
    response.header = Some(read_view::header(change.revision()));
    Ok(response)
}

/// Chooses the branches of the transactions among `ops`.
fn choose(change: &Change<'_>, ops: &[pb::RequestOp], path: &mut Path) -> Result<(), Error> {
    for op in ops {
        if let Some(Request::RequestTxn(nested)) = &op.request {
            let succeeded = compare::all_hold(change, &nested.compare)?;
            path.push(succeeded);
            choose(change, branch(nested, succeeded), path)?;
        }
    }
    Ok(())
}

fn branch(request: &pb::TxnRequest, succeeded: bool) -> &[pb::RequestOp] {
    if succeeded { &request.success } else { &request.failure }
}

/// Checks the operations that will run, in order. All checks, including those of range revisions,
/// use the state before the transaction, whatever it will write.
fn check_ops(
    change: &mut Change<'_>,
    request: &pb::TxnRequest,
    path: &mut dyn Iterator<Item = bool>,
) -> Result<(), ReadError> {
    for op in branch(request, path.next().unwrap_or_default()) {
        match &op.request {
            Some(Request::RequestTxn(nested)) => check_ops(change, nested, path)?,
            Some(Request::RequestPut(put)) => {
                change.check_put(put)?;
            }
            Some(Request::RequestRange(range)) => {
                check_revision(&change.read_view(), range.revision)?;
            }
            Some(Request::RequestDeleteRange(_)) | None => {}
        }
    }
    Ok(())
}

/// Adds the keys of the puts and deletions that will run.
fn add_written<'a>(
    request: &'a pb::TxnRequest,
    path: &mut dyn Iterator<Item = bool>,
    written: &mut Coverage<&'a [u8], 1>,
) {
    for op in branch(request, path.next().unwrap_or_default()) {
        match &op.request {
            Some(Request::RequestTxn(nested)) => add_written(nested, path, written),
            Some(Request::RequestPut(put)) => written.add(KeyRange::new(&put.key, &[]), [1]),
            Some(Request::RequestDeleteRange(delete)) => {
                written.add(KeyRange::new(&delete.key, &delete.range_end), [1]);
            }
            Some(Request::RequestRange(_)) | None => {}
        }
    }
}

/// Inside a transaction a negative revision is taken literally, and so is compacted, unless nothing
/// ever was and it is -1. A standalone range treats it as the current revision
/// (etcd-semantics#txn-negative-revision).
fn check_revision(read_view: &ReadView<'_>, requested: i64) -> Result<(), RequestError> {
    match requested {
        0 => Ok(()),
        _ if requested > read_view.revision => Err(RequestError::FutureRevision),
        _ if requested < read_view.compact_revision => Err(RequestError::Compacted),
        _ => Ok(()),
    }
}

/// Runs the branch. The reply of a nested transaction has an empty header, as in etcd.
fn run(
    change: &mut Change<'_>,
    request: &mut pb::TxnRequest,
    path: &mut dyn Iterator<Item = bool>,
) -> Result<pb::TxnResponse, ReadError> {
    let succeeded = path.next().unwrap_or_default();
    let ops = if succeeded { &mut request.success } else { &mut request.failure };
    let collects = change.collects_responses();
    let mut responses = Vec::with_capacity(if collects { ops.len() } else { 0 });
    for op in ops.drain(..) {
        let response = run_op(change, op, path)?;
        responses.extend(collects.then_some(response));
    }
    Ok(pb::TxnResponse { header: Some(read_view::header(0)), succeeded, responses })
}

fn run_op(
    change: &mut Change<'_>,
    op: pb::RequestOp,
    path: &mut dyn Iterator<Item = bool>,
) -> Result<pb::ResponseOp, ReadError> {
    Ok(respond(match op.request {
        Some(Request::RequestRange(request)) => Response::ResponseRange(change.range(request)?),
        Some(Request::RequestPut(request)) => Response::ResponsePut(change.put(request)?),
        Some(Request::RequestDeleteRange(request)) => {
            Response::ResponseDeleteRange(change.delete_range(&request)?)
        }
        Some(Request::RequestTxn(mut request)) => {
            Response::ResponseTxn(run(change, &mut request, path)?)
        }
        None => return Err(RequestError::KeyNotFound.into()),
    }))
}

fn respond(response: Response) -> pb::ResponseOp {
    pb::ResponseOp { response: Some(response) }
}
