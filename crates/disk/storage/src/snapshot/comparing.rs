//! The sender leaves out what its receiver has.

use quorate_engine::Table;

use super::{
    pieces::{Cutter, Known},
    record::{Encoder, Mark},
};

/// What the receiver has, and how to ask.
#[derive(Debug)]
pub(super) struct Comparison {
    pub(super) known: Known,
    pub(super) salt: u64,
    pub(super) piece_bytes: u32,
}

/// Writes the pairs of a table, from the beginning of one of its pieces on; when a piece has ended that the receiver has, its pairs are
/// taken back, and only its ends are written. Neighbours become one.
#[derive(Debug)]
pub(super) struct Comparing<'a> {
    known: &'a Known,
    cutter: Cutter,
    /// The piece that has not ended.
    piece: Option<Start>,
    /// What the receiver has before it, with its last piece's place there.
    kept: Option<(Start, u32)>,
    last_key: Vec<u8>,
}

/// Where something begins.
#[derive(Debug)]
struct Start {
    mark: Mark,
    key: Vec<u8>,
}

impl<'a> Comparing<'a> {
    pub(super) fn new(comparison: &'a Comparison, table: Table) -> Self {
        let Comparison { known, salt, piece_bytes } = comparison;
        let cutter = Cutter::new(*salt, *piece_bytes, table);
        Self { known, cutter, piece: None, kept: None, last_key: Vec::new() }
    }

    /// The next pair. Whether a piece ends with it.
    pub(super) fn pair(&mut self, encoder: &mut Encoder, key: &[u8], value: &[u8]) -> bool {
        if self.piece.is_none() {
            self.piece = Some(Start { mark: encoder.mark(), key: key.to_vec() });
        }
        encoder.pair(key, value);
        self.last_key.clear();
        self.last_key.extend_from_slice(key);
        let ended = self.cutter.add(key, value);
        if let Some(name) = ended {
            self.end_piece(encoder, &name);
        }
        ended.is_some()
    }

    /// The table has no more pairs.
    pub(super) fn end(mut self, encoder: &mut Encoder) {
        if let Some(name) = self.cutter.end() {
            self.end_piece(encoder, &name);
        }
    }

    fn end_piece(&mut self, encoder: &mut Encoder, name: &[u8; 16]) {
        let (Some(piece), kept) = (self.piece.take(), self.kept.take()) else { return };
        let Some(place) = self.known.place(name) else { return };
        // The receiver has nothing between pieces that are neighbours there.
        let start = match kept {
            Some((start, last)) if place.checked_sub(1) == Some(last) => start,
            _ => piece,
        };
        encoder.rewind(&start.mark);
        encoder.kept(&start.key, &self.last_key);
        self.kept = Some((start, place));
    }
}
