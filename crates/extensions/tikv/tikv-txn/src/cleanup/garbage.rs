//! Collects old versions and expired raw keys, by commands in the log, so replicas stay equal.
//!
//! Three tables list the keys that will have garbage, each with the timestamp or time from which it
//! is due. Keys that were written once and have no TTL cost a search nothing.

use bytes::Bytes;
use prost::Message;
use quorate_engine::{Direction, Error, Table, View};
use quorate_probe::rare;
use quorate_tikv_proto::kvrpcpb::GcRequest;

use crate::{
    KeySpan, KvMethod, KvResponse, TxnBug, TxnCommand,
    command::Evaluation,
    failure::Fallible,
    mvcc::{
        records::{LockRecord, WriteRecord},
        versions::Versions,
    },
    raw::{RawTable, is_live},
    tables::{GARBAGE, LOCK, RAW_V1_EXPIRY, RAW_V2_EXPIRY, WRITE, corrupt, scan_while, versioned},
};

/// The garbage that a region has to collect.
#[derive(Clone, Debug, Default)]
pub struct GarbageReport {
    /// To propose, each followed by its [`next`](crate::TxnReply::next) parts; then search again.
    pub commands: Vec<TxnCommand>,
    /// Without commands or later writes: the least safe point at which versions are due.
    pub next_safe_point: Option<u64>,
    /// Without commands or later writes: the Unix time at which the first raw key is due.
    pub next_expiry_ms: Option<u64>,
}

/// Searches the region `range` for versions that no snapshot at or above `safe_point` needs, and
/// for raw keys that have expired at the Unix time `now_ms`. It reads one small row for each listed
/// key, up to the first that is due.
pub fn find_garbage(
    range: &KeySpan,
    view: &dyn View,
    safe_point: u64,
    now_ms: u64,
) -> Result<GarbageReport, Error> {
    let mut report = GarbageReport::default();
    for table in [GARBAGE, RAW_V1_EXPIRY, RAW_V2_EXPIRY] {
        let is_raw = table != GARBAGE;
        let (now, next) = if is_raw {
            (now_ms, &mut report.next_expiry_ms)
        } else {
            (safe_point, &mut report.next_safe_point)
        };
        scan_while(view, table, range.bounds(), Direction::Forward, |key, row| {
            let due = due(table, row)?;
            if due > now {
                *next = Some(next.map_or(due, |next| next.min(due)));
                return Ok::<_, Error>(true);
            }
            let request = GcRequest { context: None, safe_point };
            let mut command = TxnCommand::new(request.into(), table == RAW_V2_EXPIRY, now_ms);
            command.header.expires_raw_keys = is_raw;
            command.header.resume_key = Bytes::copy_from_slice(key);
            report.commands.push(command);
            Ok(false)
        })?;
    }
    Ok(report)
}

/// The least start timestamp of the locks in the region `range`.
pub fn oldest_lock(range: &KeySpan, view: &dyn View) -> Result<Option<u64>, Error> {
    let mut oldest = None::<u64>;
    scan_while(view, LOCK, range.bounds(), Direction::Forward, |_, row| {
        let start_ts = LockRecord::parse(row)?.start_ts;
        oldest = Some(oldest.map_or(start_ts, |oldest| oldest.min(start_ts)));
        Ok::<_, Error>(true)
    })?;
    Ok(oldest)
}

/// Refuses a transaction at `ts` below `safe_point`.
pub(crate) fn retained(method: KvMethod, ts: u64, safe_point: u64) -> Result<(), Box<KvResponse>> {
    if ts >= safe_point {
        return Ok(());
    }
    Err(Box::new(method.refusal(format_args!(
        "the transaction is too old: its timestamp {ts} is below the GC safe point {safe_point}"
    ))))
}

/// The least safe point, or time, at which a listed key has garbage.
fn due(table: Table, row: &[u8]) -> Result<u64, Error> {
    let listed = u64::from_be_bytes(row.try_into().map_err(|_| corrupt(table, "a timestamp"))?);
    // Records at the safe point stay: a transaction may still start there.
    Ok(if table == GARBAGE { listed.saturating_add(1) } else { listed })
}

