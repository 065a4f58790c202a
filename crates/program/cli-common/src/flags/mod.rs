//! Flag values that the server and the tools read in the same way.
//!
//! [`values`] parses numbers, durations and URLs in Go's syntax, and [`human`] the durations and
//! times of backups. [`initial_cluster`] and [`peer_urls`] check the first members, and [`secrets`]
//! keeps passwords out of messages. [`sizes`] have units, and [`storage`] reads a retention.

pub mod human;
pub mod initial_cluster;
pub mod peer_urls;
pub mod secrets;
pub mod sizes;
pub mod storage;
pub mod values;

pub use initial_cluster::first_members;
pub use values::{duration, go_integer};

/// The least similarity, from 0 to 1, of a known word that is suggested for a wrong one.
const LIKENESS_MIN: f64 = 0.6;

/// The suffix "; did you mean ...?" with the `known` word closest to `wrong`; empty if none is
/// close.
pub fn suggestion(wrong: &str, known: impl Iterator<Item = String>) -> String {
    closest(wrong, known).map_or_default(|word| format!("; did you mean {word}?"))
}

/// The `known` word that is closest to `wrong`, if one is close.
pub fn closest(wrong: &str, known: impl Iterator<Item = String>) -> Option<String> {
    let rated = known.map(|word| (strsim::normalized_damerau_levenshtein(wrong, &word), word));
    let alike = rated.filter(|(likeness, _)| *likeness >= LIKENESS_MIN);
    alike.max_by(|one, other| one.0.total_cmp(&other.0)).map(|(_, word)| word)
}
