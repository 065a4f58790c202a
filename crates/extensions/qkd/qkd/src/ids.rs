//! The ids of SAEs and of keys.

use std::{fmt, str::FromStr};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// The length of the id of an SAE or of a key.
pub(crate) const QKD_ID_BYTES_MAX: usize = 128;

/// All but the unreserved characters of RFC 3986, and `:` and `@`, which a path may hold.
const ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b':').remove(b'@');

/// The name of a member at its KME. The standard leaves its format open, and URL-encodes it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SaeId(String);

impl SaeId {
    /// Parses ids that are separated by commas. In an id, `\,` is a comma and `\\` a backslash.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        let mut ids = Vec::new();
        let mut id = String::new();
        let mut rest = text.chars();
        while let Some(next) = rest.next() {
            match next {
                ',' => ids.push(std::mem::take(&mut id)),
                '\\' => {
                    let escaped = rest.next().filter(|it| matches!(it, ',' | '\\'));
                    id.push(escaped.ok_or(r"in a list of SAE ids, write a backslash as \\")?);
                }
                _ => id.push(next),
            }
        }
        ids.push(id);
        ids.iter().map(|id| id.trim()).filter(|id| !id.is_empty()).map(str::parse).collect()
    }

    /// The id as one segment of a URL's path.
    pub(crate) fn in_path(&self) -> impl fmt::Display {
        utf8_percent_encode(&self.0, ESCAPED)
    }
}

impl FromStr for SaeId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if !(1..=QKD_ID_BYTES_MAX).contains(&text.len()) {
            Err(format!("an SAE id has 1 to {QKD_ID_BYTES_MAX} bytes"))
        } else if text.contains(char::is_control) || text.trim() != text {
            Err("an SAE id has no control character, and no space at either end".to_owned())
        } else if matches!(text, "." | "..") {
            Err(format!("the SAE id {text:?} cannot be part of a URL"))
        } else {
            Ok(Self(text.to_owned()))
        }
    }
}

impl fmt::Display for SaeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Whether an offer can carry `text`. The standard asks for UUIDs; other ids are tolerated.
pub(crate) fn is_key_id(text: &str) -> bool {
    (1..=QKD_ID_BYTES_MAX).contains(&text.len())
        && !text.starts_with('.')
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._:@".contains(&byte))
}

pub(crate) fn is_uuid(text: &str) -> bool {
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && text.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit())
}
