//! A region's pairs as a sequence of chunks, and the pairs of a chunk.

use std::{
    ops::{Bound, ControlFlow},
    sync::Arc,
};

use bytes::{BufMut, BytesMut};
use quorate_engine::{Direction, Error, View};
use quorate_lsm::TableRange;

use crate::wire::Chunk;

/// Reads a region from one view, a chunk at a time.
#[derive(Debug)]
pub(crate) struct RangeReader {
    view: Arc<dyn View>,
    /// The unread part of each table's range.
    ranges: Vec<TableRange>,
    table: usize,
    chunk_bytes: usize,
}

impl RangeReader {
    pub(crate) fn new(view: Arc<dyn View>, ranges: Vec<TableRange>, chunk_bytes: usize) -> Self {
        Self { view, ranges, table: 0, chunk_bytes }
    }

    /// The next chunk. Only the last one can be empty.
    pub(crate) fn next_chunk(&mut self) -> Result<Chunk, Error> {
        let mut pairs = BytesMut::new();
        let mut table = 0;
        while let Some(range) = self.ranges.get_mut(self.table).filter(|_| pairs.is_empty()) {
            let end = range.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let bounds = (Bound::Included(range.start.as_slice()), end);
            let mut resume = None;
            self.view.scan(range.table, bounds, Direction::Forward, &mut |key, value| {
                if !pairs.is_empty() && pairs.len() >= self.chunk_bytes {
                    resume = Some(key.to_vec());
                    return ControlFlow::Break(());
                }
                put_pair(&mut pairs, key, value);
                ControlFlow::Continue(())
            })?;
            table = self.table;
            match resume {
                Some(key) => range.start = key,
                None => self.table += 1,
            }
        }
        Ok(Chunk { table, pairs: pairs.freeze(), is_last: self.table >= self.ranges.len() })
    }
}

/// Adds a key and its value to a chunk's pairs.
pub(crate) fn put_pair(pairs: &mut BytesMut, key: &[u8], value: &[u8]) {
    for part in [key, value] {
        pairs.put_u32_le(u32::try_from(part.len()).unwrap_or(u32::MAX));
        pairs.put_slice(part);
    }
}

/// Takes the first key and value off a chunk's pairs. `None`: they are cut short.
pub(crate) fn take_pair<'a>(pairs: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let mut part = || {
        let (length, rest) = pairs.split_first_chunk()?;
        let (part, rest) =
            rest.split_at_checked(usize::try_from(u32::from_le_bytes(*length)).ok()?)?;
        *pairs = rest;
        Some(part)
    };
    Some((part()?, part()?))
}
