//! The cost of a transaction's ranges over its own earlier puts, which no stored state shows.

use quorate_etcd_proto::{
    etcdserverpb::{self as pb, request_op::Request},
    mvccpb::KeyValue,
};

use crate::{Command, KeyRange};

/// In the units of [`Cost::keys`](super::Cost::keys) and of the reply's bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct OwnReads {
    pub(super) keys: u64,
    pub(super) bytes: u64,
}

pub(super) fn read_by(command: &Command) -> OwnReads {
    let Command::Txn(txn) = command.without_caller() else { return OwnReads::default() };
    let mut keys = Vec::new();
    for branch in [&txn.success, &txn.failure] {
        each_put(branch, &mut |put| keys.push(&put.key[..]));
    }
    keys.sort_unstable();
    EarlierPuts { tree: vec![Sums::default(); keys.len() + 1], keys }.txn(txn)
}

fn each_put<'a>(ops: &'a [pb::RequestOp], visit: &mut dyn FnMut(&'a pb::PutRequest)) {
    for op in ops {
        if let Some(Request::RequestPut(put)) = &op.request {
            visit(put);
        } else if let Some(Request::RequestTxn(nested)) = &op.request {
            each_put(&nested.success, visit);
            each_put(&nested.failure, visit);
        }
    }
}

/// The number of pairs, their bytes without values, and their bytes with values.
type Sums = [i64; 3];

fn add(sums: &mut Sums, other: Sums, sign: i64) {
    sums.iter_mut().zip(other).for_each(|(sum, other)| *sum += sign * other);
}

/// The puts that may have run before the current operation.
struct EarlierPuts<'a> {
    /// The keys of all puts, ascending.
    keys: Vec<&'a [u8]>,
    /// A Fenwick tree over the positions in `keys`, counted from 1.
    tree: Vec<Sums>,
}

impl EarlierPuts<'_> {
    fn txn(&mut self, txn: &pb::TxnRequest) -> OwnReads {
        let success = self.branch(&txn.success);
        if txn.failure.is_empty() {
            return success;
        }
        // The branches do not see each other, but later operations may see either.
        each_put(&txn.success, &mut |put| self.count(put, -1));
        let failure = self.branch(&txn.failure);
        each_put(&txn.success, &mut |put| self.count(put, 1));
        OwnReads { keys: success.keys.max(failure.keys), bytes: success.bytes.max(failure.bytes) }
    }

    fn branch(&mut self, ops: &[pb::RequestOp]) -> OwnReads {
        let mut all = OwnReads::default();
        for op in ops {
            let reads = match &op.request {
                Some(Request::RequestRange(range)) => self.range(range),
                Some(Request::RequestTxn(nested)) => self.txn(nested),
                Some(Request::RequestPut(put)) => {
                    self.count(put, 1);
                    continue;
                }
                Some(Request::RequestDeleteRange(_)) | None => continue,
            };
            all.keys += reads.keys;
            all.bytes += reads.bytes;
        }
        all
    }

    fn range(&self, request: &pb::RangeRequest) -> OwnReads {
        let range = KeyRange::new(&request.key, &request.range_end);
        let mut sums = self.sum_while(|key| key < range.start() || range.contains(key));
        add(&mut sums, self.sum_while(|key| key < range.start()), -1);
        let [pairs, bare_bytes, whole_bytes] = sums.map(i64::unsigned_abs);
        let returned = match request.limit {
            // An explicit revision lies before the transaction's own.
            _ if request.count_only || request.revision > 0 => 0,
            limit @ 1.. => pairs.min(limit.unsigned_abs()),
            _ => pairs,
        };
        let bytes = if request.keys_only { bare_bytes } else { whole_bytes };
        OwnReads {
            keys: if range.single().is_some() { 0 } else { pairs * super::cost_per_key(request) },
            bytes: bytes.saturating_mul(returned) / pairs.max(1),
        }
    }

    fn count(&mut self, put: &pb::PutRequest, sign: i64) {
        let bare_bytes = size_of::<KeyValue>() + put.key.len();
        let pair = [1, bare_bytes, bare_bytes + put.value.len()];
        let pair = pair.map(|it| (it as u64).cast_signed());
        let mut node = self.keys.partition_point(|key| **key < *put.key) + 1;
        while let Some(sums) = self.tree.get_mut(node) {
            add(sums, pair, sign);
            node += 1 << node.trailing_zeros();
        }
    }

    /// The sums over the first keys, for which `holds` is true.
    fn sum_while(&self, holds: impl Fn(&[u8]) -> bool) -> Sums {
        let mut all = Sums::default();
        let mut node = self.keys.partition_point(|key| holds(key));
        while let Some(sums) = self.tree.get(node).filter(|_| node > 0) {
            add(&mut all, *sums, 1);
            node &= node - 1;
        }
        all
    }
}
