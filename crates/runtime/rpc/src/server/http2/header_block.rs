//! HPACK header blocks: replacing an invalid `:authority`.
//!
//! Go clients put values into `:authority` that RFC 3986 does not allow: a socket's path,
//! `#initially=[HOST]`. `h2` resets such calls. So such a value is replaced before `h2` sees it, by
//! one of the *same decoded length*: both sides still agree on the size of the dynamic table, and a
//! later block that names the entry by its index gets the replacement. A valid authority stays,
//! since `--host-whitelist` is checked against it.
//!
//! A block is scanned, not decoded: no table is kept, and only an authority is copied. A block that
//! can't be scanned is passed to `h2`, which reports the error.
//!
//! Source: RFC 7541, 5 (representations), 6 (fields), appendix B (the code, which is canonical:
//! lengths are enough to count symbols).

/// `:authority` in the static table.
const AUTHORITY_INDEX: usize = 1;
/// `:authority` as a literal name.
const AUTHORITY: &[u8] = b":authority";
/// The character that a replaced authority consists of.
const STAND_IN: u8 = b'a';

/// The number of symbols with a code of 5, 6, ... 30 bits. The last one of 30, EOS, is left out: no
/// string may contain it.
const CODES: [u32; 26] =
    [10, 26, 32, 6, 0, 5, 3, 2, 6, 2, 3, 0, 0, 0, 3, 8, 13, 26, 29, 12, 4, 15, 19, 29, 0, 3];
/// The symbols of up to 13 bits in the order of their codes: all that an authority may hold.
const SYMBOLS: &[u8] =
    b"012aceiost %-./3456789=A_bdfghlmnpru:BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz&*,;XZ!\"()?'+|#>\0$@[]~";
/// The shortest code.
const CODE_BITS_MIN: u32 = 5;

/// The block with its invalid `:authority` replaced; `None` if it has no invalid literal one.
pub(super) fn without_authority(block: &[u8]) -> Option<Vec<u8>> {
    let mut rest = block;
    let mut replaced: Option<Vec<u8>> = None;
    while let Some(first) = rest.first().copied() {
        let field = rest;
        let walked = walk_field(first, &mut rest)?;
        let consumed = field.get(..field.len().saturating_sub(rest.len()))?;
        let done = block.len().saturating_sub(field.len());
        let stand_in = match walked {
            Field::Authority(value) => stand_in(consumed, &value),
            Field::Other => None,
        };
        match (stand_in, &mut replaced) {
            (Some(field), Some(out)) => out.extend(field),
            (Some(field), none) => {
                let mut out = block.get(..done)?.to_vec();
                out.extend(field);
                *none = Some(out);
            }
            (None, Some(out)) => out.extend_from_slice(consumed),
            (None, None) => {}
        }
    }
    replaced
}

/// The first literal `:authority` of a block, for debugging a client or a proxy.
pub(super) fn authority(mut block: &[u8]) -> Option<String> {
    loop {
        if let Field::Authority(value) = walk_field(*block.first()?, &mut block)? {
            let text = if value.huffman { decode(value.letters)? } else { value.letters.to_vec() };
            return Some(String::from_utf8_lossy(&text).into_owned());
        }
    }
}

/// A field of a block.
enum Field<'a> {
    /// An `:authority` with a literal value.
    Authority(Value<'a>),
    Other,
}

/// The value of an `:authority`, as it lies in the block.
struct Value<'a> {
    /// The size of its length prefix and its content.
    encoded_bytes: usize,
    huffman: bool,
    letters: &'a [u8],
}

/// Skips one field. `None` if the block is malformed.
fn walk_field<'a>(first: u8, rest: &mut &'a [u8]) -> Option<Field<'a>> {
    let index_bits = match first {
        0x80.. => 7,
        0x40.. => 6,
        0x20.. => 5,
        _ => 4,
    };
    let index = integer(index_bits, rest)?;
    if index_bits == 7 || index_bits == 5 {
        return Some(Field::Other);
    }
    let mut is_authority = index == AUTHORITY_INDEX;
    if index == 0 {
        let (huffman, name) = string(rest)?;
        is_authority = !huffman && name == AUTHORITY;
    }
    let before = rest.len();
    let (huffman, letters) = string(rest)?;
    let encoded_bytes = before.saturating_sub(rest.len());
    Some(if is_authority {
        Field::Authority(Value { encoded_bytes, huffman, letters })
    } else {
        Field::Other
    })
}

/// The field with its value replaced; `None` if that is not possible, or not needed.
fn stand_in(field: &[u8], value: &Value<'_>) -> Option<Vec<u8>> {
    let text = if value.huffman { decode(value.letters)? } else { value.letters.to_vec() };
    let len = text.len();
    if len == 0 || http::uri::Authority::try_from(text).is_ok() {
        return None;
    }
    let mut out = field.get(..field.len().checked_sub(value.encoded_bytes)?)?.to_vec();
    put_len(len, &mut out);
    out.resize(out.len() + len, STAND_IN);
    Some(out)
}

