//! Decodes a client's header blocks.
//!
//! Source: RFC 7541, 5 (integers and strings) and 6 (fields).

use super::{TABLE_BYTES, huffman, table::Table};

/// The decoding state of one connection.
#[derive(Debug, Default)]
pub(in crate::server::http2) struct Decoder {
    table: Table,
    /// The name and value of the literal field that is being read.
    literal: Vec<u8>,
    /// Whether the last block has changed the table. If not, it would yield the same fields again.
    pub(in crate::server::http2) has_changed: bool,
}

impl Decoder {
    /// Passes the name and value of each field to `field`. `None` if the block is malformed or
    /// `field` says so, after which the two sides' tables differ.
    pub(in crate::server::http2) fn decode(
        &mut self,
        mut block: &[u8],
        mut field: impl FnMut(&[u8], &[u8]) -> Option<()>,
    ) -> Option<()> {
        self.has_changed = false;
        // A change of the table's size may only come first.
        while let Some(0x20..0x40) = block.first() {
            self.has_changed = true;
            self.table.resize(integer(5, &mut block)?)?;
        }
        while let Some(&first) = block.first() {
            match first {
                0x80.. => {
                    let (name, value) = self.table.get(integer(7, &mut block)?)?;
                    field(name, value)?;
                }
                0x20..0x40 => return None,
                _ => {
                    let is_indexed = first >= 0x40;
                    let name_len = self.read_literal(if is_indexed { 6 } else { 4 }, &mut block)?;
                    let (name, value) = self.literal.split_at_checked(name_len)?;
                    field(name, value)?;
                    if is_indexed {
                        self.has_changed = true;
                        self.table.insert(&self.literal, name_len);
                    }
                }
            }
        }
        if self.literal.capacity() > TABLE_BYTES {
            self.literal = Vec::new();
        }
        Some(())
    }

    /// Returns the length of the field's name.
    fn read_literal(&mut self, index_bits: u32, block: &mut &[u8]) -> Option<usize> {
        self.literal.clear();
        match integer(index_bits, block)? {
            0 => string(block, &mut self.literal)?,
            index => self.literal.extend_from_slice(self.table.get(index)?.0),
        }
        let name_len = self.literal.len();
        string(block, &mut self.literal)?;
        Some(name_len)
    }
}

/// Reads an integer that has `bits` bits in its first byte.
fn integer(bits: u32, block: &mut &[u8]) -> Option<usize> {
    let max = (1_usize << bits) - 1;
    let mut value = usize::from(*block.split_off_first()?) & max;
    if value < max {
        return Some(value);
    }
    // Four more bytes hold every length that a block can have.
    for shift in [0, 7, 14, 21] {
        let byte = block.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

/// Appends a string to `out`.
fn string(block: &mut &[u8], out: &mut Vec<u8>) -> Option<()> {
    let is_coded = block.first()? & 0x80 != 0;
    let len = integer(7, block)?;
    let text = block.split_off(..len)?;
    if is_coded {
        return huffman::decode(text, out);
    }
    out.extend_from_slice(text);
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(decoder: &mut Decoder, block: &[u8]) -> Option<String> {
        let mut text = String::new();
        decoder.decode(block, |name, value| {
            text.extend([str::from_utf8(name).unwrap(), "=", str::from_utf8(value).unwrap(), " "]);
            Some(())
        })?;
        Some(text)
    }

    /// RFC 7541, C.3.
    #[test]
    fn later_blocks_name_the_fields_of_earlier_ones() {
        let mut decoder = Decoder::default();
        fields(&mut decoder, b"\x82\x86\x84\x41\x0fwww.example.com").unwrap();
        fields(&mut decoder, b"\x82\x86\x84\xbe\x58\x08no-cache").unwrap();
        let third = fields(&mut decoder, b"\x82\x87\x85\xbf\x40\x0acustom-key\x0ccustom-value");
        let expected = ":method=GET :scheme=https :path=/index.html :authority=www.example.com \
                        custom-key=custom-value ";
        assert_eq!(third.unwrap(), expected);
    }

    #[test]
    fn dynamic_table_keeps_the_newest_fields_that_fit() {
        let mut decoder = Decoder::default();
        // Each takes 40 bytes, so 102 fit.
        for number in 0..5000 {
            fields(&mut decoder, format!("\x40\x01n\x07{number:07}").as_bytes()).unwrap();
        }
        assert_eq!(fields(&mut decoder, b"\xbe\xff\x24").unwrap(), "n=0004999 n=0004898 ");
        assert_eq!(fields(&mut decoder, b"\xff\x25"), None);
        assert_eq!(fields(&mut decoder, b"\x3f\x09\xbe").unwrap(), "n=0004999 ");
        assert_eq!(fields(&mut decoder, b"\xbf"), None);
        // A field that does not fit leaves nothing.
        fields(&mut decoder, b"\x40\x01n\x0812345678").unwrap();
        assert_eq!(fields(&mut decoder, b"\xbe"), None);
    }

    #[test]
    fn malformed_blocks_are_refused() {
        let blocks: [&[u8]; 6] = [
            b"\x80",
            b"\xbe",
            b"\x82\x20",
            b"\x3f\xe2\x1f",
            b"\x00\x05ab",
            b"\xff\xff\xff\xff\xff\x01",
        ];
        for block in blocks {
            assert_eq!(fields(&mut Decoder::default(), block), None, "{block:x?}");
        }
    }
}
