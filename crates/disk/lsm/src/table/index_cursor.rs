//! Finds data blocks in a file's two-level index, and moves from one to the next.

use std::{borrow::Cow, ops::Range};

use quorate_engine::{Direction, Error};

use super::{
    BlockPointer, Tally,
    block::{Block, BlockCursor},
    file::{Fault, TableFile, child, tile},
    history::HISTORY_BLOCKS,
    newest::{NewestIndex, NewestScan},
};
use crate::{
    cache::BlockId,
    keys::{Span, compare},
};

/// The position of one data block in a file's index.
pub(crate) struct IndexCursor<'a> {
    pub(crate) file: &'a TableFile,
    root: Cow<'a, Block>,
    /// The entry of `root` that leads to `index`.
    part: usize,
    index: Block,
    /// The entry of `index` that leads to `data`.
    slot: usize,
    pub(crate) data: BlockPointer,
    pub(super) before: Tally,
    /// With this, it follows the indexes of the newest entries where they serve.
    newest: Option<NewestScan<'a>>,
    /// The offset of `index`, if [histories](super::history) may stand for its blocks in that scan.
    history_base: Option<u64>,
}

impl<'a> IndexCursor<'a> {
    /// At the block whose tile has `key`; `None` behind the last one.
    pub(crate) fn at_or_after(file: &'a TableFile, key: &[u8]) -> Result<Option<Self>, Error> {
        Self::at_or_after_for(file, key, None)
    }

    /// The same for a scan that may want only the newest entries.
    pub(crate) fn at_or_after_for(
        file: &'a TableFile,
        key: &[u8],
        newest: Option<NewestScan<'a>>,
    ) -> Result<Option<Self>, Error> {
        Self::find(file, newest, |index| index.first_above(key))
    }

    /// At the block whose tile has the keys just below `end`; `None` behind the last one.
    pub(crate) fn before(file: &'a TableFile, end: &[u8]) -> Result<Option<Self>, Error> {
        Self::find(file, None, |index| {
            index.search(|nth| Some(compare(index.restart(nth)?.0, end).is_lt()))
        })
    }

    fn find(
        file: &'a TableFile,
        newest: Option<NewestScan<'a>>,
        choose: impl Fn(&Block) -> Option<usize>,
    ) -> Result<Option<Self>, Error> {
        let root = file.root()?;
        let part = choose(&root).ok_or_else(|| file.malformed())?;
        (part < root.restarts()).then(|| Self::enter(file, root, part, newest, choose)).transpose()
    }

    pub(super) fn enter(
        file: &'a TableFile,
        root: Cow<'a, Block>,
        part: usize,
        newest: Option<NewestScan<'a>>,
        choose: impl Fn(&Block) -> Option<usize>,
    ) -> Result<Self, Error> {
        let (all, ..) = child(&root, part).ok_or_else(|| file.malformed())?;
        let copy = newest.and_then(|scan| Some((NewestIndex::in_root(&root, part)?, scan)));
        let (pointer, history_base) = match copy {
            Some((copy, scan)) if copy.serves(scan) => (copy.pointer, None),
            // Only stems with many versions have a copy.
            Some((copy, scan)) if copy.is_whole_in(scan) => (all, Some(all.offset)),
            Some(_) | None => (all, None),
        };
        let index = file.index_block(pointer);
        let index = index.map_err(|fault| file.report(fault, tile(&root, part, &[])))?;
        let slot = choose(&index).filter(|slot| *slot < index.restarts());
        let slot = slot.ok_or_else(|| file.malformed())?;
        let (data, before, _) = child(&index, slot).ok_or_else(|| file.malformed())?;
        Ok(Self { file, root, part, index, slot, data, before, newest, history_base })
    }

    /// The id in the cache of the history that may stand for the data block. It names a byte inside
    /// the index block, so no block has it.
    #[inline]
    pub(super) fn history_id(&self) -> Option<BlockId> {
        Some((self.file.number, self.history_base? + 1 + (self.slot / HISTORY_BLOCKS) as u64))
    }

