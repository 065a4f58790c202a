//! Verifies the checksums of a table file on disk, past the cache.

use quorate_engine::Error;

use super::{
    BlockPointer,
    block::Block,
    cursor::ReadAhead,
    file::{Fault, TableFile, child, tile},
    newest::NewestIndex,
};
use crate::keys::Span;

impl TableFile {
    /// Verifies the blocks that `keys` depend on, and records damage. Stops behind the index block
    /// with which it has read `limit` bytes. Returns the bytes read, and the key to continue at.
    pub(crate) fn verify(
        &self,
        keys: Span<'_>,
        limit: u64,
    ) -> Result<(u64, Option<Vec<u8>>), Error> {
        let mut read = self.root.bytes as u64;
        let root = self.check_header().and_then(|()| self.read_index(self.root));
        let Some(root) = self.unless_damaged(root, Span::ALL)? else { return Ok((read, None)) };
        let is_wanted = |tile: Span<'_>| !tile.intersect(keys).is_empty();
        let mut window = ReadAhead::default();
        for part in (0..root.restarts()).filter(|part| is_wanted(tile(&root, *part, &[]))) {
            let part_keys = tile(&root, part, &[]);
            if read >= limit && part_keys.start > keys.start {
                return Ok((read, Some(part_keys.start.to_vec())));
            }
            let (index, filter) = self.index_and_filter(&root, part)?;
            read = read.saturating_add(filter.bytes as u64);
            self.unless_damaged(self.read_checked(filter), part_keys)?;
            let newest = NewestIndex::in_root(&root, part).map(|newest| newest.pointer);
            for index in [index].into_iter().chain(newest) {
                read = read.saturating_add(index.bytes as u64);
                let Some(index) = self.unless_damaged(self.read_index(index), part_keys)? else {
                    continue;
                };
                for slot in 0..index.restarts() {
                    let block_keys = tile(&index, slot, part_keys.start);
                    if is_wanted(block_keys) {
                        let (data, ..) = child(&index, slot).ok_or_else(|| self.malformed())?;
                        read = read.saturating_add(data.bytes as u64);
                        let stored = window.read(self, data, quorate_engine::Direction::Forward);
                        self.unless_damaged(stored, block_keys)?;
                    }
                }
            }
        }
        Ok((read, None))
    }

    fn read_index(&self, pointer: BlockPointer) -> Result<Block, Fault> {
        Block::parse(self.read_checked(pointer)?).ok_or(Fault::malformed(pointer))
    }

    fn unless_damaged<T>(
        &self,
        read: Result<T, Fault>,
        keys: Span<'_>,
    ) -> Result<Option<T>, Error> {
        match read.map_err(|fault| self.report(fault, keys)) {
            Err(Error::Corrupt { .. }) => Ok(None),
            other => other.map(Some),
        }
    }
}
