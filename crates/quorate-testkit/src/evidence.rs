//! Formats two values that should be equal, for a failure report.

use std::fmt::Debug;

/// The most bytes shown of each value.
const SHOWN_MAX: usize = 160;
/// The bytes of context shown before the first difference.
const BEFORE: usize = 40;

/// Describes a mismatch at `place`, with one line for each value.
pub(crate) fn difference(
    place: &str,
    one: (&str, &impl Debug),
    other: (&str, &impl Debug),
) -> String {
    format!("{place}:\n  {}: {:?}\n  {}: {:?}", one.0, one.1, other.0, other.1)
}

/// Like [`difference`] for byte strings, starting shortly before the first byte that differs.
pub(crate) fn state_difference(place: &str, one: (&str, &[u8]), other: (&str, &[u8])) -> String {
    let same = one.1.iter().zip(other.1).take_while(|(one, other)| one == other).count();
    let from = same.saturating_sub(BEFORE);
    let part = |bytes: &[u8]| {
        let shown = bytes.get(from..).unwrap_or_default();
        let shown = shown.get(..SHOWN_MAX).unwrap_or(shown);
        format!("{} bytes, \"{}\"", bytes.len(), shown.escape_ascii())
    };
    let first = part(one.1);
    let second = part(other.1);
    let start = if from > 0 { format!(", shown from byte {from}") } else { String::new() };
    format!("{place}{start}:\n  {}: {first}\n  {}: {second}", one.0, other.0)
}
