//! The tokens of `MessagePack`, and the mark of a field's name.
//!
//! The name of a field has a wider length prefix than it needs. Every decoder reads it as a string,
//! also that of release 0.6.0, and no earlier release wrote one. So the bytes themselves record
//! that a value must not be dropped, and tell a struct from a map. A prefix that is wider by two
//! steps says that the value counts even if it is zero or empty, as that of `Some(0)` does. The
//! name of a unit variant and the tag of an enum have the widest prefix.
//!
//! A value that does not begin with a name has a *stamp*: its first token is wider than it needs.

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
#[inline]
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
    let [.., d] = length.to_be_bytes();
    match (length, wider_by) {
        (..32, 0) => to.push(0xa0 | d),
        (..32, 1) => to.extend_from_slice(&[0xd9, d]),
        _ => write_long_prefix(to, length, wider_by),
    }
}

fn write_long_prefix(to: &mut Vec<u8>, length: usize, wider_by: u8) {
    let [.., a, b, c, d] = length.to_be_bytes();
    match width_of(length) + wider_by {
        1 => to.extend_from_slice(&[0xd9, d]),
        2 => to.extend_from_slice(&[0xda, c, d]),
        _ => to.extend_from_slice(&[0xdb, a, b, c, d]),
    }
}

#[inline]
pub(super) fn write_text(to: &mut Vec<u8>, text: &str) {
    write_prefix(to, text.len(), 0);
    to.extend_from_slice(text.as_bytes());
}

#[inline]
pub(super) fn write_field(to: &mut Vec<u8>, name: &[u8], is_set: bool) {
    write_prefix(to, name.len(), 1 + u8::from(is_set));
    to.extend_from_slice(name);
}

/// Writes the header of a map or an array.
#[inline]
pub(super) fn write_header(to: &mut Vec<u8>, is_map: bool, length: usize) {
    let (short, long) = if is_map { (0x80, 0xde) } else { (0x90, 0xdc) };
    let [.., a, b, c, d] = length.to_be_bytes();
    match length {
        0..16 => to.push(short | d),
        16..0x1_0000 => to.extend_from_slice(&[long, c, d]),
        _ => to.extend_from_slice(&[long + 1, a, b, c, d]),
    }
}

/// Whether the value in `bytes` begins with a marked name or has a stamp, so that no earlier
/// release wrote it.
#[inline]
pub(super) fn is_marked(bytes: &[u8]) -> bool {
    let first = match bytes {
        [0xdc | 0xde, 0, 0..16, ..]
        | [0xdd | 0xdf, 0, 0, ..]
        | [0xcf, 0, 0, 0, 0, ..]
        | [0xd3, 0..0x80, ..]
        | [0xd3, 0xff, 0xff, 0xff, 0xff, 0x80..=0xff, ..] => return true,
        [0x80..0x90, key @ ..] | [0xde, _, _, key @ ..] => key,
        _ => bytes,
    };
    matches!(first, [0xd9, 0..32, ..] | [0xda, 0, ..] | [0xdb | 0xc9, 0, 0, ..])
}

/// Stamps the value from `at` on, if it is an array or a map with entries, and has a wider header.
pub(super) fn stamp(bytes: &mut Vec<u8>, at: usize) {
    match *bytes.split_at(at).1 {
        [short @ 0x81..=0x9f, ..] => {
            let marker = if short < 0x90 { 0xde } else { 0xdc };
            bytes.splice(at..=at, [marker, 0, short & 0x0f]);
        }
        [marker @ (0xdc | 0xde), ..] => _ = bytes.splice(at..=at, [marker + 1, 0, 0]),
        _ => {}
    }
}

/// The bare integer in `bytes` with a stamp, if it has none and some other form holds it.
pub(super) fn stamped_integer(bytes: &[u8]) -> Option<Vec<u8>> {
    let number = i64::try_from(integer(bytes)?).ok()?;
    let marker = if u32::try_from(number).is_ok() { 0xcf } else { 0xd3 };
    Some([&[marker], &number.to_be_bytes()[..]].concat()).filter(|it| it != bytes)
}

/// The value of the token with these `bytes`, if it is an integer.
fn integer(bytes: &[u8]) -> Option<i128> {
    let (first, rest): (i128, _) = match bytes {
        [0xcc..=0xcf, rest @ ..] => (0, rest),
        [first @ (0..0x80 | 0xe0..=0xff), rest @ ..] | [0xd0..=0xd3, first, rest @ ..] => {
            (first.cast_signed().into(), rest)
        }
        _ => return None,
    };
    Some(rest.iter().fold(first, |number, digit| (number << 8) | i128::from(*digit)))
}

