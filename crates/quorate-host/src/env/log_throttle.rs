//! Limits how often a recurring condition is logged.

use std::time::Duration;

use quorate_raft::Mono;

use super::nanoseconds;

/// A line about one and the same thing comes no sooner than this after the one before.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// How often what others can cause at will is worth a line, of each kind.
pub(crate) const LOGGED_EVERY_NS: u64 = 1_000_000_000;

/// When a line about something that lasts is due again.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinePace(Mono);

impl LinePace {
    /// Whether a line may come now; then none may for ten seconds.
    pub fn is_due(&mut self, now: Mono) -> bool {
        let due = self.0 <= now;
        if due {
            self.0 = now.after(nanoseconds(LINE_INTERVAL));
        }
        due
    }
}
