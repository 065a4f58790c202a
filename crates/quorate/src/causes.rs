//! The texts of errors that name their cause.
//!
//! [`Error`](crate::Error) is `Copy`, so its texts are `&'static str`. A text with a cause is
//! therefore stored once, for the life of the process, in a table of bounded size.

use std::{collections::BTreeSet, fmt};

use parking_lot::Mutex;

/// The most different texts. Later causes are only logged.
const CAUSES_MAX: usize = 4_096;
/// A longer text is cut.
const CAUSE_BYTES_MAX: usize = 1_024;

static CAUSES: Causes = Causes::new();

/// `what`, followed by its `cause`.
pub(crate) fn with_cause(what: &'static str, cause: impl fmt::Display) -> &'static str {
    CAUSES.text(what, &cause)
}

struct Causes(Mutex<BTreeSet<&'static str>>);

impl Causes {
    const fn new() -> Self {
        Self(Mutex::new(BTreeSet::new()))
    }

    fn text(&self, what: &'static str, cause: &dyn fmt::Display) -> &'static str {
        let mut text = format!("{what}: {cause:#}");
        text.truncate(text.floor_char_boundary(CAUSE_BYTES_MAX));
        let mut known = self.0.lock();
        if let Some(text) = known.get(text.as_str()) {
            return text;
        }
        if known.len() >= CAUSES_MAX {
            drop(known);
            tracing::warn!("{text}");
            return what;
        }
        let text = Box::leak(text.into_boxed_str());
        known.insert(text);
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_are_stored_once_and_within_bounds() {
        let causes = Causes::new();
        assert_eq!(causes.text("no", &"€".repeat(CAUSE_BYTES_MAX)).len(), CAUSE_BYTES_MAX);
        for number in 1..CAUSES_MAX {
            assert!(std::ptr::eq(causes.text("no", &number), causes.text("no", &number)));
        }
        assert_eq!(causes.text("no", &"one more"), "no");
        assert_eq!(causes.text("no", &7), "no: 7");
    }
}
