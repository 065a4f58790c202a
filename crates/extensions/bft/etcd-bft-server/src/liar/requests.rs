//! The requests that cost other members most. They touch only keys under `liar/`.

use bytes::Bytes;
use quorate_bft::BATCH_REQUESTS_MAX;
use quorate_etcd_kv::{Command, auth::AuthChange};
use quorate_etcd_proto::etcdserverpb::{
    self as pb,
    compare::{CompareResult, CompareTarget},
    request_op,
};

use crate::request::Request;

/// The number of batches after which they repeat.
pub(crate) const HOSTILE_KINDS: u64 = 12;

const LARGE_KEY: &str = "liar/large";

/// The batch with this `number`, for a state at about `revision`.
pub(crate) fn hostile(number: u64, revision: i64) -> Vec<Bytes> {
    let one = |command: Command| Request::Command(command.encode()).encode(0);
    let each =
        |make: &dyn Fn(usize) -> Command| (0..BATCH_REQUESTS_MAX).map(make).map(one).collect();
    let many = |command| vec![one(command); BATCH_REQUESTS_MAX];
    let put = |key: String, value: Vec<u8>| pb::PutRequest {
        key: key.into(),
        value: value.into(),
        ..Default::default()
    };
    let compare = |target: CompareTarget, key: &'static str, end: &'static str| pb::Compare {
        result: CompareResult::NotEqual.into(),
        target: target.into(),
        key: key.into(),
        range_end: end.into(),
        target_union: None,
    };
    let txn = |compare, success| Command::Txn(pb::TxnRequest { compare, success, failure: vec![] });
    let scan = || compare(CompareTarget::Version, "liar/", "liar0");
    let delete = |key: &'static str, end: &'static str| pb::DeleteRangeRequest {
        key: key.into(),
        range_end: end.into(),
        prev_kv: false,
    };
    match number % HOSTILE_KINDS {
        0 => each(&|key| Command::Put(put(format!("liar/key/{key}"), Vec::new()))),
        1 => vec![one(Command::Put(put(LARGE_KEY.into(), vec![7; 1 << 20])))],
        2 => many(Command::Put(pb::PutRequest {
            ignore_value: true,
            ..put(LARGE_KEY.into(), vec![])
        })),
        3 => many(txn(vec![compare(CompareTarget::Value, LARGE_KEY, "")], vec![])),
        4 => vec![one(txn(vec![scan(); 8_000], vec![]))],
        5 => many(txn(vec![scan()], vec![])),
        6 => many(Command::DeleteRange(delete("liar/key/", "liar/key0"))),
        7 => {
            let request = Some(request_op::Request::RequestDeleteRange(delete("liar/none", "")));
            let deletions = txn(vec![], vec![pb::RequestOp { request }; 8_000]);
            vec![one(deletions), one(txn(vec![], vec![pb::RequestOp::default(); 500_000]))]
        }
        8 => each(&|role| AuthChange::RoleAdd(format!("liar-{role}")).into()),
        9 => {
            let first = 1 + (number * BATCH_REQUESTS_MAX as u64).cast_signed();
            let id = |at: usize| first + i64::try_from(at).unwrap_or(0);
            each(&|at| Command::LeaseGrant(pb::LeaseGrantRequest { ttl: 2, id: id(at) }))
        }
        10 => vec![Request::Renew((0..100_000).collect()).encode(0), Bytes::from_static(b"junk")],
        _ => vec![one(Command::Compaction(pb::CompactionRequest { revision, physical: false }))],
    }
}
