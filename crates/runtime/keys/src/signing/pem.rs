//! PEM sections (RFC 7468). Text around a section is ignored.

use base64::{Engine, engine::general_purpose::STANDARD};
use zeroize::Zeroizing;

use crate::signing::{Seed, SigningError};

/// 64 characters of base64.
const LINE_BYTES: usize = 48;

pub(crate) fn encode(label: &str, bytes: &[u8]) -> String {
    // Never reallocated, so that no copy of a private key is left behind.
    let mut text = String::with_capacity(2 * (bytes.len() + label.len()) + 64);
    text.extend(["-----BEGIN ", label, "-----\n"]);
    for line in bytes.chunks(LINE_BYTES) {
        STANDARD.encode_string(line, &mut text);
        text.push('\n');
    }
    text.extend(["-----END ", label, "-----\n"]);
    text
}

/// The content of each section with this label.
pub(crate) fn sections(label: &str, text: &str) -> Result<Vec<Zeroizing<Vec<u8>>>, SigningError> {
    let begin = format!("-----BEGIN {label}-----");
    let end = format!("-----END {label}-----");
    let decode = |rest: &str| {
        let (body, _) = rest.split_once(&end)?;
        let mut digits = Zeroizing::new(String::with_capacity(body.len()));
        digits.extend(body.split_ascii_whitespace());
        STANDARD.decode(digits.as_bytes()).ok().map(Zeroizing::new)
    };
    let all: Option<_> = text.split(&begin).skip(1).map(decode).collect();
    all.ok_or(SigningError::Malformed("PEM section"))
}

/// The content of the first section with this label.
pub(crate) fn decode(label: &'static str, text: &str) -> Result<Zeroizing<Vec<u8>>, SigningError> {
    sections(label, text)?.into_iter().next().ok_or(SigningError::MissingPem(label))
}

pub(crate) fn encode_seed(label: &str, algorithm: u8, seed: &Seed) -> Zeroizing<String> {
    Zeroizing::new(encode(label, &Zeroizing::new([&[algorithm], seed.as_slice()].concat())))
}

/// A private key: its algorithm's id and its seed.
pub(crate) fn decode_seed(label: &'static str, text: &str) -> Result<(u8, Seed), SigningError> {
    let bytes = decode(label, text)?;
    let parts = bytes.split_first().and_then(|(id, seed)| Some((*id, seed.try_into().ok()?)));
    let (id, seed) = parts.ok_or(SigningError::Malformed("private key"))?;
    Ok((id, Seed::new(seed)))
}
