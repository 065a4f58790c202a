//! Loads a snapshot's pairs into an empty engine.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use quorate_engine::{Batch, Direction, Durability, Engine, Error};

use super::RedbEngine;
use crate::snapshot::{Base, Record, SnapshotError, SnapshotHead, SnapshotReader};

/// Pairs are put into the engine in batches of about this size.
const LOAD_BYTES: usize = 4 << 20;

/// Loads a whole snapshot into an empty engine, durably. Ranges that it omits are copied from
/// `base`.
pub(super) fn load(
    reader: &mut SnapshotReader,
    engine: &mut RedbEngine,
    base: Option<&Base>,
) -> Result<(), SnapshotError> {
    let mut loading = Loading { engine, table: String::new(), pairs: Vec::new(), bytes: 0 };
    let head = read_pairs(reader, base, &mut |table, key, value| {
        if loading.table != table {
            loading.flush()?;
            table.clone_into(&mut loading.table);
        }
        loading.put(key, value)
    })?;
    loading.flush()?;
    engine.note_installed(&head);
    Ok(engine.commit(Batch::new(), Durability::Durable)?)
}

/// Takes a table's name, a key and its value.
type PutPair<'a> = dyn FnMut(&str, &[u8], &[u8]) -> Result<(), Error> + 'a;

/// Passes all pairs of a snapshot to `put` in order. Ranges that it omits are read from `base`.
pub(super) fn read_pairs(
    reader: &mut SnapshotReader,
    base: Option<&Base>,
    put: &mut PutPair<'_>,
) -> Result<SnapshotHead, SnapshotError> {
    let mut head = SnapshotHead::default();
    let mut table = String::new();
    while let Some(record) = reader.next_record()? {
        match record {
            Record::Head(found) => head = found,
            Record::Table(name) => table = name,
            Record::Pair(key, value) => put(&table, &key, &value)?,
            Record::Kept(first, last) => {
                let Some(base) = base else {
                    return Err(reader
                        .reject("the snapshot omits data that this member does not have".into()));
                };
                copy(base, &table, &first, &last, put)?;
            }
            Record::End { .. } => {}
        }
    }
    Ok(head)
}

/// Copies the base's pairs in a key range.
fn copy(
    base: &Base,
    name: &str,
    first: &[u8],
    last: &[u8],
    put: &mut PutPair<'_>,
) -> Result<(), Error> {
    let Some(table) = base.tables.iter().copied().find(|table| table.0 == name) else {
        return Ok(());
    };
    let range = (Bound::Included(first), Bound::Included(last));
    let mut done = Ok(());
    base.view.scan(table, range, Direction::Forward, &mut |key, value| {
        done = put(name, key, value);
        if done.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    done
}

struct Loading<'a> {
    engine: &'a mut RedbEngine,
    table: String,
    /// Buffered pairs, in key order.
    pairs: Vec<(Bytes, Bytes)>,
    bytes: usize,
}

impl Loading<'_> {
    /// Buffers a copy of the pair, so that the source buffer is not pinned.
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        self.bytes += key.len() + value.len();
        self.pairs.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        if self.bytes > LOAD_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), Error> {
        if self.pairs.is_empty() {
            return Ok(());
        }
        self.bytes = 0;
        self.engine.load(&self.table, &std::mem::take(&mut self.pairs))
    }
}

#[cfg(test)]
mod tests {
    use std::{path::Path, sync::Arc};

    use super::*;
    use crate::EngineConfig;
    use quorate_vfs::MemoryVfs;

    #[test]
    fn pairs_of_a_snapshot_go_into_the_engine_a_batch_at_a_time() {
        let vfs = Arc::new(MemoryVfs::new());
        let engine = &mut RedbEngine::open(vfs, Path::new("/d"), EngineConfig::default()).unwrap();
        let mut loading = Loading { engine, table: "t".into(), pairs: Vec::new(), bytes: 0 };
        let waiting = [1, 2, 3, 4, 5].map(|key| {
            loading.put(&[key], &vec![key; LOAD_BYTES / 4]).unwrap();
            loading.pairs.len()
        });
        assert_eq!(waiting, [1, 2, 3, 0, 1]);
    }
}
