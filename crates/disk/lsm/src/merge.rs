//! Merges sorted runs into the newest entry for each key.

use std::{cmp::Ordering, vec};

use quorate_engine::{Direction, Error, Write};

use crate::{
    keys::{begins_with, compare, stem},
    memtable::MemoryCursor,
    table::{
        cursor::RunCursor,
        newest::{KeyVersion, is_newer},
    },
};

#[expect(clippy::large_enum_variant, reason = "a box would cost every seek an allocation per run")]
pub(crate) enum Source<'a> {
    /// The current one of a memtable's recent writes, and those that follow it in the scan.
    Recent(Write<'a>, vec::IntoIter<Write<'a>>),
    Memory(MemoryCursor<'a>),
    Files(RunCursor<'a>),
}

impl<'a> Source<'a> {
    /// Before the first of `writes`, whose keys ascend.
    pub(crate) fn recent(mut writes: Vec<Write<'a>>, direction: Direction) -> Self {
        if direction == Direction::Reverse {
            writes.reverse();
        }
        Self::Recent((&[], None), writes.into_iter())
    }

    #[inline]
    fn advance(&mut self) -> Result<bool, Error> {
        match self {
            Self::Recent(write, rest) => Ok(rest.next().map(|next| *write = next).is_some()),
            Self::Memory(cursor) => Ok(cursor.advance()),
            Self::Files(cursor) => cursor.advance(),
        }
    }

    /// Moves from an entry below `target` to the first one that is not; false at the end.
    #[inline]
    fn seek(&mut self, target: &[u8]) -> Result<bool, Error> {
        match self {
            Self::Recent(write, rest) => {
                let found = rest.find(|next| compare(next.0, target).is_ge());
                Ok(found.map(|next| *write = next).is_some())
            }
            Self::Memory(cursor) => Ok(cursor.seek(target)),
            Self::Files(cursor) => cursor.seek(target),
        }
    }

    /// Moves to the first entry that does not begin with the current key's first `bytes`; false at
    /// the end.
    #[inline]
    fn skip_prefix(&mut self, bytes: usize) -> Result<bool, Error> {
        match self {
            Self::Recent(write, rest) => {
                let prefix = write.0.split_at(bytes).0;
                let found = rest.find(|next| !begins_with(next.0, prefix));
                Ok(found.map(|next| *write = next).is_some())
            }
            Self::Memory(cursor) => Ok(cursor.skip_prefix(bytes)),
            Self::Files(cursor) => cursor.skip_prefix(bytes),
        }
    }

    #[inline]
    fn key(&self) -> &[u8] {
        match self {
            Self::Recent(write, _) => write.0,
            Self::Memory(cursor) => cursor.write.0,
            Self::Files(cursor) => cursor.key(),
        }
    }

    #[inline]
    fn value(&self) -> Option<&[u8]> {
        match self {
            Self::Recent(write, _) => write.1,
            Self::Memory(cursor) => cursor.write.1,
            Self::Files(cursor) => cursor.value(),
        }
    }
}

/// The newest entry for a key.
pub(crate) struct Merged<'a> {
    pub(crate) key: &'a [u8],
    /// `None` for a deletion.
    pub(crate) value: Option<&'a [u8]>,
    /// The position of its source.
    pub(crate) source: usize,
}

pub(crate) struct Merge<'a> {
    /// Newest first.
    sources: Vec<Source<'a>>,
    /// The sources that are at an entry, the next one last. Their keys are distinct.
    order: Vec<usize>,
    /// The source of the entry that was given out last.
    given: Option<usize>,
    /// A buffer for the sources that a seek moves.
    passed: Vec<usize>,
    direction: Direction,
}

impl<'a> Merge<'a> {
    /// Over `sources`, newest first.
    pub(crate) fn new(sources: Vec<Source<'a>>, direction: Direction) -> Result<Self, Error> {
        let count = sources.len();
        let order = Vec::with_capacity(count);
        let mut merge = Self { sources, order, given: None, passed: Vec::new(), direction };
        (0..count).try_for_each(|source| merge.advance(source))?;
        Ok(merge)
    }

