//! Tells the many light commands from those whose cost must be estimated, without allocating.

use quorate_etcd_proto::etcdserverpb::{self as pb, compare::CompareTarget, request_op::Request};

use crate::{Command, KeyRange};

/// Whether a command may cost more than its own size, one pair in its reply and one that is
/// compared.
#[expect(clippy::wildcard_enum_match_arm, reason = "no other command names keys")]
pub fn is_costly(command: &Command) -> bool {
    let mut reads = Reads::default();
    !match command.without_caller() {
        Command::Put(put) => reads.put(put),
        Command::DeleteRange(delete) => reads.delete(delete),
        Command::Txn(txn) => reads.txn(txn),
        _ => true,
    }
}

/// The pairs that are read so far, in both branches. Each method adds an operation, and returns
/// whether the command is still light.
#[derive(Default)]
struct Reads {
    has_told: bool,
    has_compared: bool,
}

impl Reads {
    fn txn(&mut self, txn: &pb::TxnRequest) -> bool {
        let compare = |compare: &pb::Compare| {
            let by_value = compare.target == CompareTarget::Value as i32;
            is_light(&compare.key, &compare.range_end, by_value.then_some(&mut self.has_compared))
        };
        txn.compare.iter().all(compare)
            && txn.success.iter().chain(&txn.failure).all(|op| match &op.request {
                Some(Request::RequestRange(range)) => {
                    let read = (!range.count_only).then_some(&mut self.has_told);
                    is_light(&range.key, &range.range_end, read)
                }
                Some(Request::RequestPut(put)) => self.put(put),
                Some(Request::RequestDeleteRange(delete)) => self.delete(delete),
                Some(Request::RequestTxn(nested)) => self.txn(nested),
                None => true,
            })
    }

    fn put(&mut self, put: &pb::PutRequest) -> bool {
        !put.ignore_value && is_light(&put.key, &[], put.prev_kv.then_some(&mut self.has_told))
    }

    fn delete(&mut self, delete: &pb::DeleteRangeRequest) -> bool {
        is_light(&delete.key, &delete.range_end, delete.prev_kv.then_some(&mut self.has_told))
    }
}

/// An operation that reads pairs is light if it is the first for its purpose, and names one key.
/// Any other is light unless it scans.
fn is_light(key: &[u8], range_end: &[u8], has_read: Option<&mut bool>) -> bool {
    let range = KeyRange::new(key, range_end);
    match has_read {
        Some(has_read) => !std::mem::replace(has_read, true) && range.single().is_some(),
        None => range.single().is_some() || !range.contains(key),
    }
}
