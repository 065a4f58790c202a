//! The header: a version line, a stanza for each recipient, and a MAC over both.

use aws_lc_rs::hmac;
use base64::{Engine, engine::general_purpose::STANDARD_NO_PAD as BASE64};

use crate::{
    error::{Error, Result},
    kdf::{FileKey, derive},
};

/// The prefix of an age file of any version.
const AGE_MAGIC: &[u8] = b"age-encryption.org/";
const VERSION_LINE: &str = "age-encryption.org/v1";
const BODY_COLUMNS: usize = 64;
/// The size of a header that is read.
pub(crate) const AGE_HEADER_BYTES_MAX: usize = 64 << 10;
/// The stanzas of a header that is read: each may cost a decapsulation for each private key.
pub(crate) const AGE_STANZAS_MAX: usize = 32;

/// The file key, wrapped for one recipient.
pub(crate) struct Stanza {
    /// Its type, then its arguments.
    pub(crate) words: Vec<String>,
    pub(crate) body: Vec<u8>,
}

/// A header that is well formed, and not yet authenticated.
pub(crate) struct Header<'a> {
    pub(crate) stanzas: Vec<Stanza>,
    pub(crate) size_bytes: usize,
    signed: &'a [u8],
    mac: Vec<u8>,
}

pub(crate) fn encode(stanzas: &[Stanza], file_key: &FileKey) -> Result<Vec<u8>> {
    let mut header = format!("{VERSION_LINE}\n").into_bytes();
    for Stanza { words, body } in stanzas {
        // A wrapped file key is shorter than a line.
        header.extend(format!("-> {}\n{}\n", words.join(" "), BASE64.encode(body)).bytes());
    }
    header.extend(b"---");
    let mac = hmac::sign(&mac_key(file_key)?, &header);
    header.extend(format!(" {}\n", BASE64.encode(mac)).bytes());
    Ok(header)
}

impl<'a> Header<'a> {
    /// `start` is the whole file, or its first [`AGE_HEADER_BYTES_MAX`].
    pub(crate) fn parse(start: &'a [u8]) -> Result<Self> {
        if !start.starts_with(AGE_MAGIC) {
            return Err(Error::NotEncrypted);
        }
        let mut lines = Lines { start, offset: 0 };
        if lines.line()? != VERSION_LINE {
            return Err(Error::UnknownVersion);
        }
        let mut stanzas = Vec::new();
        loop {
            let signed = start.get(..lines.offset + 3).unwrap_or_default();
            let line = lines.line()?;
            if let Some(mac) = line.strip_prefix("--- ") {
                return Ok(Self { stanzas, size_bytes: lines.offset, signed, mac: decode(mac)? });
            }
            if stanzas.len() == AGE_STANZAS_MAX {
                return Err(Error::Header("it has too many recipients"));
            }
            let words = line.strip_prefix("-> ").ok_or(Error::Header("a line is not a stanza"))?;
            let words: Vec<_> = words.split(' ').map(str::to_owned).collect();
            if words.iter().any(String::is_empty) {
                return Err(Error::Header("a stanza has an empty argument"));
            }
            stanzas.push(Stanza { words, body: lines.body()? });
        }
    }

    pub(crate) fn authenticate(&self, file_key: &FileKey) -> Result<()> {
        hmac::verify(&mac_key(file_key)?, self.signed, &self.mac).map_err(|_| Error::HeaderAltered)
    }
}

/// Canonical Base64 without padding.
pub(crate) fn decode(text: &str) -> Result<Vec<u8>> {
    BASE64.decode(text).map_err(|_| Error::Header("a value is not canonical Base64"))
}

fn mac_key(file_key: &FileKey) -> Result<hmac::Key> {
    Ok(hmac::Key::new(hmac::HMAC_SHA256, &*derive::<32>(&[], &**file_key, &[b"header"])?))
}

struct Lines<'a> {
    start: &'a [u8],
    offset: usize,
}

impl<'a> Lines<'a> {
    fn line(&mut self) -> Result<&'a str> {
        let rest = self.start.get(self.offset..).unwrap_or_default();
        let Some(length) = rest.iter().position(|byte| *byte == b'\n') else {
            let size = self.start.len();
            let is_all = size < AGE_HEADER_BYTES_MAX;
            return Err(if is_all {
                Error::Truncated(size as u64)
            } else {
                Error::Header("it is too long")
            });
        };
        self.offset += length + 1;
        let line = rest.get(..length).filter(|it| it.iter().all(|byte| (32..127).contains(byte)));
        line.and_then(|it| str::from_utf8(it).ok()).ok_or(Error::Header("it is not all ASCII text"))
    }

    /// Full lines, and then a shorter one.
    fn body(&mut self) -> Result<Vec<u8>> {
        let mut body = Vec::new();
        loop {
            let line = self.line()?;
            if line.len() > BODY_COLUMNS {
                return Err(Error::Header("a line of a stanza is too long"));
            }
            body.extend(decode(line)?);
            if line.len() < BODY_COLUMNS {
                return Ok(body);
            }
        }
    }
}
