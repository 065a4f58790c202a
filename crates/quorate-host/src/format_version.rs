//! The first line of `identity` and `members`, `quorate-NAME N`, which every version of both has.

use std::path::Path;

/// Refuses the file at `path` if its first line names a later version than the line `newest`. This
/// comes before any checksum, which a later version may compute otherwise.
///
/// # Errors
/// The version is unknown. That is no damage.
pub(crate) fn check(path: &Path, content: &[u8], newest: &str) -> anyhow::Result<()> {
    let name = newest.trim_end_matches(|letter: char| letter.is_ascii_digit());
    let version = |text: &[u8]| {
        let line = text.strip_prefix(name.as_bytes())?.split(|byte| *byte == b'\n').next()?;
        std::str::from_utf8(line).ok()?.parse::<u64>().ok()
    };
    match version(content).zip(version(newest.as_bytes())) {
        Some((found, known)) if found > known => anyhow::bail!(
            "{}: unknown version of the format: it says {found} at offset {}, and this program reads up to {known}",
            path.display(),
            name.len()
        ),
        Some(_) | None => Ok(()),
    }
}
