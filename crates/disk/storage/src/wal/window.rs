//! Reads a segment in pieces, so that a start needs memory for a batch and not for a whole file.

use quorate_node::LogError;

use super::{error, segments::Segment};

/// The least that is read at once, in bytes.
pub(super) const PIECE_BYTES: usize = 1 << 20;

/// The part of one segment that was read last.
#[derive(Debug, Default)]
pub(super) struct Window {
    start: usize,
    bytes: Vec<u8>,
}

impl Window {
    /// The bytes from `offset` on: at least `length`, unless the file ends before. Space that was
    /// never written is not read, and appears as zeroes.
    pub(super) fn at(
        &mut self,
        segment: &Segment,
        offset: usize,
        length: usize,
    ) -> Result<&[u8], LogError> {
        let clamped = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
        let rest = clamped(segment.size_bytes).saturating_sub(offset);
        if offset < self.start || offset + length.min(rest) > self.start + self.bytes.len() {
            self.start = offset;
            self.bytes.clear();
            self.bytes.resize(length.max(PIECE_BYTES).min(rest), 0);
            let written = clamped(segment.unwritten_from()).saturating_sub(offset);
            let (written, _) = self.bytes.split_at_mut(written.min(length.max(PIECE_BYTES)));
            let read = segment.file.read_exact_at(written, offset as u64);
            read.map_err(|source| error::io(&segment.path, "read", source))?;
        }
        Ok(self.bytes.get(offset - self.start..).unwrap_or_default())
    }
}