/// The content and the length of the first token of `bytes`, if it is a whole string.
#[inline]
pub(super) fn string(bytes: &[u8]) -> Option<(&[u8], usize)> {
    let (prefix, length) = match *bytes {
        [short @ 0xa0..0xc0, ..] => (1, u32::from(short & 0x1f)),
        [0xd9, d, ..] => (2, d.into()),
        [0xda, c, d, ..] => (3, u16::from_be_bytes([c, d]).into()),
        [0xdb, a, b, c, d, ..] => (5, u32::from_be_bytes([a, b, c, d])),
        _ => return None,
    };
    let content = bytes.get(prefix..)?.get(..length as usize)?;
    Some((content, prefix + content.len()))
}

/// The bytes of the first value of `bytes`, with all its parts.
pub(super) fn value(bytes: &[u8]) -> Result<&[u8], Short> {
    let mut end = 0;
    let mut values = 1_usize;
    while values > 0 {
        let (token, length) = next(bytes.split_at(end).1)?;
        end += length;
        values = (values - 1).saturating_add(match token {
            Token::Array(items) => items,
            Token::Map(entries) => entries.saturating_mul(2),
            Token::Field { .. } | Token::Text(_) | Token::Scalar { .. } => 0,
        });
    }
    Ok(bytes.split_at(end).0)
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
    let (words, rest) = bytes.as_chunks();
    let hash = rest.iter().fold(1, |hash, byte| mix(hash, (*byte).into()));
    words.iter().fold(hash, |hash, word| mix(hash, u64::from_le_bytes(*word)))
}

#[inline]
pub(super) fn mix(hash: u64, part: u64) -> u64 {
    (hash.rotate_left(29) ^ part).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// Writes the name of a unit variant, or a tag, with its mark.
#[inline]
pub(super) fn write_variant(to: &mut Vec<u8>, name: &str) {
    write_prefix(to, name.len(), 3);
    to.extend_from_slice(name.as_bytes());
}

/// Whether the marked name at the start of `bytes` is that of a variant. From 32 bytes on, the
/// name of a field has the same prefix.
pub(super) fn is_variant(bytes: &[u8]) -> bool {
    matches!(bytes, [0xdb, 0, 0, 0, 0..32, ..])
}

/// The type of the extension that tells a tally of a skipped field. It is never stored.
const SKIPPED: u8 = 0x52;

/// Writes that the struct at `depth` has skipped the field `name`.
pub(super) fn write_skipped(to: &mut Vec<u8>, depth: usize, name: &str) {
    let [.., a, b, c, d] = (name.len() + 2).to_be_bytes();
    let [.., high, low] = depth.to_be_bytes();
    to.extend_from_slice(&[0xc9, a, b, c, d, SKIPPED, high, low]);
    to.extend_from_slice(name.as_bytes());
}

/// The depth and the name, if [`write_skipped`] wrote `token`.
pub(super) fn skipped(token: &[u8]) -> Option<(usize, &[u8])> {
    let [0xc9, 0, 0, _, _, SKIPPED, high, low, name @ ..] = token else { return None };
    Some((u16::from_be_bytes([*high, *low]).into(), name))
}

/// The kinds of values that an untagged enum can tell apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Nil,
    Bool,
    Natural,
    Negative,
    Float,
    Text,
    Array,
    Map,
    Other,
}

impl Kind {
    /// The kind of the first value of `bytes`.
    pub(super) fn of(bytes: &[u8]) -> Self {
        match bytes.first() {
            Some(0xc0) => Self::Nil,
            Some(0xc2 | 0xc3) => Self::Bool,
            Some(..0x80 | 0xcc..=0xcf) => Self::Natural,
            Some(0xd0..=0xd3 | 0xe0..) => Self::Negative,
            Some(0xca | 0xcb) => Self::Float,
            Some(0xa0..0xc0 | 0xd9..=0xdb) => Self::Text,
            Some(0x90..0xa0 | 0xdc | 0xdd) => Self::Array,
            Some(0x80..0x90 | 0xde | 0xdf) => Self::Map,
            _ => Self::Other,
        }
    }
}

/// The hash of a token that has these `bytes`, or 0 if it is empty or has parts. An integer or a
/// float has the same hash in every width that holds it exactly.
pub(super) fn value_hash(token: Token<'_>, bytes: &[u8]) -> u64 {
    let hash = match (token, bytes) {
        _ if token.is_empty() => return 0,
        (Token::Array(_) | Token::Map(_), _) => return 0,
        (Token::Text(text) | Token::Field { name: text, .. }, _) => hash(text),
        (_, [0xca, a, b, c, d]) => f64::from(f32::from_be_bytes([*a, *b, *c, *d])).to_bits(),
        (_, [0xcb, rest @ ..]) => rest.try_into().map_or(0, u64::from_be_bytes),
        _ => !integer(bytes).map_or_else(|| hash(bytes), |it| hash(&it.to_le_bytes())),
    };
    scatter(hash)
}

/// Prepares a hash for a sum. Without this, those of different numbers would often be the same.
pub(super) fn scatter(hash: u64) -> u64 {
    (0..3).fold(hash, |hash, _| mix(hash, hash >> 17))
}
