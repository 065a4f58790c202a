//! Content-defined pieces of a state, by which a sender learns what a receiver already has.
//!
//! Each side cuts its tables, in key order, into pieces of a few kilobytes. A boundary depends only
//! on the pair at it, so a change moves no other boundary. The receiver sends the names (hashes) of
//! its pieces in order ([`Pieces`]); pieces with the same name hold the same pairs ([`Known`]).
//!
//! A name is SipHash-1-3 with 128 bits, keyed by the transfer's salt, which no client knows, so a
//! client cannot construct a collision. The key is derived as `docs/formats/snapshot.md` says.

use std::{
    hash::Hasher,
    ops::{Bound, ControlFlow},
    sync::Arc,
};

use bytes::{BufMut, Bytes, BytesMut};
use quorate_engine::{Direction, Error, Table, View};
use siphasher::sip128::{Hasher128, SipHasher13};

/// The minimum average piece size, in bytes.
const PIECE_BYTES_LEAST: u64 = 64;
/// A piece ends at this multiple of the average size, whatever its last pair.
const PIECE_SIZES_MAX: u64 = 16;
/// The maximum number of the receiver's pieces that a sender remembers. A receiver whose state is
/// as large as the sender's has about half as many, or fewer.
const PIECES_MAX: usize = 1 << 20;
/// The maximum number of names in one part.
const PART_NAMES_MAX: usize = 1 << 16;
/// The maximum bytes scanned for one part, plus one piece. More would keep the sender waiting on a
/// slow disk.
const PART_SCANNED_MAX: u64 = 16 << 20;
/// The length of a name, in bytes.
const NAME_BYTES: usize = 16;

/// The hash of a piece's table and pairs.
type Name = [u8; NAME_BYTES];

/// The average piece size in bytes, for a state of `held_bytes` that is sent in chunks of
/// `chunk_bytes`. It is a trade-off: each change costs a piece, and each piece costs a name.
pub fn piece_bytes(chunk_bytes: usize, held_bytes: u64) -> u32 {
    let by_chunk = chunk_bytes as u64 / 256;
    let by_number = held_bytes / (PIECES_MAX as u64 / 2);
    u32::try_from(by_chunk.max(by_number).max(PIECE_BYTES_LEAST)).unwrap_or(u32::MAX)
}

/// A state that the receiver of a snapshot has.
#[derive(Clone, Debug)]
pub struct Base {
    /// An immutable view of the state.
    pub view: Arc<dyn View>,
    /// The tables that make up the state.
    pub tables: Vec<Table>,
}

/// Cuts a table into pieces.
#[derive(Clone, Debug)]
pub(super) struct Cutter {
    /// The initial hasher for one pair.
    of_pair: SipHasher13,
    /// The initial hasher for a piece, seeded with the table's name.
    of_table: SipHasher13,
    /// The hasher of the current piece.
    of_piece: SipHasher13,
    size_bytes: u64,
    /// The size of the current piece, in bytes.
    bytes: u64,
}

impl Cutter {
    /// A cutter at the start of `table`, or at a piece boundary in it.
    pub(super) fn new(salt: u64, piece_bytes: u32, table: Table) -> Self {
        let of_pair = SipHasher13::new_with_keys(salt, 0);
        let mut of_table = SipHasher13::new_with_keys(salt, 1);
        of_table.write(table.0.as_bytes());
        let size_bytes = u64::from(piece_bytes).max(PIECE_BYTES_LEAST);
        Self { of_pair, of_piece: of_table, of_table, size_bytes, bytes: 0 }
    }

    /// Adds the next pair. Returns the piece's name if the pair ends it.
    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) -> Option<Name> {
        let mut hasher = self.of_pair;
        hasher.write_u64(key.len() as u64);
        hasher.write(key);
        hasher.write(value);
        let pair = hasher.finish128();
        self.of_piece.write_u64(pair.h1);
        self.of_piece.write_u64(pair.h2);
        let bytes = (key.len() + value.len()) as u64;
        self.bytes += bytes;
        let is_last = pair.h1 % self.size_bytes < bytes;
        if is_last || self.bytes >= PIECE_SIZES_MAX * self.size_bytes { self.end() } else { None }
    }

    /// Ends the current piece, and returns its name unless it is empty.
    pub(super) fn end(&mut self) -> Option<Name> {
        let has_pairs = std::mem::take(&mut self.bytes) > 0;
        let piece = std::mem::replace(&mut self.of_piece, self.of_table).finish128();
        has_pairs.then(|| piece.as_u128().to_le_bytes())
    }
}