    fn history_slots(&self) -> Range<usize> {
        let first = self.slot - self.slot % HISTORY_BLOCKS;
        first..self.index.restarts().min(first + HISTORY_BLOCKS)
    }

    /// The data blocks of that history; `None` for a malformed pointer.
    pub(super) fn history_blocks(&self) -> impl Iterator<Item = Option<BlockPointer>> {
        self.history_slots().map(|slot| Some(child(&self.index, slot)?.0))
    }

    /// Moves to the last of them.
    pub(super) fn pass_history(&mut self) -> Result<(), Error> {
        self.go_to(self.history_slots().end - 1)
    }

    #[inline]
    fn go_to(&mut self, slot: usize) -> Result<(), Error> {
        let (data, before, _) = child(&self.index, slot).ok_or_else(|| self.file.malformed())?;
        (self.slot, self.data, self.before) = (slot, data, before);
        Ok(())
    }

    /// The tile of the data block.
    pub(crate) fn keys(&self) -> Span<'_> {
        let start = if self.slot == 0 { tile(&self.root, self.part, &[]).start } else { &[] };
        tile(&self.index, self.slot, start)
    }

    pub(crate) fn report(&self, fault: Fault) -> Error {
        self.file.report(fault, self.keys())
    }

    /// Moves to the next block; false at the end of the file.
    pub(crate) fn advance(&mut self, direction: Direction) -> Result<bool, Error> {
        let next = |nth: usize, block: &Block| match direction {
            Direction::Forward => Some(nth + 1).filter(|next| *next < block.restarts()),
            Direction::Reverse => nth.checked_sub(1),
        };
        if let Some(slot) = next(self.slot, &self.index) {
            self.go_to(slot)?;
        } else if let Some(part) = next(self.part, &self.root) {
            *self =
                Self::enter(
                    self.file,
                    self.root.clone(),
                    part,
                    self.newest,
                    |index| match direction {
                        Direction::Forward => Some(0),
                        Direction::Reverse => Some(index.restarts() - 1),
                    },
                )?;
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Moves to the next block whose tile ends after `key`; false at the end of the file.
    pub(crate) fn advance_to(&mut self, key: &[u8]) -> Result<bool, Error> {
        if !self.advance(Direction::Forward)? {
            return Ok(false);
        }
        if self.keys().ends_after(key) {
            return Ok(true);
        }
        Ok(Self::at_or_after_for(self.file, key, self.newest)?.map(|found| *self = found).is_some())
    }

    /// Whether the tile of the data block has `key`, which is not below it.
    #[inline]
    pub(super) fn tile_ends_after(&self, key: &[u8]) -> bool {
        self.index.restart(self.slot).is_some_and(|(end, _)| compare(key, end).is_lt())
    }

    /// Moves forward to the block whose tile has `key`, and returns true, if the index block at
    /// hand leads to it. The search takes growing steps, so a near block is found soonest.
    pub(super) fn seek_nearby(&mut self, key: &[u8]) -> Result<bool, Error> {
        let slot = self.index.first_above_from(self.slot, key);
        let slot = slot.ok_or_else(|| self.file.malformed())?;
        let is_here = slot < self.index.restarts();
        if is_here {
            self.go_to(slot)?;
        }
        Ok(is_here)
    }

    pub(super) fn block(&self) -> Result<Block, Error> {
        self.file.data_block(self.data).map_err(|fault| self.report(fault))
    }

    /// Runs `read` on a cursor before the first entry of the data block.
    pub(super) fn with_block<T>(
        &self,
        read: impl FnOnce(&mut BlockCursor) -> Option<T>,
    ) -> Result<T, Error> {
        let mut entries = BlockCursor::default();
        entries.reset(self.block()?);
        read(&mut entries).ok_or_else(|| self.report(Fault::malformed(self.data)))
    }
}
