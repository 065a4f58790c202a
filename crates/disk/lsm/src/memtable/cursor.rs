//! Walks one run of a memtable, in either direction.

use std::slice;

use quorate_engine::{Direction, Write};

use super::{Distance, MemoryRun, Slot};
use crate::keys::{Span, begins_with, gallop};

pub(crate) struct MemoryCursor<'a> {
    run: &'a MemoryRun,
    rest: slice::Iter<'a, Slot>,
    direction: Direction,
    pub(crate) write: Write<'a>,
}

impl MemoryRun {
    /// Before the first write in `span`.
    pub(crate) fn cursor(&self, span: Span<'_>, direction: Direction) -> MemoryCursor<'_> {
        MemoryCursor { run: self, rest: self.within(span).iter(), direction, write: (&[], None) }
    }
}

impl MemoryCursor<'_> {
    pub(crate) fn is_at_end(&self) -> bool {
        self.rest.len() == 0
    }

    /// Moves to the next write; false at the end.
    #[inline]
    pub(crate) fn advance(&mut self) -> bool {
        self.direction.next(&mut self.rest).map(|slot| self.write = self.run.write(slot)).is_some()
    }

    /// Moves forward to the first write that does not begin with the current key's first `bytes`;
    /// false at the end.
    #[inline]
    pub(crate) fn skip_prefix(&mut self, bytes: usize) -> bool {
        let prefix = self.write.0.split_at(bytes).0;
        let passed = gallop(self.rest.as_slice(), |slot| begins_with(self.run.key(slot), prefix));
        self.rest.nth(passed).map(|slot| self.write = self.run.write(slot)).is_some()
    }

    /// Moves forward to the next write that is not below `target`; false at the end.
    #[inline]
    pub(crate) fn seek(&mut self, target: &[u8]) -> bool {
        let below = self.run.count_among(target, self.rest.as_slice(), Distance::Near);
        self.rest.nth(below).map(|slot| self.write = self.run.write(slot)).is_some()
    }
}
