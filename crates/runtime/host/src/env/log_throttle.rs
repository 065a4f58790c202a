//! Limits how often a recurring condition is logged.

use std::time::Duration;

use quorate_raft::Mono;

use super::nanoseconds;

/// The shortest time between two log lines about the same lasting condition.
const LINE_INTERVAL: Duration = Duration::from_secs(10);
/// The shortest time between two log lines of a kind that peers can cause at will.
pub(crate) const LOGGED_EVERY_NS: u64 = 1_000_000_000;

/// Allows one log line about a lasting condition every ten seconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct WarningThrottle(Mono);

impl WarningThrottle {
    /// Whether a line may be logged now. If so, the next one is due in ten seconds.
    pub fn is_due(&mut self, now: Mono) -> bool {
        let due = self.0 <= now;
        if due {
            self.0 = now.after(nanoseconds(LINE_INTERVAL));
        }
        due
    }
}