/// Reads the names of all pieces of a state, a part at a time.
#[derive(Debug)]
pub struct Pieces {
    base: Base,
    salt: u64,
    piece_bytes: u32,
    /// The next table, and the key after which to resume.
    next: (usize, Option<Vec<u8>>),
}

impl Pieces {
    /// The pieces of `base`, cut as a sender with this salt cuts them.
    pub fn new(base: Base, salt: u64, piece_bytes: u32) -> Self {
        Self { base, salt, piece_bytes, next: (0, None) }
    }

    /// The next names, concatenated, and whether they are the last.
    ///
    /// # Errors
    /// Errors of the view.
    pub fn next_part(&mut self) -> Result<(Bytes, bool), Error> {
        let mut names = BytesMut::new();
        let mut scanned = 0;
        while let Some(table) = self.base.tables.get(self.next.0).copied() {
            let mut cutter = Cutter::new(self.salt, self.piece_bytes, table);
            let behind = self.next.1.take();
            let low = behind.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let range = (low, Bound::Unbounded);
            let mut full_at = None;
            self.base.view.scan(table, range, Direction::Forward, &mut |key, value| {
                scanned += (key.len() + value.len()) as u64;
                let Some(name) = cutter.add(key, value) else { return ControlFlow::Continue(()) };
                names.put_slice(&name);
                if names.len() < PART_NAMES_MAX * NAME_BYTES && scanned < PART_SCANNED_MAX {
                    return ControlFlow::Continue(());
                }
                full_at = Some(key.to_vec());
                ControlFlow::Break(())
            })?;
            if full_at.is_some() {
                self.next.1 = full_at;
                return Ok((names.freeze(), false));
            }
            names.extend(cutter.end().into_iter().flatten());
            self.next.0 += 1;
        }
        Ok((names.freeze(), true))
    }
}

/// The pieces that a receiver has.
#[derive(Debug, Default)]
pub struct Known {
    /// Each name with its position in the receiver's state.
    names: Vec<(Name, u32)>,
    is_sorted: bool,
}

impl Known {
    /// Adds one part of the names. Returns whether there is room for more.
    pub fn add(&mut self, part: &[u8]) -> bool {
        for name in part.as_chunks::<NAME_BYTES>().0 {
            if self.names.len() >= PIECES_MAX {
                return false;
            }
            let place = u32::try_from(self.names.len()).unwrap_or(u32::MAX);
            self.names.push((*name, place));
        }
        true
    }

    /// Sorts the names, which is needed before lookups. A million names take noticeable time.
    pub(super) fn sort(&mut self) {
        if !std::mem::replace(&mut self.is_sorted, true) {
            self.names.sort_unstable();
        }
    }

    /// The position of the piece with this name in the receiver's state.
    pub(super) fn place(&self, name: &Name) -> Option<u32> {
        let found = self.names.binary_search_by(|(known, _)| known.cmp(name)).ok()?;
        self.names.get(found).map(|(_, place)| *place)
    }
}

#[cfg(test)]
mod tests {
    use quorate_engine::{Batch, Durability, Engine, MemoryEngine};

    use super::*;

    #[test]
    fn names_come_in_bounded_parts_and_only_so_many_are_known() {
        let table = Table("t");
        let mut engine = MemoryEngine::new();
        let mut batch = Batch::new();
        // Each pair is large enough to be a piece.
        (0..=PART_NAMES_MAX).for_each(|key| batch.put(table, key.to_be_bytes(), [0; 64]));
        engine.commit(batch, Durability::Relaxed).unwrap();
        let mut pieces =
            Pieces::new(Base { view: engine.view().unwrap(), tables: vec![table] }, 1, 64);
        let [(full, is_last), (rest, _)] = [(); 2].map(|()| pieces.next_part().unwrap());
        assert_eq!((full.len(), is_last, rest.len()), (1 << 20, false, NAME_BYTES));

        let mut known = Known::default();
        assert!((0..PIECES_MAX / PART_NAMES_MAX).all(|_| known.add(&full)));
        assert!(!known.add(&rest));
        assert_eq!(known.names.len(), PIECES_MAX);
    }
}
