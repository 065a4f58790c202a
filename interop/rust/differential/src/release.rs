//! The answers in which etcd's releases disagree with one another. Each is still compared with the
//! releases that Quorate follows; `docs/compatibility.md` has the reasons.

use std::{path::Path, process::Command};

use anyhow::{Context, Result, bail};
use quorate_etcd_proto::etcdserverpb::{self as pb, request_op::Request, response_op::Response};

use crate::{
    call::{Answer, Call},
    services::{AdminCall, AuthCall},
};

/// The faults of a request that only the state shows. Releases check them in different orders.
const STATE_FAULTS: [&str; 4] = [
    "etcdserver: key not found",
    "etcdserver: requested lease not found",
    "etcdserver: mvcc: required revision has been compacted",
    "etcdserver: mvcc: required revision is a future revision",
];

/// A minor release of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Release {
    V3_5,
    V3_6,
    V3_7,
}

impl Release {
    /// Asks the program.
    pub fn of(etcd: &Path) -> Result<Self> {
        let output = Command::new(etcd).arg("--version").output().context("etcd --version")?;
        let text = String::from_utf8_lossy(&output.stdout);
        Ok(match text.split('.').nth(1) {
            Some("5") => Self::V3_5,
            Some("6") => Self::V3_6,
            Some("7") => Self::V3_7,
            _ => bail!("{} is not etcd 3.5, 3.6 or 3.7: {text}", etcd.display()),
        })
    }

    /// `call`, or the nearest one that this release has.
    pub fn supported(self, call: Call) -> Call {
        match call {
            Call::RangeStream(range) if self < Self::V3_7 => Call::Range(range),
            call => call,
        }
    }

    /// Whether `theirs` is an answer that a later etcd has changed into `ours`.
    pub fn is_superseded(self, call: &Call, theirs: &Answer, ours: &Answer) -> bool {
        if let (
            Self::V3_5,
            Call::Auth(AuthCall::RoleGet(get)),
            Answer::Shown(_),
            Answer::Shown(_),
        ) = (self, call, theirs, ours)
        {
            return get.role == "root";
        }
        let Answer::Failed { message: old, .. } = theirs else { return false };
        match (self, call, ours) {
            (Self::V3_7, ..) => false,
            (_, Call::Auth(AuthCall::Status), Answer::Shown(_)) => true,
            (Self::V3_5, Call::Admin(AdminCall::CancelDowngrade), Answer::Shown(_)) => {
                old == "etcdserver: no inflight downgrade job"
            }
            (_, Call::Put(_) | Call::Txn(_), Answer::Failed { message, .. }) => {
                [old, message].iter().all(|text| STATE_FAULTS.contains(&text.as_str()))
            }
            (Self::V3_5, _, Answer::Failed { message, .. }) => {
                old.strip_prefix("auth: ").is_some_and(|it| *message == format!("etcdserver: {it}"))
            }
            _ => false,
        }
    }

    /// Clears the fields that this release leaves out.
    pub fn comparable(self, call: &Call, mut answer: Answer) -> Answer {
        match (self, call, &mut answer) {
            (Self::V3_7, Call::Range(range) | Call::RangeStream(range), Answer::Range(reply)) => {
                clear_leases(range, reply);
            }
            (Self::V3_7, Call::Txn(txn), Answer::Txn(reply)) => clear_txn_leases(txn, reply),
            (Self::V3_5, _, Answer::HashKv(hash)) => hash.hash_revision = 0,
            _ => {}
        }
        answer
    }
}

/// etcd 3.7 drops the lease with `keys_only` (etcd#22209).
fn clear_leases(range: &pb::RangeRequest, reply: &mut pb::RangeResponse) {
    if range.keys_only {
        reply.kvs.iter_mut().for_each(|kv| kv.lease = 0);
    }
}

fn clear_txn_leases(txn: &pb::TxnRequest, reply: &mut pb::TxnResponse) {
    let ops = if reply.succeeded { &txn.success } else { &txn.failure };
    for (op, reply) in ops.iter().zip(&mut reply.responses) {
        match (&op.request, &mut reply.response) {
            (Some(Request::RequestRange(range)), Some(Response::ResponseRange(reply))) => {
                clear_leases(range, reply);
            }
            (Some(Request::RequestTxn(txn)), Some(Response::ResponseTxn(reply))) => {
                clear_txn_leases(txn, reply);
            }
            _ => {}
        }
    }
}
