//! The note that a restored member has in the place of regions which another member is to load.

use std::{fs::File, io::Read, path::Path};

const START: &str = "awaited from member ";
/// The start, sixteen digits and a line feed.
const NOTE_BYTES: u64 = START.len() as u64 + 17;

/// The note's text.
pub fn note(loader: u64) -> String {
    format!("{START}{loader:016x}\n")
}

/// The id of the loading member, if `path` is such a note.
pub fn loader(path: &Path) -> Option<u64> {
    let mut text = String::new();
    File::open(path).ok()?.take(NOTE_BYTES).read_to_string(&mut text).ok()?;
    u64::from_str_radix(text.strip_prefix(START)?.strip_suffix('\n')?, 16).ok()
}
