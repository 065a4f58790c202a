//! Field encoding for the library's own formats: see `docs/formats/library.md`.

use std::collections::BTreeSet;

use quorate_raft::{EntryId, Index, NodeId, Term};

/// Appends fields to a buffer.
#[derive(Debug, Default)]
pub(crate) struct Encoder(pub(crate) Vec<u8>);

impl Encoder {
    /// Returns the bytes that `write` appends to an empty buffer.
    pub(crate) fn collect(write: impl FnOnce(&mut Self) -> &mut Self) -> Vec<u8> {
        let mut encoder = Self::default();
        write(&mut encoder);
        encoder.0
    }

    pub(crate) fn u8(&mut self, value: u8) -> &mut Self {
        self.raw(&[value])
    }

    pub(crate) fn u64(&mut self, value: u64) -> &mut Self {
        self.raw(&value.to_le_bytes())
    }

    pub(crate) fn flag(&mut self, value: bool) -> &mut Self {
        self.u8(value.into())
    }

    pub(crate) fn raw(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }

    pub(crate) fn bytes(&mut self, bytes: impl AsRef<[u8]>) -> &mut Self {
        self.u64(bytes.as_ref().len() as u64).raw(bytes.as_ref())
    }

    pub(crate) fn list<T>(
        &mut self,
        items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
        mut write: impl FnMut(&mut Self, T) -> &mut Self,
    ) -> &mut Self {
        let items = items.into_iter();
        self.u64(items.len() as u64);
        for item in items {
            write(self, item);
        }
        self
    }

    pub(crate) fn entry(&mut self, entry: EntryId) -> &mut Self {
        self.u64(entry.term.0).u64(entry.index.0)
    }

    pub(crate) fn nodes(&mut self, nodes: &BTreeSet<NodeId>) -> &mut Self {
        self.list(nodes, |to, node| to.u64(node.0))
    }

    pub(crate) fn numbers(&mut self, numbers: &BTreeSet<u64>) -> &mut Self {
        self.list(numbers, |to, number| to.u64(*number))
    }

    /// Appends the checksum of everything so far.
    pub(crate) fn seal(&mut self) -> &mut Self {
        let sum = crc32c::crc32c(&self.0);
        self.raw(&sum.to_le_bytes())
    }
}

/// Verifies the checksum of [`Encoder::seal`], and returns the bytes before it.
pub(crate) fn unseal(bytes: &[u8]) -> Option<&[u8]> {
    let (content, sum) = bytes.split_last_chunk()?;
    (crc32c::crc32c(content) == u32::from_le_bytes(*sum)).then_some(content)
}

/// Takes fields from the front of a buffer. `None` means that the bytes are malformed.
#[derive(Debug)]
pub(crate) struct Decoder<'a>(&'a [u8]);

impl<'a> Decoder<'a> {
    /// Decodes `bytes` with `read`, which must consume all of them.
    pub(crate) fn whole<T>(
        bytes: &'a [u8],
        read: impl FnOnce(&mut Self) -> Option<T>,
    ) -> Option<T> {
        let mut decoder = Self(bytes);
        read(&mut decoder).filter(|_| decoder.0.is_empty())
    }

    pub(crate) fn u8(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        Some(u64::from_le_bytes(self.0.split_off(..8)?.try_into().ok()?))
    }

    /// The version of a state machine.
    pub(crate) fn version(&mut self) -> Option<u32> {
        self.u64()?.try_into().ok()
    }

    pub(crate) fn flag(&mut self) -> Option<bool> {
        self.u8().filter(|value| *value <= 1).map(|value| value == 1)
    }

    pub(crate) fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }

    pub(crate) fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.u64()?).ok()?;
        self.0.split_off(..length)
    }

    pub(crate) fn text(&mut self) -> Option<String> {
        str::from_utf8(self.bytes()?).ok().map(str::to_owned)
    }

    /// Nothing is reserved for the announced length, so memory follows the input.
    pub(crate) fn list<T, C: FromIterator<T>>(
        &mut self,
        mut read: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<C> {
        (0..self.u64()?).map(|_| read(self)).collect()
    }

    pub(crate) fn entry(&mut self) -> Option<EntryId> {
        Some(EntryId { term: Term(self.u64()?), index: Index(self.u64()?) })
    }

    pub(crate) fn node(&mut self) -> Option<NodeId> {
        self.u64().map(NodeId)
    }
}
