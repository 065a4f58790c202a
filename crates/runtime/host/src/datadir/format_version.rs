//! The version line, `quorate-NAME N`, with which every version of `identity` and `members` begins.

use std::path::Path;

use super::DataDirError;

/// Refuses the file at `path` if its first line names a later version than the line `newest`. This
/// check precedes the checksum, which a later version may compute differently.
///
/// # Errors
/// The version is unknown. That does not count as damage.
pub(crate) fn check(path: &Path, content: &[u8], newest: &str) -> Result<(), DataDirError> {
    let name = newest.trim_end_matches(|letter: char| letter.is_ascii_digit());
    let version = |text: &[u8]| {
        let line = text.strip_prefix(name.as_bytes())?.split(|byte| *byte == b'\n').next()?;
        std::str::from_utf8(line).ok()?.parse::<u64>().ok()
    };
    match version(content).zip(version(newest.as_bytes())) {
        Some((found, known)) if found > known => Err(DataDirError::UnknownVersion {
            path: path.to_owned(),
            offset: name.len(),
            found,
            known,
        }),
        Some(_) | None => Ok(()),
    }
}
