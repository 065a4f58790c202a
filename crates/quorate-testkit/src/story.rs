//! The human-readable trace of a run.

use std::fmt;

/// The most lines that are printed. Earlier ones are omitted.
const LINES_MAX: usize = 200;

/// The words that name a group in a line, unless it is the first.
pub(crate) fn in_group(group: u64) -> String {
    if group == 0 { String::new() } else { format!(" in group {group}") }
}

/// Lines with their time in nanoseconds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Story(Vec<(u64, String)>);

impl Story {
    /// Appends a line.
    pub(crate) fn tell(&mut self, now: u64, what: impl Into<String>) {
        self.0.push((now, what.into()));
    }

    /// Whether a line contains `what`.
    #[cfg(test)]
    pub(crate) fn tells(&self, what: &str) -> bool {
        self.0.iter().any(|(_, line)| line.contains(what))
    }
}

impl fmt::Display for Story {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let left_out = self.0.len().saturating_sub(LINES_MAX);
        if left_out > 0 {
            writeln!(f, "  ({left_out} earlier lines omitted)")?;
        }
        for (now, what) in self.0.iter().skip(left_out) {
            let micros = now / 1_000;
            writeln!(f, "{:>4}.{:06} s  {what}", micros / 1_000_000, micros % 1_000_000)?;
        }
        Ok(())
    }
}