/// An integer whose first byte has `bits` bits of it.
fn integer(bits: u32, rest: &mut &[u8]) -> Option<usize> {
    let max = (1_usize << bits) - 1;
    let mut value = usize::from(take(rest)?) & max;
    if value < max {
        return Some(value);
    }
    // Four more bytes hold every length that a frame can have.
    for shift in [0, 7, 14, 21] {
        let byte = take(rest)?;
        value += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

/// Reads a string: whether it is Huffman-coded, and its bytes.
fn string<'a>(rest: &mut &'a [u8]) -> Option<(bool, &'a [u8])> {
    let huffman = rest.first()? & 0x80 != 0;
    let len = integer(7, rest)?;
    let (letters, after) = rest.split_at_checked(len)?;
    *rest = after;
    Some((huffman, letters))
}

fn take(rest: &mut &[u8]) -> Option<u8> {
    let (first, after) = rest.split_first()?;
    *rest = after;
    Some(*first)
}

/// Writes the length of a plain string.
fn put_len(len: usize, out: &mut Vec<u8>) {
    let byte = |value: usize| u8::try_from(value & 0x7f).unwrap_or(0);
    if len < 0x7f {
        out.push(byte(len));
        return;
    }
    out.push(0x7f);
    let mut more = len - 0x7f;
    while more >= 0x80 {
        out.push(byte(more) | 0x80);
        more >>= 7;
    }
    out.push(byte(more));
}

/// Decodes a Huffman string, with `?` for a rare symbol. `None` if the code is invalid, or ends in
/// more than a byte of padding.
fn decode(letters: &[u8]) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    let mut code = Code::default();
    for byte in letters {
        for bit in (0..8).rev() {
            if code.is_complete_with((byte >> bit) & 1)? {
                let rank = code.shorter + (code.value - code.first);
                text.push(SYMBOLS.get(rank as usize).copied().unwrap_or(b'?'));
                code = Code::default();
            }
        }
    }
    (code.bits < 8).then_some(text)
}

/// The beginning of a symbol's code.
#[derive(Default)]
struct Code {
    bits: u32,
    value: u32,
    /// The first code of this length.
    first: u32,
    /// The number of symbols with shorter codes.
    shorter: u32,
}

impl Code {
    /// Appends one bit. Returns whether that completes a symbol; `None` if no code begins this way.
    fn is_complete_with(&mut self, bit: u8) -> Option<bool> {
        self.bits += 1;
        self.value = (self.value << 1) | u32::from(bit);
        self.first <<= 1;
        if self.bits < CODE_BITS_MIN {
            return Some(false);
        }
        let count = CODES.get((self.bits - CODE_BITS_MIN) as usize)?;
        if self.value.wrapping_sub(self.first) < *count {
            return Some(true);
        }
        self.first += count;
        self.shorter += count;
        Some(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `:method: POST`, then an authority as a literal with indexing, then `te: trailers` without.
    fn block(authority: &[u8]) -> Vec<u8> {
        let mut block = vec![0x83, 0x41];
        block.extend(authority);
        block.extend(b"\x00\x02te\x08trailers");
        block
    }

    /// RFC 7541, C.4.1.
    #[test]
    fn an_authority_is_read_for_the_log() {
        let coded = b"\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
        assert_eq!(authority(&block(coded)).as_deref(), Some("www.example.com"));
    }

    fn plain(text: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        put_len(text.len(), &mut out);
        out.extend(text);
        out
    }

    #[test]
    fn an_authority_gives_way_to_one_of_its_length() {
        for text in [&b"#initially=[db:2379]"[..], b"unix:/run/x", b"%2Frun"] {
            let expected = block(&plain(&vec![b'a'; text.len()]));
            assert_eq!(without_authority(&block(&plain(text))), Some(expected));
        }
        let long = vec![b'/'; 5000];
        assert_eq!(without_authority(&block(&plain(&long))), Some(block(&plain(&[b'a'; 5000]))));
    }

    /// RFC 7541, C.4.1: `www.example.com`, Huffman-coded.
    #[test]
    fn letters_in_the_code_are_counted() {
        let coded = b"\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
        assert_eq!(without_authority(&block(coded)), None, "a valid authority stays");
        // RFC 7541, C.6.1: `https://www.example.com`.
        let url = b"\x91\x9d\x29\xad\x17\x18\x63\xc7\x8f\x0b\x97\xc8\xe9\xae\x82\xae\x43\xd3";
        assert_eq!(without_authority(&block(url)), Some(block(&plain(&[b'a'; 23]))));
        assert_eq!(decode(b"\xff\xff\xff\xff").map(|text| text.len()), None);
        assert_eq!(decode(&[0xff]).map(|text| text.len()), None);
        assert_eq!(decode(&[]).map(|text| text.len()), Some(0));
        assert_eq!(CODES.iter().sum::<u32>(), 256);
    }

    #[test]
    fn a_name_that_is_spelled_out_is_known_too() {
        let mut spelled = vec![0x00];
        spelled.extend(plain(AUTHORITY));
        let mut expected = spelled.clone();
        spelled.extend(plain(b"/x"));
        expected.extend(plain(b"aa"));
        assert_eq!(without_authority(&spelled), Some(expected));
    }

    #[test]
    fn other_blocks_are_left_alone() {
        let names: [&[u8]; 7] = [
            b"",
            b"\x83\x86\xbe\xbf",
            b"\x3f\xe1\x1f\x83",
            b"\x44\x03/ab\x01",
            b"\x41\x00\x83",
            b"\x41\x05ab",
            b"\xff\xff\xff\xff\xff\xff",
        ];
        for block in names {
            assert_eq!(without_authority(block), None, "{block:x?}");
        }
    }
}
