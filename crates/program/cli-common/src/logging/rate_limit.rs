//! Limits the warnings of each call site, so that clients and peers cannot flood the log.

use std::{
    collections::HashMap,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tracing::{Level, Metadata, callsite::Identifier};

/// The most warnings that one call site writes in a second.
const WARNINGS_PER_SECOND_MAX: u32 = 100;

/// The recent warnings of each call site.
#[derive(Debug, Default)]
pub(super) struct RateLimit(Mutex<HashMap<Identifier, Window>>);

#[derive(Debug, Default)]
struct Window {
    ends: Option<Instant>,
    written: u32,
    left_out: u64,
}

impl RateLimit {
    /// `None` if the line is dropped; otherwise the number of its call site's lines dropped before
    /// it.
    pub(super) fn admit(&self, line: &Metadata<'_>) -> Option<u64> {
        if *line.level() != Level::WARN {
            return Some(0);
        }
        self.0.lock().entry(line.callsite()).or_default().admit(Instant::now())
    }
}

impl Window {
    fn admit(&mut self, now: Instant) -> Option<u64> {
        if self.ends.is_none_or(|ends| now >= ends) {
            (self.ends, self.written) = (Some(now + Duration::from_secs(1)), 0);
        }
        if self.written == WARNINGS_PER_SECOND_MAX {
            self.left_out += 1;
            return None;
        }
        self.written += 1;
        Some(std::mem::take(&mut self.left_out))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_line_tells_how_many_were_left_out() {
        let mut window = Window::default();
        let now = Instant::now();
        assert_eq!((0..250).filter_map(|_| window.admit(now)).count(), 100);
        assert_eq!(window.admit(now + Duration::from_secs(1)), Some(150));
    }
}