    #[inline]
    pub(crate) fn next_entry(&mut self) -> Result<Option<Merged<'_>>, Error> {
        if let Some(given) = self.given {
            self.advance(given)?;
        }
        self.given = self.order.pop();
        Ok(self.given.and_then(|nth| {
            let source = self.sources.get(nth)?;
            Some(Merged { key: source.key(), value: source.value(), source: nth })
        }))
    }

    /// Skips the entries below `target`, which lies above the last one given. Forward only.
    pub(crate) fn seek(&mut self, target: &[u8]) -> Result<(), Error> {
        debug_assert_eq!(self.direction, Direction::Forward);
        self.passed.extend(self.given.take());
        let is_below = |nth: &mut usize| {
            self.sources.get(*nth).is_some_and(|source| compare(source.key(), target).is_lt())
        };
        while let Some(nth) = self.order.pop_if(is_below) {
            self.passed.push(nth);
        }
        self.move_passed(|source| source.seek(target))
    }

    /// Skips the entries that begin with the [`stem`] of the last one given. Forward only.
    pub(crate) fn skip_stem(&mut self) -> Result<(), Error> {
        debug_assert_eq!(self.direction, Direction::Forward);
        let key_of = |nth: usize| self.sources.get(nth).map_or(&[][..], Source::key);
        let Some(given) = self.given.take() else { return Ok(()) };
        let stem = stem(key_of(given));
        self.passed.push(given);
        while let Some(nth) = self.order.pop_if(|nth| begins_with(key_of(*nth), stem)) {
            self.passed.push(nth);
        }
        let bytes = stem.len();
        self.move_passed(|source| source.skip_prefix(bytes))
    }

    /// Skips the last entry given, and those that follow it in its source while they are
    /// [newer](is_newer) than `version`: `count` at most, which it lowers. They are not merged.
    pub(crate) fn skip_newer(
        &mut self,
        version: KeyVersion,
        count: &mut usize,
    ) -> Result<(), Error> {
        self.passed.extend(self.given.take());
        self.move_passed(|source| {
            while source.advance()? {
                *count -= 1;
                if *count == 0 || !is_newer(source.key(), version) {
                    return Ok(true);
                }
            }
            Ok(false)
        })
    }

    /// Moves the passed sources on by `skip`, and into the order.
    #[inline]
    fn move_passed(
        &mut self,
        mut skip: impl FnMut(&mut Source<'a>) -> Result<bool, Error>,
    ) -> Result<(), Error> {
        // Sources tend to keep their order, so each of these usually takes one comparison.
        while let Some(nth) = self.passed.pop() {
            if let Some(source) = self.sources.get_mut(nth)
                && skip(source)?
                && let Some(hidden) = self.insert(nth)
            {
                self.advance(hidden)?;
            }
        }
        Ok(())
    }

    /// Moves a source that is not in the order on, and into the order.
    #[inline]
    fn advance(&mut self, mut moving: usize) -> Result<(), Error> {
        while self.sources.get_mut(moving).map_or(Ok(false), Source::advance)? {
            let Some(hidden) = self.insert(moving) else { break };
            moving = hidden;
        }
        Ok(())
    }

    /// Puts a source into the order. If another is at the same key, the older of the two stays out
    /// and is returned.
    #[inline]
    fn insert(&mut self, nth: usize) -> Option<usize> {
        let key_of = |nth: usize| self.sources.get(nth).map_or(&[][..], Source::key);
        let key = key_of(nth);
        let mut at = self.order.len();
        for other in self.order.iter_mut().rev() {
            match (compare(key, key_of(*other)), self.direction) {
                (Ordering::Equal, _) => {
                    let older = nth.max(*other);
                    *other = nth.min(*other);
                    return Some(older);
                }
                (Ordering::Less, Direction::Forward) | (Ordering::Greater, Direction::Reverse) => {
                    break;
                }
                (Ordering::Less | Ordering::Greater, _) => at -= 1,
            }
        }
        self.order.insert(at, nth);
        None
    }
}