/// The keys of this part that are due at `now`. Sets the resume key.
fn due_keys(step: &mut Evaluation<'_>, table: Table, now: u64) -> Result<Vec<Bytes>, Error> {
    let span = step.range.starting_at(&step.header.resume_key);
    let mut keys = Vec::new();
    let mut rows = 0;
    scan_while(step.view, table, span.bounds(), Direction::Forward, |key, row| {
        if rows == step.rows_max() {
            rare!("collection has more keys than a part");
            step.changes.resume_key = Some(Bytes::copy_from_slice(key));
            return Ok::<_, Error>(false);
        }
        rows += 1;
        if due(table, row)? <= now {
            keys.push(Bytes::copy_from_slice(key));
        }
        Ok(true)
    })?;
    Ok(keys)
}

pub(crate) fn expire(step: &mut Evaluation<'_>) -> Fallible<()> {
    let table = RawTable::named(step.header.is_v2, "")?;
    let now_ms = step.header.now_ms;
    let Some(expiry) = table.expiry else { return Ok(()) };
    let mut bytes = 0;
    for key in due_keys(step, expiry, now_ms)? {
        if step.header.is_part_full(bytes) {
            rare!("expiry has more bytes than a part");
            step.changes.resume_key = Some(key);
            break;
        }
        // A put without a TTL does not read, so it leaves the key listed.
        if let Some(row) = step.view.get(table.rows, &key)?.inspect(|row| bytes += row.len())
            && !is_live(table.parse(&row)?.0, now_ms)
        {
            step.changes.delete(table.rows, key.clone());
        }
        step.changes.delete(expiry, key);
    }
    Ok(())
}

pub(crate) fn collect(step: &mut Evaluation<'_>, safe_point: u64) -> Fallible<()> {
    let Some(horizon) = safe_point.checked_sub(1) else { return Ok(()) };
    let mut removals_left = step.rows_max();
    for key in due_keys(step, GARBAGE, safe_point)? {
        if !collect_key(step, &key, horizon, &mut removals_left)? {
            step.changes.resume_key = Some(key);
            break;
        }
    }
    Ok(())
}

/// Removes the records at or below `horizon`, except a `Put` that is visible there. Returns whether
/// it got to the end.
fn collect_key(
    step: &mut Evaluation<'_>,
    key: &Bytes,
    horizon: u64,
    removals_left: &mut usize,
) -> Result<bool, Error> {
    let versions = Versions::load(step.view, key.clone())?;
    let mut visible = versions.change_at(horizon)?;
    if step.bugs.makes(TxnBug::GcResurrectsValue)
        && let Some(deletion) = visible.take_if(|record| !record.is_put())
    {
        visible = versions.change_at(deletion.commit_ts - 1)?;
    }
    let kept = visible.filter(WriteRecord::is_put);
    let mut is_complete = true;
    // Oldest first: between two parts, a deletion must still hide the values below it.
    versions.older(0, horizon, Direction::Reverse, |record| {
        if kept.as_ref().is_none_or(|kept| kept.commit_ts != record.commit_ts) {
            is_complete = *removals_left > 0;
            if is_complete {
                *removals_left -= 1;
                versions.remove_older(&record, &mut step.changes);
            }
        }
        Ok::<_, Error>(is_complete)
    })?;
    if !is_complete {
        rare!("collection stops within a key");
        return Ok(false);
    }
    if let Some(head) = versions.newer_than(horizon) {
        step.changes.put(GARBAGE, key.clone(), head.commit_ts.to_be_bytes().to_vec());
        return Ok(true);
    }
    step.changes.delete(GARBAGE, key.clone());
    match kept {
        Some(kept) => {
            if versions.newer_than(kept.commit_ts).is_some() {
                rare!("kept version becomes its key's head");
                step.changes.delete(WRITE, versioned(key, kept.commit_ts));
            }
            let head = WriteRecord { is_listed: false, ..kept };
            step.changes.put(WRITE, key.clone(), head.encode_to_vec());
        }
        None => step.changes.delete(WRITE, key.clone()),
    }
    Ok(true)
}
