//! Decodes UTF-8 and UTF-16, with or without byte order marks, and with any line ends.

use std::{
    fmt,
    io::{self, BufRead},
};

use crate::FileKind;

const BYTE_ORDER_MARK: char = '\u{feff}';

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    Utf8,
    Utf16Little,
    Utf16Big,
}

impl Encoding {
    /// UTF-16 without a byte order mark is recognized by two leading ASCII characters.
    fn of(start: &[u8]) -> Self {
        match start {
            [0xff, 0xfe, ..] | [1..=127, 0, 1..=127, 0, ..] => Self::Utf16Little,
            [0xfe, 0xff, ..] | [0, 1..=127, 0, 1..=127, ..] => Self::Utf16Big,
            _ => Self::Utf8,
        }
    }

    fn unit(self, pair: [u8; 2]) -> u16 {
        if self == Self::Utf16Big { u16::from_be_bytes(pair) } else { u16::from_le_bytes(pair) }
    }

    /// The characters of `bytes`, with `None` for each invalid sequence.
    fn characters(self, bytes: &[u8]) -> Box<dyn Iterator<Item = Option<char>> + '_> {
        if self == Self::Utf8 {
            return Box::new(bytes.utf8_chunks().flat_map(|chunk| {
                let invalid = (!chunk.invalid().is_empty()).then_some(None);
                chunk.valid().chars().map(Some).chain(invalid)
            }));
        }
        let (pairs, odd) = bytes.as_chunks();
        let characters = char::decode_utf16(pairs.iter().map(move |pair| self.unit(*pair)));
        Box::new(characters.map(Result::ok).chain(odd.iter().map(|_| None)))
    }
}

/// The reason why a file is not text. It never quotes the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextError {
    /// The file is binary, and of this kind.
    Binary(FileKind),
    /// The line with this number has invalid bytes outside a comment.
    Encoding(u64),
}

impl fmt::Display for TextError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Binary(kind) => write!(f, "it is not text, but {kind}"),
            Self::Encoding(line) => {
                write!(f, "line {line}: it is not UTF-8; save the file in that encoding")
            }
        }
    }
}

impl std::error::Error for TextError {}

/// The text of a file, with `\n` as its line ends and without byte order marks.
///
/// Bytes of another encoding, such as Latin-1, are accepted in comments, which begin with `#`.
/// Elsewhere they are refused, since a guess could change a name or a password.
pub fn decode(file: &[u8]) -> Result<String, TextError> {
    if let Some(kind) = FileKind::of(file).filter(|kind| kind.is_binary()) {
        return Err(TextError::Binary(kind));
    }
    match transcode(file) {
        (text, None) => Ok(text),
        (_, Some(line)) => Err(TextError::Encoding(line)),
    }
}

/// As [`decode`], with U+FFFD for all invalid bytes. For PEM, which ignores text between sections.
pub fn decode_lossy(file: &[u8]) -> String {
    transcode(file).0
}

/// The text, and the first line with invalid bytes outside a comment.
fn transcode(file: &[u8]) -> (String, Option<u64>) {
    // ASCII never outgrows this, so no copy of a key stays behind in freed memory.
    let mut text = String::with_capacity(file.len());
    let mut line = 1;
    let mut first_invalid = None;
    let mut previous = '\n';
    let mut quote = None;
    let mut is_comment = false;
    for decoded in Encoding::of(file).characters(file) {
        if decoded.is_none() && !is_comment {
            first_invalid.get_or_insert(line);
        }
        let character = decoded.unwrap_or(char::REPLACEMENT_CHARACTER);
        match character {
            // `cat` leaves the marks of later files at the starts of lines.
            BYTE_ORDER_MARK if matches!(previous, '\n' | '\r') => continue,
            '\n' if previous == '\r' => {}
            '\n' | '\r' => {
                text.push('\n');
                (line, quote, is_comment) = (line + 1, None, false);
            }
            _ => {
                text.push(character);
                is_comment |= character == '#' && quote.is_none() && previous.is_whitespace();
                if matches!(character, '"' | '\'') && quote.take_if(|it| *it == character).is_none()
                {
                    quote.get_or_insert(character);
                }
            }
        }
        previous = character;
    }
    (text, first_invalid)
}

