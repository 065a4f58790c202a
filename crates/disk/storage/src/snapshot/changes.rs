//! Computes the writes that turn the receiver's state into a snapshot's.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use quorate_engine::{Batch, Direction, Table};

use super::{Base, Record, SnapshotError, SnapshotHead, SnapshotReader};

/// The approximate memory overhead of one write, in bytes.
const WRITE_BYTES: usize = 100;

/// The writes that turn `base` into the state in the snapshot; `None` when they take more than
/// `bytes_max` of memory.
///
/// # Errors
/// Errors of the file and the view; [`SnapshotError::Corrupt`] when keys don't ascend.
pub(crate) fn changes(
    reader: &mut SnapshotReader,
    base: &Base,
    bytes_max: usize,
) -> Result<Option<(SnapshotHead, Batch)>, SnapshotError> {
    let mut head = SnapshotHead::default();
    let mut gap: Option<Gap> = None;
    let mut unnamed = base.tables.clone();
    let mut writes = Writes { batch: Batch::new(), bytes: 0, bytes_max };
    while let Some(record) = reader.next_record()? {
        match record {
            Record::Head(found) => head = found,
            Record::Table(name) => {
                writes.close(base, gap.take(), Bound::Unbounded)?;
                let table = base.tables.iter().copied().find(|table| table.0 == name);
                let table = table.ok_or_else(|| reader.reject(format!("unknown table {name}")))?;
                unnamed.retain(|other| *other != table);
                gap = Some(Gap::whole(table));
            }
            Record::Pair(key, value) => {
                let Some(gap) = &mut gap else { continue };
                let before = gap.pairs.last().map(|(key, _)| key).or(gap.behind.as_ref());
                if before.is_some_and(|before| *before >= key) {
                    return Err(reader.reject(format!("keys of {} don't ascend", gap.table.0)));
                }
                writes.bytes += key.len() + value.len() + WRITE_BYTES;
                gap.pairs.push((own(&key), own(&value)));
            }
            Record::Kept(first, last) => {
                let Some(ended) = gap.take() else { continue };
                let table = ended.table;
                writes.close(base, Some(ended), Bound::Excluded(&first))?;
                gap = Some(Gap { table, behind: Some(own(&last)), pairs: Vec::new() });
            }
            Record::End { .. } => {
                writes.close(base, gap.take(), Bound::Unbounded)?;
                for table in std::mem::take(&mut unnamed) {
                    writes.close(base, Some(Gap::whole(table)), Bound::Unbounded)?;
                }
            }
        }
        if writes.are_too_many() {
            return Ok(None);
        }
    }
    Ok(Some((head, writes.batch)))
}

/// A key range between two kept ranges, for which the snapshot has every pair.
struct Gap {
    table: Table,
    behind: Option<Bytes>,
    pairs: Vec<(Bytes, Bytes)>,
}

impl Gap {
    fn whole(table: Table) -> Self {
        Self { table, behind: None, pairs: Vec::new() }
    }
}

struct Writes {
    batch: Batch,
    /// Their approximate size in memory.
    bytes: usize,
    bytes_max: usize,
}

impl Writes {
    fn are_too_many(&self) -> bool {
        self.bytes > self.bytes_max
    }

    /// Closes a gap before `high`: writes the pairs that differ from the base, and removes those
    /// that only the base has.
    fn close(
        &mut self,
        base: &Base,
        gap: Option<Gap>,
        high: Bound<&[u8]>,
    ) -> Result<(), SnapshotError> {
        let Some(Gap { table, behind, pairs }) = gap else { return Ok(()) };
        let low = behind.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let mut wanted = pairs.into_iter().peekable();
        base.view.scan(table, (low, high), Direction::Forward, &mut |key, value| {
            while let Some((new, content)) = wanted.next_if(|(new, _)| **new < *key) {
                self.batch.put(table, new, content);
            }
            match wanted.next_if(|(new, _)| **new == *key) {
                Some((_, same)) if same == value => {}
                Some((changed, content)) => self.batch.put(table, changed, content),
                None => {
                    self.bytes += key.len() + WRITE_BYTES;
                    self.batch.delete(table, key);
                }
            }
            if self.are_too_many() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        for (new, content) in wanted {
            self.batch.put(table, new, content);
        }
        Ok(())
    }
}

/// A copy that does not pin the chunk.
fn own(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}
