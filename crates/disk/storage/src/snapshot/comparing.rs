//! Delta snapshots: the sender omits what its receiver already has.

use quorate_engine::Table;

use super::{
    pieces::{Cutter, Known},
    record::{Encoder, Mark},
};

/// The receiver's pieces, and the parameters with which they were cut.
#[derive(Debug)]
pub(super) struct Comparison {
    pub(super) known: Known,
    pub(super) salt: u64,
    pub(super) piece_bytes: u32,
}

/// Writes a table's pairs, starting at a piece boundary. If the receiver has a completed piece, its
/// pairs are replaced by a record of its first and last keys. Adjacent pieces are merged into one
/// record.
#[derive(Debug)]
pub(super) struct Comparing<'a> {
    known: &'a Known,
    cutter: Cutter,
    /// The current, unfinished piece.
    piece: Option<Start>,
    /// The preceding range that the receiver has, with the position of its last piece at the
    /// receiver.
    kept: Option<(Start, u32)>,
    last_key: Vec<u8>,
}

/// The start of a piece or range: its buffer position and first key.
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

    /// Adds the next pair. Returns whether it ends a piece.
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

    /// Ends the table.
    pub(super) fn end(mut self, encoder: &mut Encoder) {
        if let Some(name) = self.cutter.end() {
            self.end_piece(encoder, &name);
        }
    }

    fn end_piece(&mut self, encoder: &mut Encoder, name: &[u8; 16]) {
        let (Some(piece), kept) = (self.piece.take(), self.kept.take()) else { return };
        let Some(place) = self.known.place(name) else { return };
        // The receiver has nothing between pieces that are adjacent in its state.
        let start = match kept {
            Some((start, last)) if place.checked_sub(1) == Some(last) => start,
            _ => piece,
        };
        encoder.rewind(&start.mark);
        encoder.kept(&start.key, &self.last_key);
        self.kept = Some((start, place));
    }
}
