//! The first line of `identity` and `members`, `quorate-NAME N`, which every version of both has.

use std::path::Path;

use super::DataDirError;

/// Refuses the file at `path` if its first line names a later version than the line `newest`. This
/// comes before any checksum, which a later version may compute otherwise.
///
/// # Errors
/// The version is unknown. That is no damage.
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
