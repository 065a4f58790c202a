//! ASCII armor, as `age --armor` writes it and editors save it.

use std::io::{BufRead, Read, Write};

use base64::{Engine, engine::general_purpose::STANDARD as BASE64};
use quorate_text::LineDecoder;

use crate::error::{Error, Result};

const BEGIN: &[u8] = b"-----BEGIN AGE ENCRYPTED FILE-----";
const END: &[u8] = b"-----END AGE ENCRYPTED FILE-----";
/// The most bytes that are read of one line. age writes 64 characters.
pub(crate) const ARMOR_LINE_BYTES_MAX: u64 = 4 << 10;

/// Writes the encrypted file that is inside the armor. [`AgeFile`](crate::AgeFile) authenticates
/// it.
pub fn dearmor(input: &mut dyn BufRead, out: &mut dyn Write) -> Result<()> {
    let mut decoder = LineDecoder::new();
    let mut has_begun = false;
    for number in 1.. {
        let damaged = |what| Error::Armor { line: number, what };
        let mut limited = Read::take(&mut *input, ARMOR_LINE_BYTES_MAX);
        let line =
            decoder.next_line(&mut limited)?.ok_or_else(|| damaged("its last line is missing"))?;
        if limited.limit() == 0 {
            return Err(damaged("the line is too long"));
        }
        match line.trim_ascii() {
            [] => {}
            [b'#', ..] if !has_begun => {}
            BEGIN if !has_begun => has_begun = true,
            _ if !has_begun => return Err(Error::NotEncrypted),
            END => break,
            text => {
                out.write_all(&BASE64.decode(text).map_err(|_| damaged("it is not Base64"))?)?;
            }
        }
    }
    Ok(out.flush()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn armor_is_read_in_any_encoding_and_refused_if_broken() {
        let read = |mut file: &[u8]| {
            let mut out = Vec::new();
            dearmor(&mut file, &mut out).map(|()| out).map_err(|error| error.to_string())
        };
        let armored = |body: &str| [BEGIN, b"\r\n", body.as_bytes(), b"\r\n", END].concat();
        let whole = armored("YWJj\r\nZA==");
        let wide: Vec<u8> = whole.iter().flat_map(|byte| [*byte, 0]).collect();
        assert_eq!([read(&whole).unwrap(), read(&wide).unwrap()], [b"abcd"; 2]);
        assert!(read(&whole[..whole.len() - END.len()]).unwrap_err().contains("is missing"));
        assert!(read(&armored("Y*Jj")).unwrap_err().contains("line 2"));
        assert!(read(&armored(&"YWJj".repeat(1024))).unwrap_err().contains("too long"));
    }
}
