//! Counts the operations of requests as etcd does for its metrics.
//!
//! etcd counts the calls of its storage layer, so a comparison and the read of a previous value
//! are ranges. Its "transaction" is a step of that layer with more than one call: a write's
//! comparisons and checks are one step, and its operations another.
//!
//! Source: etcd `server/storage/mvcc/metrics_txn.go`, `server/etcdserver/txn`.

use std::ops::AddAssign;

use quorate_etcd_proto::etcdserverpb::{self as pb, request_op::Request};

/// The operations of some requests, except for puts, which their events show.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Operations {
    /// Reads of a key or a range.
    pub ranges: u64,
    /// Deletions of a key or a range, whether or not they found any.
    pub deletes: u64,
    /// Steps with more than one read or write.
    pub txns: u64,
}

/// The calls of one step.
#[derive(Default)]
struct Step {
    ranges: u64,
    puts: u64,
    deletes: u64,
}

impl Operations {
    /// Those of a read-only transaction.
    pub fn of_read(request: &pb::TxnRequest, response: &pb::TxnResponse) -> Self {
        let ranges = (request.compare.len() + response.responses.len()) as u64;
        Step { ranges, ..Step::default() }.into()
    }

    pub(crate) fn of_put(request: &pb::PutRequest) -> Self {
        Step { ranges: reads_previous(request), puts: 1, deletes: 0 }.into()
    }

    pub(crate) fn of_delete(request: &pb::DeleteRangeRequest) -> Self {
        Step { ranges: request.prev_kv.into(), puts: 0, deletes: 1 }.into()
    }

    /// Those of the revocation of a lease with this many keys.
    pub(crate) fn of_revocation(keys: u64) -> Self {
        Step { deletes: keys, ..Step::default() }.into()
    }

    /// `path` has the outcome of each transaction's comparisons, in the order in which they begin.
    pub(crate) fn of_txn(request: &pb::TxnRequest, path: &mut impl Iterator<Item = bool>) -> Self {
        let mut checks = Step::default();
        let mut changes = Step::default();
        count_txn(request, path, &mut checks, &mut changes);
        let mut operations = Self::from(checks);
        operations += changes.into();
        operations
    }
}

fn count_txn(
    request: &pb::TxnRequest,
    path: &mut impl Iterator<Item = bool>,
    checks: &mut Step,
    changes: &mut Step,
) {
    checks.ranges += request.compare.len() as u64;
    for op in if path.next().unwrap_or_default() { &request.success } else { &request.failure } {
        match &op.request {
            Some(Request::RequestRange(_)) => changes.ranges += 1,
            Some(Request::RequestPut(put)) => {
                checks.ranges += reads_previous(put);
                changes.ranges += reads_previous(put);
                changes.puts += 1;
            }
            Some(Request::RequestDeleteRange(delete)) => {
                changes.ranges += u64::from(delete.prev_kv);
                changes.deletes += 1;
            }
            Some(Request::RequestTxn(nested)) => count_txn(nested, path, checks, changes),
            None => {}
        }
    }
}

fn reads_previous(put: &pb::PutRequest) -> u64 {
    (put.prev_kv || put.ignore_value || put.ignore_lease).into()
}

impl From<Step> for Operations {
    fn from(Step { ranges, puts, deletes }: Step) -> Self {
        Self { ranges, deletes, txns: (ranges + puts + deletes > 1).into() }
    }
}

impl AddAssign for Operations {
    fn add_assign(&mut self, other: Self) {
        self.ranges += other.ranges;
        self.deletes += other.deletes;
        self.txns += other.txns;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparisons_and_operations_are_separate_steps() {
        let op = |request| pb::RequestOp { request: Some(request) };
        let put = |prev_kv| op(Request::RequestPut(pb::PutRequest { prev_kv, ..<_>::default() }));
        let swap = pb::TxnRequest {
            compare: vec![pb::Compare::default()],
            success: vec![put(false)],
            failure: vec![put(true), op(Request::RequestDeleteRange(<_>::default()))],
        };
        let counted = |succeeded| Operations::of_txn(&swap, &mut [succeeded].into_iter());
        assert_eq!(counted(true), Operations { ranges: 1, deletes: 0, txns: 0 });
        assert_eq!(counted(false), Operations { ranges: 3, deletes: 1, txns: 2 });
    }
}
