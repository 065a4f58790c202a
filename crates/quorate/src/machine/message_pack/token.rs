//! The tokens of `MessagePack`, and the mark of a field's name.
//!
//! The name of a field has a wider length prefix than it needs. Every decoder reads it as a string,
//! also that of release 0.6.0, and no earlier release wrote one. So the bytes themselves record
//! that a value must not be dropped, and tell a struct from a map. A prefix that is wider by two
//! steps says that the value counts even if it is zero or empty, as that of `Some(0)` does.

/// A value without parts, or the header of an array or a map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token<'a> {
    Field { name: &'a [u8], is_set: bool },
    Text(&'a [u8]),
    Scalar { is_empty: bool },
    Array(usize),
    Map(usize),
}

/// The bytes end within the token or the value.
#[derive(Clone, Copy, Debug)]
pub(super) struct Short;

/// The narrowest of the four length prefixes of a string that holds `length`.
fn width_of(length: usize) -> u8 {
    match length {
        0..32 => 0,
        32..0x100 => 1,
        0x100..0x1_0000 => 2,
        _ => 3,
    }
}

/// Writes the length prefix of a string.
#[inline]
pub(super) fn write_prefix(to: &mut Vec<u8>, length: usize, wider_by: u8) {
    let [.., a, b, c, d] = length.to_be_bytes();
    match width_of(length) + wider_by {
        0 => to.push(0xa0 | d),
        1 => to.extend_from_slice(&[0xd9, d]),
        2 => to.extend_from_slice(&[0xda, c, d]),
        _ => to.extend_from_slice(&[0xdb, a, b, c, d]),
    }
}

pub(super) fn write_text(to: &mut Vec<u8>, text: &str) {
    write_prefix(to, text.len(), 0);
    to.extend_from_slice(text.as_bytes());
}

pub(super) fn write_field(to: &mut Vec<u8>, name: &[u8], is_set: bool) {
    write_prefix(to, name.len(), 1 + u8::from(is_set));
    to.extend_from_slice(name);
}

/// Writes the header of a map or an array.
pub(super) fn write_header(to: &mut Vec<u8>, is_map: bool, length: usize) {
    let (short, long) = if is_map { (0x80, 0xde) } else { (0x90, 0xdc) };
    let [.., a, b, c, d] = length.to_be_bytes();
    match length {
        0..16 => to.push(short | d),
        16..0x1_0000 => to.extend_from_slice(&[long, c, d]),
        _ => to.extend_from_slice(&[long + 1, a, b, c, d]),
    }
}

/// The first token of `bytes`, and its length.
#[inline]
pub(super) fn next(bytes: &[u8]) -> Result<(Token<'_>, usize), Short> {
    let (&marker, rest) = bytes.split_first().ok_or(Short)?;
    let part = |from: usize, length: usize| rest.get(from..)?.get(..length);
    let number = |width: usize| {
        let digits = part(0, width).ok_or(Short)?;
        Ok(digits.iter().fold(0, |number, digit| (number << 8) | usize::from(*digit)))
    };
    let string = |width: u8, prefix: usize, length: usize| {
        let name = part(prefix, length).ok_or(Short)?;
        let token = match width - width_of(length) {
            0 => Token::Text(name),
            wider_by => Token::Field { name, is_set: wider_by > 1 },
        };
        Ok((token, 1 + prefix + length))
    };
    let scalar = |prefix: usize, length: usize, may_be_zero: bool| {
        let content = part(prefix, length).ok_or(Short)?;
        let is_empty = may_be_zero && content.iter().all(|it| *it == 0);
        Ok((Token::Scalar { is_empty }, 1 + prefix + length))
    };
    let low = usize::from(marker & 0x1f);
    match marker {
        0x00 | 0xc0 | 0xc2 => scalar(0, 0, true),
        0x01..0x80 | 0xc1 | 0xc3 | 0xe0.. => scalar(0, 0, false),
        0x80..0x90 => Ok((Token::Map(low), 1)),
        0x90..0xa0 => Ok((Token::Array(low & 0x0f), 1)),
        0xa0..0xc0 => string(0, 0, low),
        0xc4..=0xc6 => {
            let prefix = 1 << (marker - 0xc4);
            // A number of 128 bits is written as its bytes.
            number(prefix).and_then(|length| scalar(prefix, length, matches!(length, 0 | 16)))
        }
        0xc7..=0xc9 => {
            let prefix = 1 << (marker - 0xc7);
            scalar(prefix + 1, number(prefix)?, false)
        }
        0xca..=0xd3 => scalar(0, 1 << (marker & 3), true),
        0xd4..=0xd8 => scalar(1, 1 << (marker - 0xd4), false),
        0xd9 => string(1, 1, number(1)?),
        0xda => string(2, 2, number(2)?),
        0xdb => string(3, 4, number(4)?),
        0xdc => Ok((Token::Array(number(2)?), 3)),
        0xdd => Ok((Token::Array(number(4)?), 5)),
        0xde => Ok((Token::Map(number(2)?), 3)),
        0xdf => Ok((Token::Map(number(4)?), 5)),
    }
}

impl Token<'_> {
    /// Whether it is a whole value that is nil, false, zero or without content.
    pub(super) fn is_empty(self) -> bool {
        matches!(
            self,
            Self::Scalar { is_empty: true } | Self::Text([]) | Self::Array(0) | Self::Map(0)
        )
    }
}

/// Whether the first value of `bytes`, which may follow the name of its field, is
/// [empty](Token::is_empty) or a struct of such values.
pub(super) fn is_empty(mut bytes: &[u8]) -> Result<bool, Short> {
    let mut values = 1;
    let mut wants_field = false;
    while values > 0 {
        let (token, length) = next(bytes)?;
        bytes = bytes.split_at(length).1;
        match token {
            Token::Field { is_set: false, .. } => {}
            _ if wants_field => return Ok(false),
            _ if token.is_empty() => values -= 1,
            Token::Map(fields) => values += fields - 1,
            Token::Field { .. } | Token::Text(_) | Token::Scalar { .. } | Token::Array(_) => {
                return Ok(false);
            }
        }
        wants_field = matches!(token, Token::Map(1..));
    }
    Ok(true)
}

/// A quick hash of a name or a token. It is never stored.
pub(super) fn hash(bytes: &[u8]) -> u64 {
    bytes.iter().fold(1, |hash, byte| mix(hash, (*byte).into()))
}

pub(super) fn mix(hash: u64, part: u64) -> u64 {
    (hash.rotate_left(29) ^ part).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}
