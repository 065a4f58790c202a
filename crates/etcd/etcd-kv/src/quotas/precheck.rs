//! Tells before a proposal that a full prefix will refuse it, so that it need not enter the log.
//!
//! It knows a put, and a transaction that puts one key if its comparisons hold, as Kubernetes and
//! locks do. Apply judges all other commands, and every case of doubt.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_etcd_proto::etcdserverpb::{self as pb, request_op::Request};

use super::{
    Gauges,
    limits::{Amount, Claim},
    put_bytes, ranges_of,
};
use crate::{
    Command, KeyRange, ReadError, Reader, auth::AuthStore, is_costly, mvcc::index::IndexRange,
};

impl AuthStore {
    /// Whether [`Reader::exceeds_quota`] may be true. It reads nothing.
    pub fn may_exceed_quota(&self, command: &Command) -> bool {
        let claim = only_put(command).and_then(|(put, _)| self.claim(put));
        claim.is_some_and(|(claim, _)| !claim.fits(Amount::default()))
    }

    /// Counts that this member has refused such a command.
    pub fn count_quota_refusal(&self, command: &Command) {
        if let Some((_, gauges)) = only_put(command).and_then(|(put, _)| self.claim(put)) {
            gauges.count_refusal();
        }
    }

    #[inline]
    fn claim(&self, put: &pb::PutRequest) -> Option<(Claim<'_>, &Gauges)> {
        let (quota, gauges) = self.quota_of_key(&put.key)?;
        let (live, history_bytes) = gauges.get();
        let added = Amount { keys: 1, bytes: put_bytes(put.key.len(), put.value.len()) };
        let is_net = self.tenants().judges_net_change();
        Some((Claim { quota, is_net, live, history_bytes, added }, gauges))
    }
}

impl Reader {
    /// Whether it is certain that a quota would refuse `command` in this state.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn exceeds_quota(&self, command: &Command) -> Result<bool, ReadError> {
        let Some((put, compare)) = only_put(command) else { return Ok(false) };
        let Some((claim, gauges)) = self.auth().claim(put) else { return Ok(false) };
        // Apply gives these errors first.
        let may_fail_otherwise = self.is_corrupt()
            || self.standby_refusal().is_some()
            || put.ignore_lease
            || (put.lease != 0 && self.lease(put.lease)?.is_none());
        if may_fail_otherwise || is_costly(command) || !gauges.is_unchanged_since(self.revision()) {
            return Ok(false);
        }
        let written = [IndexRange::new(KeyRange::new(&put.key, &[]))];
        if claim.fits_after(&**self.view(), &written)? {
            return Ok(false);
        }
        let comparisons = pb::TxnRequest { compare: compare.to_vec(), ..pb::TxnRequest::default() };
        Ok(self.txn(&comparisons)?.succeeded)
    }

    /// Whether the quotas have room now for changes of distinct keys that this cluster's log will
    /// not judge. Each key comes with the length of its value, unless it is deleted.
    ///
    /// # Errors
    /// [`ReadError::Store`] only.
    pub fn fits_quotas(&self, writes: &[(Bytes, Option<usize>)]) -> Result<bool, ReadError> {
        let is_net = self.auth().tenants().judges_net_change();
        let mut claims = BTreeMap::new();
        for (key, value_bytes) in writes {
            let found = self.auth().quota_of_key(key).zip(*value_bytes);
            let Some(((quota, gauges), value_bytes)) = found else { continue };
            let (live, history_bytes) = gauges.get();
            let empty = Claim { quota, is_net, live, history_bytes, added: Amount::default() };
            let (claim, _) = claims.entry(&quota.prefix).or_insert((empty, gauges));
            claim.added.add_version(put_bytes(key.len(), value_bytes));
        }
        for (claim, gauges) in claims.values() {
            if !claim.fits_after(&**self.view(), &ranges_of(writes))? {
                gauges.count_refusal();
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// The only operation that a command runs if its comparisons hold, with those.
fn only_put(command: &Command) -> Option<(&pb::PutRequest, &[pb::Compare])> {
    if let Command::Put(put) = command {
        return Some((put, &[]));
    }
    let Command::Txn(txn) = command else { return None };
    let [pb::RequestOp { request: Some(Request::RequestPut(put)) }] = &txn.success[..] else {
        return None;
    };
    Some((put, &txn.compare))
}
