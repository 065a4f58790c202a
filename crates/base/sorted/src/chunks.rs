//! A sequence that is cut into short vectors, so that an insertion moves few items.

use std::mem;

/// The items of a chunk. A million items then have about 20,000 chunks.
pub(crate) const CHUNK_MAX: usize = 64;

/// The place of an item, or of the gap before it. The gap at the end is `(chunks, 0)`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) chunk: usize,
    pub(crate) item: usize,
}

/// No chunk is empty, and none has more than [`CHUNK_MAX`] items.
#[derive(Clone)]
pub(crate) struct Chunks<T> {
    pub(crate) chunks: Vec<Vec<T>>,
    pub(crate) len: usize,
}

impl<T> Chunks<T> {
    pub(crate) const fn new() -> Self {
        Self { chunks: Vec::new(), len: 0 }
    }

    pub(crate) fn end(&self) -> Position {
        Position { chunk: self.chunks.len(), item: 0 }
    }

    pub(crate) fn last(&self) -> Option<Position> {
        let item = self.chunks.last()?.len() - 1;
        Some(Position { chunk: self.chunks.len() - 1, item })
    }

    pub(crate) fn get(&self, at: Position) -> Option<&T> {
        self.chunks.get(at.chunk)?.get(at.item)
    }

    pub(crate) fn item_mut(&mut self, at: Position) -> &mut T {
        &mut self.chunks[at.chunk][at.item]
    }

    /// The first item that is not before, or the end.
    pub(crate) fn partition_point(&self, is_before: impl Fn(&T) -> bool) -> Position {
        let chunk = self.chunks.partition_point(|items| items.last().is_some_and(&is_before));
        let item = self.chunks.get(chunk).map_or(0, |items| items.partition_point(&is_before));
        Position { chunk, item }
    }

    pub(crate) fn insert(&mut self, mut at: Position, new: T) -> &mut T {
        if at == self.end() {
            // Ascending keys fill each chunk, where a split would leave half of it free.
            match self.chunks.last() {
                Some(items) if items.len() < CHUNK_MAX => {
                    at = Position { chunk: at.chunk - 1, item: items.len() };
                }
                Some(_) | None => self.chunks.push(Vec::new()),
            }
        } else if self.chunks[at.chunk].len() == CHUNK_MAX {
            let upper = self.chunks[at.chunk].split_off(CHUNK_MAX / 2);
            self.chunks.insert(at.chunk + 1, upper);
            if at.item > CHUNK_MAX / 2 {
                at = Position { chunk: at.chunk + 1, item: at.item - CHUNK_MAX / 2 };
            }
        }
        self.len += 1;
        self.chunks[at.chunk].insert(at.item, new);
        self.item_mut(at)
    }

    pub(crate) fn remove(&mut self, at: Position) -> T {
        let items = &mut self.chunks[at.chunk];
        let removed = items.remove(at.item);
        if items.is_empty() {
            self.chunks.remove(at.chunk);
        } else {
            release_spare(items);
        }
        self.len -= 1;
        removed
    }

    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&mut T) -> bool) {
        for items in &mut self.chunks {
            items.retain_mut(&mut keep);
        }
        self.tidy();
    }

    /// Moves the items from `at` on into a new sequence.
    pub(crate) fn split_off(&mut self, at: Position) -> Self {
        let mut upper = Self { chunks: self.chunks.split_off(at.chunk), len: 0 };
        if let Some(items) = upper.chunks.first_mut() {
            let rest = items.split_off(at.item);
            self.chunks.push(mem::replace(items, rest));
        }
        self.tidy();
        upper.tidy();
        upper
    }

    /// Restores the invariants after a change to many chunks.
    fn tidy(&mut self) {
        self.chunks.retain(|items| !items.is_empty());
        self.len = 0;
        for items in &mut self.chunks {
            release_spare(items);
            self.len += items.len();
        }
    }
}

/// Chunks are never merged, so one that has lost most of its items gives its memory back.
fn release_spare<T>(items: &mut Vec<T>) {
    if items.len() * 8 <= items.capacity() {
        items.shrink_to(items.len() * 2);
    }
}
