//! Pipelined transactions, which keep their writes in locks and not in the client's memory.
//!
//! A flush is an optimistic prewrite that may replace the transaction's own locks. Flushes are
//! numbered by generation, so a late one changes nothing. The commit has two phases.

use bytes::Bytes;
use quorate_tikv_proto::kvrpcpb::{
    BufferBatchGetRequest, BufferBatchGetResponse, FlushRequest, FlushResponse, KvPair, Op,
    PrewriteRequest,
};

use super::{
    TxnKey,
    prewrite::lock_all,
    records::{LockRecord, lock_bytes},
};
use crate::{
    TxnBug,
    command::Evaluation,
    failure::Fallible,
    query::Reading,
    tables::{DEFAULT, versioned},
};

pub(crate) fn flush(step: &mut Evaluation<'_>, request: &FlushRequest) -> Fallible<FlushResponse> {
    let prewrite = PrewriteRequest {
        mutations: request.mutations.clone(),
        primary_lock: request.primary_key.clone(),
        start_version: request.start_ts,
        lock_ttl: request.lock_ttl,
        // Never 0, so that readers can push the commit and need not wait for it.
        min_commit_ts: request.min_commit_ts.max(request.start_ts.saturating_add(1)),
        // Makes a client that meets one of the locks resolve all of them in the region.
        txn_size: u64::MAX,
        assertion_level: request.assertion_level,
        ..PrewriteRequest::default()
    };
    let errors = lock_all(step, &prewrite, request.generation)?.errors;
    Ok(FlushResponse { errors, region_error: None })
}

/// Prepares `lock` for replacing the one that an earlier flush has left.
pub(super) fn supersede(
    step: &mut Evaluation<'_>,
    key: &TxnKey,
    flushed: &LockRecord,
    lock: &mut LockRecord,
) {
    if !lock.is_change() {
        // Locking a key does not take its write back.
        (lock.kind, lock.short_value) = (flushed.kind, flushed.short_value.clone());
    } else if flushed.has_long_value() && !lock.has_long_value() {
        step.changes.delete(DEFAULT, versioned(&key.stored, lock.start_ts));
    }
    if step.bugs.makes(TxnBug::FlushForgetsPush) {
        lock.min_commit_ts = lock.start_ts + 1;
    }
}

/// The transaction's own flushed writes. A deletion has an empty value.
pub(crate) fn buffered(
    reading: &mut Reading<'_>,
    request: &BufferBatchGetRequest,
) -> Fallible<BufferBatchGetResponse> {
    let start_ts = request.version;
    let mut pairs = Vec::new();
    for key in &request.keys {
        let key = TxnKey::new(reading.range, key)?;
        let row = key.lock(reading.view)?;
        reading.work.charge(row.as_ref().map_or(0, |row| lock_bytes(row, &row.secondaries)))?;
        let value = match row.filter(|lock| lock.start_ts == start_ts && lock.is_change()) {
            Some(lock) if lock.kind() == Op::Put => {
                key.versions(reading.view)?.value(start_ts, lock.short_value)?
            }
            Some(_) => Bytes::new(),
            None => continue,
        };
        reading.budget.charge(key.client.len() + value.len())?;
        pairs.push(KvPair { key: key.client, value, ..KvPair::default() });
    }
    Ok(BufferBatchGetResponse { pairs, ..Default::default() })
}
