//! Deletes all rows in a range. Each part removes whole keys from all tables, so no record is ever
//! left without its value. Other commands may run between two parts.

use bytes::Bytes;
use quorate_engine::{Direction, Error, Table};
use quorate_probe::rare;

use crate::{
    KeySpan, KvRequest, TxnCommand,
    command::Evaluation,
    failure::Fallible,
    mvcc::versions::Versions,
    raw::RawTable,
    tables::{
        DEFAULT, GARBAGE, LOCK, RAW_V2, RAW_V2_EXPIRY, WRITE, decode_key, row_key, scan_while,
    },
};

/// The bytes that one part reads from a table. More than the values of a key's head and lock.
const PART_BYTES_MAX: usize = 32 << 20;

const TXN_TABLES: [Table; 4] = [WRITE, DEFAULT, LOCK, GARBAGE];

/// The tables and the region keys that `request` deletes, if it deletes a range.
#[expect(clippy::wildcard_enum_match_arm, reason = "no other request deletes a range")]
fn target(request: &KvRequest, is_v2: bool) -> Fallible<Option<(Vec<Table>, KeySpan)>> {
    Ok(match request {
        KvRequest::RawDeleteRange(it) => {
            let table = RawTable::named(is_v2, &it.cf)?;
            let tables = table.expiry.into_iter().chain([table.rows]).collect();
            Some((tables, table.span(&it.start_key, &it.end_key)))
        }
        KvRequest::DeleteRange(it) if !it.notify_only => {
            Some((TXN_TABLES.into(), KeySpan::encoded(&it.start_key, &it.end_key)))
        }
        KvRequest::UnsafeDestroyRange(it) => {
            // With API V2 the range may also be one of raw keys.
            let raw: &[Table] = if is_v2 { &[RAW_V2, RAW_V2_EXPIRY] } else { &[] };
            Some(([&TXN_TABLES, raw].concat(), KeySpan::encoded(&it.start_key, &it.end_key)))
        }
        _ => None,
    })
}

impl TxnCommand {
    /// For a range's deletion: the tables and the region keys that this and later parts delete. A
    /// leader may have the engine cut them out instead.
    pub fn remaining_deletion(&self) -> Option<(Vec<Table>, KeySpan)> {
        let (tables, span) = target(&self.request, self.header.is_v2).ok()??;
        Some((tables, span.starting_at(&self.header.resume_key)))
    }
}

pub(crate) fn delete(step: &mut Evaluation<'_>, request: &KvRequest) -> Fallible<()> {
    if let Some((tables, span)) = target(request, step.header.is_v2)? {
        delete_part(step, &tables, &span)?;
    }
    Ok(())
}

fn delete_part(step: &mut Evaluation<'_>, tables: &[Table], span: &KeySpan) -> Result<(), Error> {
    let mut span = span.intersection(step.range).starting_at(&step.header.resume_key);
    let mut rows = Vec::new();
    for &table in tables {
        let mut count = 0;
        let mut bytes = 0;
        let mut cut = None;
        scan_while(step.view, table, span.bounds(), Direction::Forward, |key, row| {
            if count == step.rows_max() || bytes > PART_BYTES_MAX {
                cut = Some(Bytes::copy_from_slice(row_key(table, key)));
            } else {
                (count, bytes) = (count + 1, bytes + row.len());
                rows.push((table, Bytes::copy_from_slice(key)));
            }
            Ok::<_, Error>(cut.is_none())
        })?;
        if let Some(cut) = cut {
            rare!("range deletion has more rows than a part");
            step.changes.resume_key = Some(cut.clone());
            span.end = cut;
        }
    }
    if step.changes.resume_key.as_ref() == Some(&span.start) {
        rare!("deleted key has more versions than a part");
        return delete_old_versions(step, span.start);
    }
    for (table, key) in rows.into_iter().filter(|(_, key)| span.contains(key)) {
        if table == LOCK {
            step.changes.released.push(decode_key(LOCK, &key)?);
        }
        step.changes.delete(table, key);
    }
    Ok(())
}

/// Shrinks a key that has too many versions for one part.
fn delete_old_versions(step: &mut Evaluation<'_>, key: Bytes) -> Result<(), Error> {
    let versions = Versions::load(step.view, key)?;
    let mut count = 0;
    versions.older(0, u64::MAX, Direction::Reverse, |record| {
        versions.remove_older(&record, &mut step.changes);
        count += 1;
        Ok(count < step.rows_max())
    })
}
