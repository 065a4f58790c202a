//! Keys in hexadecimal, as PD's HTTP API writes them.

use std::fmt::Write;

/// Writes each byte of `key` as two upper-case digits.
pub fn encode(key: &[u8]) -> String {
    key.iter().fold(String::new(), |mut text, byte| {
        // Writing to a string does not fail.
        _ = write!(text, "{byte:02X}");
        text
    })
}

/// Reads pairs of digits of either case. `None`: `text` has another character, or an odd length.
pub fn decode(text: &str) -> Option<Vec<u8>> {
    let mut digits = text.bytes();
    (0..text.len().div_ceil(2)).map(|_| next_byte(&mut digits)).collect()
}

/// Reads one byte from the next two of `digits`. `None`: they are missing, or are no digits.
pub fn next_byte(digits: &mut impl Iterator<Item = u8>) -> Option<u8> {
    let mut digit = || char::from(digits.next()?).to_digit(16);
    u8::try_from(digit()? << 4 | digit()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_round_trip_and_malformed_text_is_refused() {
        assert_eq!(encode(b"\x00\xafk"), "00AF6B");
        assert_eq!(decode("00aF6B").unwrap(), b"\x00\xafk");
        assert_eq!(decode("").unwrap(), b"");
        for text in ["0", "00A", "+1", "0g", "é"] {
            assert_eq!(decode(text), None, "{text}");
        }
    }
}
