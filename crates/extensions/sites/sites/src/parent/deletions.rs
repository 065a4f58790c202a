//! The deletions under a prefix whose grant ended without a handover.
//!
//! A compaction makes a deleted key look like one that never existed. A recovery must leave the
//! first alone and apply the second, so the parent remembers deletions itself. A log that is full
//! is dropped, and a recovery then keeps the writes that it cannot decide on.

use bytes::Bytes;
use quorate_probe::rare;

use crate::{
    KeyWrite, SiteSpace, SiteSpan, SiteView,
    record::{DELETION, DELETION_LOG, DeletionLog},
    space::{load, load_from, overlapping, row_key, save},
};

fn log_of(view: &dyn SiteView, key: &Bytes) -> Option<DeletionLog> {
    overlapping(view, DELETION_LOG, &SiteSpan::key(key)).pop()
}

fn rows_of(log: &DeletionLog) -> Vec<u8> {
    row_key(DELETION, &[&(log.prefix.len() as u64).to_be_bytes(), &log.prefix])
}

/// Keys with one checksum share a row, which only makes a recovery keep more.
fn row_of(log: &DeletionLog, key: &[u8]) -> Vec<u8> {
    [&rows_of(log)[..], &crc32c::crc32c(key).to_be_bytes()].concat()
}

/// Begins a log for `prefix`, unless one covers it. The logs' prefixes stay disjoint.
pub(super) fn track(space: &mut dyn SiteSpace, prefix: &Bytes) {
    for log in overlapping::<DeletionLog>(space, DELETION_LOG, &SiteSpan::prefix(prefix)) {
        if prefix.starts_with(&log.prefix) {
            return;
        }
        rare!("log of deletions gives way to a wider one");
        forget(space, &log);
    }
    let log = DeletionLog { prefix: prefix.clone(), since: space.revision(), rows: 0 };
    save(space, &row_key(DELETION_LOG, &[prefix]), &log);
}

/// Notes the deletions of the newest revision.
pub(super) fn note(space: &mut dyn SiteSpace, writes: &[KeyWrite]) {
    for write in writes.iter().filter(|write| write.is_delete) {
        let Some(mut log) = log_of(space, &write.key) else { continue };
        let row = row_of(&log, &write.key);
        let revision = space.revision();
        log.rows += u64::from(space.row(&row).is_none());
        if log.rows > space.limits().tracked_deletions {
            rare!("log of deletions is full");
            forget(space, &log);
        } else {
            save(space, &row, &revision);
            save(space, &row_key(DELETION_LOG, &[&log.prefix]), &log);
        }
    }
}

/// Whether `key` is known to have been absent ever since `revision`.
pub(super) fn is_absent_since(view: &dyn SiteView, key: &Bytes, revision: i64) -> bool {
    let Some(log) = log_of(view, key).filter(|log| log.since <= revision) else { return false };
    load::<i64>(view, &row_of(&log, key)).is_none_or(|deleted| deleted <= revision)
        && view.pairs(&SiteSpan::key(key), 0).0.is_empty()
}

fn forget(space: &mut dyn SiteSpace, log: &DeletionLog) {
    let rows = rows_of(log);
    for (row, _) in load_from::<i64>(space, &rows, &rows, usize::MAX).0 {
        space.delete_row(&row);
    }
    space.delete_row(&row_key(DELETION_LOG, &[&log.prefix]));
}
