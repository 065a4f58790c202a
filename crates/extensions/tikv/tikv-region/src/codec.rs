//! The bytes of records, admin entries and packets: a format byte, then the value in
//! [postcard](https://postcard.jamesmunns.com/wire-format)'s encoding.
//!
//! The order of fields and variants is part of the format. A new variant goes last; any other
//! change needs a new format byte.

use std::convert::Infallible;

use serde::{Deserialize, Serialize};

/// The format that is written, and the only one that is read.
pub const REGION_FORMAT: u8 = 1;

/// A decoding error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// Another version of the program wrote them.
    #[error("it has format {0}, and this version reads only format {REGION_FORMAT}")]
    Format(u8),
    /// They are not a value of the expected type.
    #[error("it is malformed: {0}")]
    Malformed(String),
}

/// The bytes of `value`.
///
/// # Panics
/// If its `Serialize` fails, which a derived one does not.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    encode_sized(value, 32)
}

/// As [`encode`], for a value that takes about `bytes`.
///
/// # Panics
/// As [`encode`].
pub fn encode_sized<T: Serialize>(value: &T, bytes: usize) -> Vec<u8> {
    let output = Output(Vec::with_capacity(bytes));
    postcard::serialize_with_flavor(&(REGION_FORMAT, value), output)
        .expect("a derived `Serialize` does not fail")
}

/// Postcard's own outputs either can't be given a capacity, or copy a byte at a time.
struct Output(Vec<u8>);

impl postcard::ser_flavors::Flavor for Output {
    type Output = Vec<u8>;
    type PushError = Infallible;
    type FinalizeError = Infallible;

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> Result<(), Infallible> {
        // Most integers take one byte, which is not worth a call of `memcpy`.
        match bytes {
            [byte] => self.0.push(*byte),
            _ => self.0.extend_from_slice(bytes),
        }
        Ok(())
    }

    #[inline]
    fn try_push(&mut self, byte: u8) -> Result<(), Infallible> {
        self.0.push(byte);
        Ok(())
    }

    fn finalize(self) -> Result<Vec<u8>, Infallible> {
        Ok(self.0)
    }
}

/// The value that `bytes` hold, with nothing after it.
pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, CodecError> {
    let malformed = |what: &dyn std::fmt::Display| CodecError::Malformed(what.to_string());
    let (format, body) = bytes.split_first().ok_or_else(|| malformed(&"it is empty"))?;
    if *format != REGION_FORMAT {
        return Err(CodecError::Format(*format));
    }
    match postcard::take_from_bytes(body).map_err(|error| malformed(&error))? {
        (value, []) => Ok(value),
        (_, _) => Err(malformed(&"bytes follow its end")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{RegionState, descriptor::tests::bootstrapped};

    #[test]
    fn format_1_is_stable() {
        let state = RegionState::new(bootstrapped().remove(2));
        let bytes = b"\x01\x03\x01g\x01p\x01\x01\x03\x81\x80\x40\x82\x80\x40\x83\x80\x40\0\0\0\0";
        assert_eq!(encode(&state), bytes);
        assert_eq!(decode(bytes), Ok(state));
    }

    #[test]
    fn other_formats_and_lengths_are_refused() {
        let bytes = encode(&RegionState::new(bootstrapped().remove(2)));
        for length in 0..bytes.len() {
            assert!(decode::<RegionState>(bytes.split_at(length).0).is_err());
        }
        assert!(decode::<RegionState>(&[bytes.as_slice(), &[0]].concat()).is_err());
        assert_eq!(decode::<RegionState>(&[2, 0]), Err(CodecError::Format(2)));
    }
}
