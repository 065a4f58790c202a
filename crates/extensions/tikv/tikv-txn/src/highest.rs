//! The highest timestamp and keyspace id that a region's data shows to have been given out.
//!
//! Placement's own counters may be lost or outdated, and must not fall below these.

use std::ops::Bound;

use bytes::Bytes;
use quorate_engine::{Direction, Error, View};
use quorate_tikv_proto::kvrpcpb::Op;

use crate::{
    KeySpan, memcomparable,
    mvcc::records::{LockRecord, WriteRecord},
    tables::{LOCK, RAW_MODE, RAW_V2, TXN_MODE, WRITE, scan_while},
};

/// The highest numbers found so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HighestUsed {
    /// The timestamp of a commit or a lock.
    pub timestamp: u64,
    /// The id of a keyspace.
    pub keyspace: u32,
}

impl HighestUsed {
    /// Notes a region's boundary. A new keyspace gets its own regions, so its end shows it even
    /// while it has no keys. Here and below, a number above `most` is not one of placement's.
    pub fn note_boundary(&mut self, boundary: &[u8], most: Self) {
        if let Some(&[RAW_MODE | TXN_MODE, high, middle, low]) =
            memcomparable::decode(boundary).as_deref()
        {
            let ended = u32::from_be_bytes([0, high, middle, low]).saturating_sub(1);
            if ended <= most.keyspace {
                self.keyspace = self.keyspace.max(ended);
            }
        }
    }

    /// Notes the first `rows_max` rows of each table in `span`. Returns the key at which to go on,
    /// unless it has read all. A table is read only up to its first damage in `span`, since a
    /// recovery must also work on damaged survivors.
    pub fn note_rows(
        &mut self,
        view: &dyn View,
        span: &KeySpan,
        most: Self,
        rows_max: usize,
    ) -> Result<Option<Bytes>, Error> {
        for (table, mode) in [(RAW_V2, RAW_MODE), (WRITE, TXN_MODE), (LOCK, TXN_MODE)] {
            let first = u32::from(mode) << 24;
            let [start, end] =
                [first, first + most.keyspace + 1].map(|it| it.to_be_bytes().to_vec());
            let keyspaces = KeySpan::new(start, end).intersection(span);
            despite_damage(scan_while(
                view,
                table,
                keyspaces.bounds(),
                Direction::Reverse,
                |key, _| {
                    let id =
                        key.first_chunk().map_or(0, |prefix| u32::from_be_bytes(*prefix) - first);
                    self.keyspace = self.keyspace.max(id);
                    Ok(false)
                },
            ))?;
        }
        let mut next = None::<Bytes>;
        for table in [WRITE, LOCK] {
            // The second table is read no further than the first, so that one key resumes both.
            let stop = next.clone();
            let (start, end) = span.bounds();
            let bounds = (start, stop.as_deref().map_or(end, Bound::Excluded));
            let mut rows = 0;
            despite_damage(scan_while(view, table, bounds, Direction::Forward, |key, row| {
                if rows == rows_max {
                    next = Some(Bytes::copy_from_slice(key));
                    return Ok(false);
                }
                rows += 1;
                let timestamp =
                    if table == WRITE { commit_timestamp(row) } else { lock_timestamp(row) }?;
                if timestamp <= most.timestamp {
                    self.timestamp = self.timestamp.max(timestamp);
                }
                Ok(true)
            }))?;
        }
        Ok(next)
    }
}

/// A client can roll back any timestamp, also one that was never given out.
fn commit_timestamp(row: &[u8]) -> Result<u64, Error> {
    let record = WriteRecord::parse(row)?;
    Ok(if record.kind() == Op::Rollback { 0 } else { record.commit_ts })
}

fn lock_timestamp(row: &[u8]) -> Result<u64, Error> {
    let lock = LockRecord::parse(row)?;
    Ok(lock.owners().iter().map(|it| it.start_ts.max(it.for_update_ts)).max().unwrap_or(0))
}

fn despite_damage(read: Result<(), Error>) -> Result<(), Error> {
    if matches!(read, Err(Error::Corrupt { .. })) { Ok(()) } else { read }
}
