//! No key may be written twice in one transaction.
//!
//! A put must not overlap a put or a delete in lists that can run together, at any depth. The two
//! branches of a transaction never run together, so they may overlap; deletes may overlap deletes
//! (etcd-semantics#txn-one-put-per-key).
//!
//! Stricter than etcd in one corner: etcd 3.7.2 lets a put stand beside a delete without an end
//! (`range_end` of one zero byte) that covers its key, and writes the key twice in one revision.
//! Here that is an overlap like any other.
//!
//! Source: etcd `server/etcdserver/api/v3rpc/key.go`, `checkIntervals`.

use quorate_etcd_proto::etcdserverpb::{self as pb, request_op::Request};

use super::coverage::{Coverage, Segment};
use crate::{KeyRange, RequestError};

/// For each key, the operations that put it and those that write it in any way.
type Writes<K> = Coverage<K, 2>;

pub(super) fn check(request: &pb::TxnRequest) -> Result<(), RequestError> {
    for ops in [&request.success, &request.failure] {
        // One plain operation, as in Kubernetes' transactions, overlaps nothing.
        if !matches!(&ops[..], [op] if !matches!(op.request, Some(Request::RequestTxn(_)))) {
            collect::<&[u8]>(ops)?;
        }
    }
    Ok(())
}

/// Checks a list, and returns its writes as those of one operation.
fn collect<'a, K: Copy + Ord + From<&'a [u8]>>(
    ops: &'a [pb::RequestOp],
) -> Result<Writes<K>, RequestError> {
    let mut all = Writes::new();
    for op in ops {
        match &op.request {
            Some(Request::RequestPut(put)) => all.add(KeyRange::new(&put.key, &[]), [1, 1]),
            Some(Request::RequestDeleteRange(delete)) => {
                all.add(KeyRange::new(&delete.key, &delete.range_end), [0, 1]);
            }
            Some(Request::RequestTxn(txn)) => {
                all.add_either(collect(&txn.success)?, collect(&txn.failure)?);
            }
            Some(Request::RequestRange(_)) | None => {}
        }
    }
    if ops.len() <= 1 {
        return Ok(all);
    }
    let mut merged = Writes::new();
    for segment in all.into_segments() {
        let [puts, writes] = segment.weights;
        if puts > 0 && writes > 1 {
            return Err(RequestError::DuplicateKey);
        }
        merged.add_segment(&Segment { weights: [puts, 1], ..segment });
    }
    Ok(merged)
}

#[cfg(test)]
mod tests {
    use std::{
        cmp::Ordering,
        sync::atomic::{AtomicUsize, Ordering::Relaxed},
    };

    use super::*;

    static COMPARISONS: AtomicUsize = AtomicUsize::new(0);

    #[derive(Clone, Copy, PartialEq, Eq)]
    struct CountedKey<'a>(&'a [u8]);

    impl<'a> From<&'a [u8]> for CountedKey<'a> {
        fn from(key: &'a [u8]) -> Self {
            Self(key)
        }
    }

    impl Ord for CountedKey<'_> {
        fn cmp(&self, other: &Self) -> Ordering {
            COMPARISONS.fetch_add(1, Relaxed);
            self.0.cmp(other.0)
        }
    }

    impl PartialOrd for CountedKey<'_> {
        fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
            Some(self.cmp(other))
        }
    }

    #[test]
    fn wide_transaction_takes_few_comparisons_for_each_operation() {
        const COUNT: usize = 2_000;
        let op = |request| pb::RequestOp { request: Some(request) };
        let key = |prefix, number: usize| format!("{prefix}{:04}", number * 7_919 % COUNT).into();
        let put = |number| {
            op(Request::RequestPut(pb::PutRequest { key: key("p", number), ..Default::default() }))
        };
        let delete = |number, end: &'static str| {
            let key = key("d", number);
            let request = pb::DeleteRangeRequest { key, range_end: end.into(), prev_kv: false };
            op(Request::RequestDeleteRange(request))
        };
        let nested = |number| {
            let success = vec![delete(number, "e")];
            let failure = vec![put(number)];
            op(Request::RequestTxn(pb::TxnRequest { compare: vec![], success, failure }))
        };
        let lists: [Vec<_>; 3] = [
            (0..COUNT).map(|it| delete(it, "")).chain((0..COUNT).map(put)).collect(),
            (0..COUNT).flat_map(|it| [put(it), delete(it, "e")]).collect(),
            (0..COUNT).map(nested).collect(),
        ];
        for ops in lists {
            assert!(collect::<CountedKey<'_>>(&ops).is_ok());
            let each = COMPARISONS.swap(0, Relaxed) / (2 * COUNT);
            assert!((1..50).contains(&each), "{each}");
        }
    }
}
