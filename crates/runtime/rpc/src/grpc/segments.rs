//! Encoded messages as a list of pieces, so that large values need not be copied.
//!
//! A value of a megabyte that a thousand streams send is one allocation. Small parts are copied
//! together, since a piece of their own costs more than the copy.

use std::{collections::VecDeque, sync::Arc};

use bytes::{BufMut, Bytes};
use prost::{
    Message,
    encoding::{WireType, encode_key, encode_varint},
};

use super::PREFIX_BYTES;
use crate::admission::{Charge, MemoryAccount, SHARED_BYTES_MIN};

/// Copied bytes are gathered up to this size.
const COPIED_BYTES_MAX: usize = 64 * 1024;

/// Bytes that are being encoded, or wait to be sent.
#[derive(Debug, Default)]
pub struct Segments {
    done: VecDeque<Bytes>,
    tail: Vec<u8>,
    /// Values that are not copied, each with its place in `tail`.
    between: Vec<(usize, Bytes)>,
    bytes: usize,
}

/// Messages that are already encoded, with their prefixes.
impl From<Vec<u8>> for Segments {
    fn from(encoded: Vec<u8>) -> Self {
        let mut segments = Self::default();
        (segments.bytes, segments.tail) = (encoded.len(), encoded);
        segments
    }
}

impl Segments {
    /// The number of bytes.
    pub fn len(&self) -> usize {
        self.bytes
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// All bytes, if they were copied into one piece.
    pub(crate) fn contiguous(&self) -> Option<&[u8]> {
        (self.done.is_empty() && self.between.is_empty()).then_some(&self.tail)
    }

    /// Charges every piece.
    pub(super) fn charge(&mut self, account: &Arc<MemoryAccount>) -> Vec<Charge> {
        self.cut();
        self.done.iter().map(|piece| account.charge_piece(piece)).collect()
    }

    /// Takes the first piece.
    pub fn pop(&mut self) -> Option<Bytes> {
        if self.done.is_empty() && !self.between.is_empty() {
            self.cut();
        }
        let piece = match self.done.pop_front() {
            Some(piece) => piece,
            None if self.tail.is_empty() => return None,
            None => std::mem::take(&mut self.tail).into(),
        };
        self.bytes -= piece.len();
        Some(piece)
    }

    /// Makes room to copy `bytes` more.
    #[inline]
    pub fn reserve(&mut self, bytes: usize) {
        self.tail.reserve(bytes);
    }

    /// Makes room to copy `bytes` now, and for as much of `later_bytes` as fits the same piece.
    /// A piece that is full ends here, because growing it would copy it again.
    #[inline]
    pub fn reserve_ahead(&mut self, bytes: usize, later_bytes: usize) {
        if self.tail.capacity() - self.tail.len() < bytes {
            if self.tail.len() >= SHARED_BYTES_MIN {
                self.cut();
            }
            self.tail.reserve((bytes + later_bytes).min(COPIED_BYTES_MAX).max(bytes));
        }
    }

    /// Appends a copy of a message, with its prefix.
    pub fn push_message(&mut self, message: &impl Message) {
        let length = message.encoded_len();
        if length >= SHARED_BYTES_MIN {
            // An exact allocation, so that the earlier messages need not be moved into it.
            self.cut();
        }
        self.reserve(PREFIX_BYTES + length);
        self.push_prefix(length);
        self.push_copied(message);
    }

    /// Appends a copy of a message's fields.
    pub fn push_copied(&mut self, message: &impl Message) {
        self.push_with(|tail| {
            // Encoding into a growable buffer cannot fail.
            let _ = message.encode(tail);
        });
    }

    /// Appends the key and length of a length-delimited field.
    #[inline]
    pub fn push_nested(&mut self, tag: u32, length: usize) {
        self.push_with(|tail| {
            encode_key(tag, WireType::LengthDelimited, tail);
            encode_varint(length as u64, tail);
        });
    }

    /// Appends the prefix of a message of `length` bytes.
    #[inline]
    pub fn push_prefix(&mut self, length: usize) {
        self.push_with(|tail| put_prefix(tail, length));
    }

    /// Appends bytes without copying them. That pays off from [`SHARED_BYTES_MIN`] on.
    pub fn push_shared(&mut self, value: &Bytes) {
        self.cut();
        self.bytes += value.len();
        self.done.push_back(value.clone());
    }

    /// As [`Self::push_shared`], for one of many values in a message. The copied bytes between
    /// them share one allocation, which lives until the last of them is sent.
    pub fn push_between(&mut self, value: &Bytes) {
        self.bytes += value.len();
        self.between.push((self.tail.len(), value.clone()));
    }

    /// Puts `head` before everything else.
    pub fn prepend(&mut self, head: &[u8]) {
        self.bytes += head.len();
        if self.contiguous().is_some() {
            self.tail.splice(..0, head.iter().copied());
        } else {
            self.done.push_front(Bytes::copy_from_slice(head));
        }
    }

    /// Appends the bytes that `put` appends to its buffer.
    #[inline]
    pub fn push_with(&mut self, put: impl FnOnce(&mut Vec<u8>)) {
        let before = self.tail.len();
        put(&mut self.tail);
        self.bytes += self.tail.len() - before;
        if self.tail.len() >= COPIED_BYTES_MAX {
            self.cut();
        }
    }

    fn cut(&mut self) {
        if self.tail.is_empty() && self.between.is_empty() {
            return;
        }
        let mut copied = Bytes::from(std::mem::take(&mut self.tail));
        let mut from = 0;
        self.done.reserve(2 * self.between.len() + 1);
        for (at, value) in std::mem::take(&mut self.between) {
            let before = copied.split_to(at - std::mem::replace(&mut from, at));
            self.done.extend([before, value].into_iter().filter(|piece| !piece.is_empty()));
        }
        if !copied.is_empty() {
            self.done.push_back(copied);
        }
    }
}

/// Writes the prefix of an uncompressed message of `length` bytes.
#[inline]
pub fn put_prefix(out: &mut impl BufMut, length: usize) {
    out.put_u8(0);
    out.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
}
