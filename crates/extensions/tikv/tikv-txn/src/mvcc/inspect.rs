//! Reads of the locks and records themselves, for garbage collection and for operators.

use bytes::Bytes;
use prost::Message;
use quorate_engine::{Direction, Error};
use quorate_tikv_proto::kvrpcpb::{
    MvccGetByKeyResponse, MvccGetByStartTsResponse, MvccInfo, MvccLock, MvccValue, MvccWrite,
    ScanLockRequest, ScanLockResponse,
};

use super::{
    TxnKey,
    records::{LockRecord, WriteRecord, lock_bytes},
};
use crate::{
    KeySpan,
    failure::{Failure, Fallible},
    query::Reading,
    tables::{LOCK, WRITE, decode_key, row_key, scan_while},
};

/// A limit of 0 is no limit. The holders of a shared lock are listed together, even beyond it.
pub(crate) fn scan_locks(
    reading: &mut Reading<'_>,
    request: &ScanLockRequest,
) -> Fallible<ScanLockResponse> {
    let span = KeySpan::encoded(&request.start_key, &request.end_key).intersection(reading.range);
    let mut locks = Vec::new();
    scan_while(reading.view, LOCK, span.bounds(), Direction::Forward, |key, row| {
        let row = LockRecord::parse(row)?;
        for lock in row.owners().iter().filter(|lock| lock.start_ts <= request.max_version) {
            let info = lock.info(&decode_key(LOCK, key)?);
            reading.budget.charge(lock_bytes(&info, &info.secondaries))?;
            locks.push(info);
        }
        Ok::<_, Failure>(request.limit == 0 || locks.len() < request.limit as usize)
    })?;
    Ok(ScanLockResponse { locks, ..Default::default() })
}

pub(crate) fn by_key(reading: &mut Reading<'_>, key: &Bytes) -> Fallible<MvccGetByKeyResponse> {
    let key = TxnKey::new(reading.range, key)?;
    Ok(MvccGetByKeyResponse { info: Some(describe(reading, &key, 0)?), ..Default::default() })
}

/// The first key in the region that the transaction has locked, or else written. Without a lock
/// this reads the region's whole write table.
pub(crate) fn by_start_ts(
    reading: &mut Reading<'_>,
    start_ts: u64,
) -> Fallible<MvccGetByStartTsResponse> {
    for table in [LOCK, WRITE] {
        let mut found = None;
        scan_while(reading.view, table, reading.range.bounds(), Direction::Forward, |key, row| {
            let is_meant = match table {
                LOCK => LockRecord::parse(row)?.own_or_foreign(start_ts).0.is_some(),
                _ => WriteRecord::parse(row)?.start_ts == start_ts,
            };
            found = is_meant.then(|| Bytes::copy_from_slice(row_key(table, key)));
            Ok::<_, Error>(found.is_none())
        })?;
        if let Some(stored) = found {
            let key = TxnKey::from_stored(stored)?;
            let info = Some(describe(reading, &key, start_ts)?);
            return Ok(MvccGetByStartTsResponse { key: key.client, info, ..Default::default() });
        }
    }
    Ok(MvccGetByStartTsResponse::default())
}

/// A shared lock is shown as that of the transaction `start_ts`, or else of its oldest holder.
fn describe(reading: &mut Reading<'_>, key: &TxnKey, start_ts: u64) -> Fallible<MvccInfo> {
    let lock = key.lock(reading.view)?;
    let versions = key.versions(reading.view)?;
    let lock =
        lock.and_then(|row| row.owners().iter().min_by_key(|it| it.start_ts != start_ts).cloned());
    let mut records = Vec::from_iter(versions.head.clone());
    versions.older(0, u64::MAX, Direction::Forward, |record| {
        reading.budget.charge(record.encoded_len())?;
        records.push(record);
        Ok::<_, Failure>(true)
    })?;
    let locked = lock.iter().filter(|lock| lock.has_long_value()).map(|lock| lock.start_ts);
    let written = records.iter().filter(|it| it.has_long_value()).map(|it| it.start_ts);
    let mut values = Vec::new();
    for start_ts in locked.chain(written) {
        let value = versions.value(start_ts, None)?;
        reading.budget.charge(value.len())?;
        values.push(MvccValue { start_ts, value });
    }
    let lock = lock.map(|lock| MvccLock {
        r#type: lock.kind,
        start_ts: lock.start_ts,
        primary: lock.primary,
        short_value: lock.short_value.unwrap_or_default(),
        ttl: lock.ttl_ms,
        for_update_ts: lock.for_update_ts,
        txn_size: lock.txn_size,
        use_async_commit: lock.use_async_commit,
        secondaries: lock.secondaries,
        ..MvccLock::default()
    });
    let writes = records.into_iter().map(|record| MvccWrite {
        r#type: record.kind,
        start_ts: record.start_ts,
        commit_ts: record.commit_ts,
        short_value: record.short_value.unwrap_or_default(),
        has_overlapped_rollback: record.has_overlapped_rollback,
        last_change_ts: record.last_change_ts,
        ..MvccWrite::default()
    });
    Ok(MvccInfo { lock, writes: writes.collect(), values })
}
