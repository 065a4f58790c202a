//! HPACK, the compression of header blocks.
//!
//! Source: RFC 7541.

mod decoder;
mod encoder;
mod huffman;
mod table;

pub(super) use self::{decoder::Decoder, encoder::Encoder};

/// The size of each side's dynamic table. The server never announces another.
const TABLE_BYTES: usize = 4096;
/// The overhead of a field, in a table and in a header list.
pub(super) const FIELD_OVERHEAD_BYTES: usize = 32;
/// The index of the dynamic table's newest entry.
const FIRST_DYNAMIC_INDEX: usize = 62;