/// Reads the lines of a stream as UTF-8, and consumes nothing beyond each line.
#[derive(Debug, Default)]
pub struct LineDecoder(Option<Encoding>);

impl LineDecoder {
    /// For a stream that has not been read yet.
    pub const fn new() -> Self {
        Self(None)
    }

    /// The next line, without its end or a byte order mark; `None` at the stream's end. Invalid
    /// UTF-8 is passed on, for the caller to handle.
    pub fn next_line(&mut self, input: &mut dyn BufRead) -> io::Result<Option<Vec<u8>>> {
        let encoding = match self.0 {
            Some(known) => known,
            None => match input.fill_buf()? {
                [] => return Ok(None),
                start => *self.0.insert(Encoding::of(start)),
            },
        };
        let mut line = Vec::new();
        if encoding == Encoding::Utf8 {
            input.read_until(b'\n', &mut line)?;
        } else {
            let mut pair = [0; 2];
            while encoding.unit(pair) != u16::from(b'\n') && !input.fill_buf()?.is_empty() {
                input.read_exact(&mut pair)?;
                line.extend(pair);
            }
            let text: Option<String> = encoding.characters(&line).collect();
            line = text.ok_or_else(|| io::Error::other("the input is invalid UTF-16"))?.into();
        }
        let content = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line);
        let content = match content {
            [content @ .., b'\r', b'\n'] | [content @ .., b'\n'] | content => content,
        };
        Ok((!line.is_empty()).then(|| content.to_vec()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `text` in each encoding, with and without a mark, and with both common line ends.
    fn variants(text: &str) -> Vec<Vec<u8>> {
        let texts = [text.to_owned(), text.replace('\n', "\r\n")];
        let texts = texts.into_iter().flat_map(|text| [format!("\u{feff}{text}"), text]);
        let encoded = |text: String| {
            let wide = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect();
            [wide(u16::to_le_bytes), wide(u16::to_be_bytes), text.clone().into_bytes()]
        };
        texts.flat_map(encoded).collect()
    }

    #[test]
    fn every_encoding_and_line_end_gives_the_same_text() {
        let text = "name: \u{e9}\u{10a}\u{1f600}\n\nlast\n";
        for file in variants(text) {
            assert_eq!(decode(&file).as_deref(), Ok(text), "{file:?}");
            let mut decoder = LineDecoder::new();
            let mut input = &file[..];
            let lines = std::iter::from_fn(|| decoder.next_line(&mut input).unwrap());
            assert!(lines.eq(text.lines().map(|line| line.as_bytes().to_vec())), "{file:?}");
        }
        assert_eq!(decode("a\rb\n\u{feff}c".as_bytes()).unwrap(), "a\nb\nc");
    }

    #[test]
    fn latin_1_is_accepted_only_in_comments() {
        for file in [&b"# cl\xe9\nkey"[..], b"key: 'a\"' # l'\xe9t\xe9"] {
            assert!(decode(file).unwrap().contains("key"));
        }
        for line in [&b"name: \xe9"[..], b"name: a#\xe9", b"name: \"a #\xe9\""] {
            assert_eq!(decode(&[b"# fine\r\n", line].concat()), Err(TextError::Encoding(2)));
        }
        assert_eq!(decode_lossy(b"O=\xe9\r\n"), "O=\u{fffd}\n");
    }

    #[test]
    fn binary_file_is_named() {
        assert_eq!(decode(b"\x1f\x8b\x08\0"), Err(TextError::Binary(FileKind::Gzip)));
        assert_eq!(decode(b"\xff\xfe\0\0a\0\0\0"), Err(TextError::Binary(FileKind::Utf32)));
    }
}
