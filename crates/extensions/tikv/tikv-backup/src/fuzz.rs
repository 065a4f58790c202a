//! The entry point of the fuzz target `region_backup_file`. Not part of the interface.

use crate::file::{check, frame::FrameWriter};

/// Reads a file that `input` describes, and returns whether it was accepted. After an even first
/// byte the rest is the file. After an odd one it lists frames, each as its kind, a length of one
/// byte and its body, which get valid checksums.
pub fn region_backup_file(input: &[u8]) -> bool {
    let Some((way, mut rest)) = input.split_first() else { return false };
    if way.is_multiple_of(2) {
        return check(&mut rest, &|_| {}).is_ok();
    }
    let mut file = Vec::new();
    let Ok(mut frames) = FrameWriter::begin(&mut file) else { return false };
    while let [kind, length, after @ ..] = rest {
        let body;
        (body, rest) = after.split_at(after.len().min(usize::from(*length)));
        if frames.push(*kind, body).is_err() {
            return false;
        }
    }
    check(&mut file.as_slice(), &|_| {}).is_ok()
}
