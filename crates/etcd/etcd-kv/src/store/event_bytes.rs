//! The memory of the keys and values in events.
//!
//! A command that is decoded in place consists of slices of its log entry, and that may be a slice
//! of a peer's whole message. Watches keep thousands of events and count only their own bytes, so
//! an event keeps such a slice only if it is large.

use bytes::{Bytes, BytesMut};

/// Keys and values up to this size are packed together.
const PACKED_BYTES_MAX: usize = 1 << 10;
/// The size of a chunk of packed keys and values. It is small, since a stalled watch may keep one
/// event of each chunk, and is charged only for that.
const CHUNK_BYTES: usize = 4 << 10;
/// A value of this size is not copied, if it is most of its command. It may keep a message of 1 MiB
/// alive, so the events keep at most 16 times what they count.
const SHARED_BYTES_MIN: usize = 64 << 10;

#[derive(Debug, Default)]
pub(crate) struct EventBytes {
    /// The unused rest of the current chunk.
    chunk: BytesMut,
    /// The size of the current command, if the keys and values that it writes are slices of it.
    pub(crate) shared_command_bytes: Option<usize>,
}

impl EventBytes {
    /// The same bytes of the current command, in memory that an event may keep.
    #[inline]
    pub(crate) fn keep(&mut self, bytes: Bytes) -> Bytes {
        let Some(command_bytes) = self.shared_command_bytes else { return bytes };
        self.copy(&bytes, command_bytes).unwrap_or(bytes)
    }

    /// A copy of a part of a command; `None` if an event may keep the part itself.
    pub(crate) fn copy(&mut self, part: &[u8], command_bytes: usize) -> Option<Bytes> {
        if part.len() >= SHARED_BYTES_MIN && part.len() >= command_bytes / 2 {
            return None;
        }
        if part.is_empty() || part.len() > PACKED_BYTES_MAX {
            return Some(Bytes::copy_from_slice(part));
        }
        if self.chunk.capacity() < part.len() {
            self.chunk = BytesMut::with_capacity(CHUNK_BYTES);
        }
        self.chunk.extend_from_slice(part);
        Some(self.chunk.split().freeze())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_part_of_a_command_keeps_its_entry_alive() {
        let entry = Bytes::from(vec![7; 100_000]);
        let mut events = EventBytes { shared_command_bytes: Some(entry.len()), ..<_>::default() };
        for (length, is_shared) in [(0, false), (9, false), (20_000, false), (70_000, true)] {
            let kept = events.keep(entry.slice(..length));
            assert_eq!((kept.len(), entry.is_unique()), (length, !is_shared));
        }
    }
}
