//! Holds background work until the next trough of the load, for a bounded time.
//!
//! A forecast says how far off the trough is ([`Handle::trough_in`](crate::Handle::trough_in)).
//! Work that cannot wait that long runs at once, since a shorter delay would gain nothing.

use std::time::Duration;

use quorate_host::nanoseconds;
use quorate_raft::Mono;

/// The wait of one kind of work.
#[derive(Clone, Copy, Debug)]
pub struct TroughWait {
    bound: Duration,
    since: Option<Mono>,
}

impl TroughWait {
    /// Holds work for `bound` at most, whatever the forecast says meanwhile.
    pub fn new(bound: Duration) -> Self {
        Self { bound, since: None }
    }

    /// Whether the work waits now. After a wait has reached its bound, nothing waits again before
    /// the trough has come.
    pub fn holds(&mut self, now: Mono, trough_in: Duration) -> bool {
        if trough_in.is_zero() {
            self.since = None;
            return false;
        }
        if self.since.is_none() && trough_in > self.bound {
            return false;
        }
        now.since(*self.since.get_or_insert(now)) < nanoseconds(self.bound)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holds(wait: &mut TroughWait, minute: u64, trough_in_minutes: u64) -> bool {
        wait.holds(Mono(minute * 60_000_000_000), Duration::from_mins(trough_in_minutes))
    }

    #[test]
    fn work_waits_only_for_a_trough_within_its_bound() {
        let wait = &mut TroughWait::new(Duration::from_hours(1));
        assert!(!holds(wait, 0, 61));
        assert!(holds(wait, 1, 60) && holds(wait, 60, 1));
        assert!(!holds(wait, 61, 0));
    }

    #[test]
    fn receding_trough_holds_work_no_longer_than_the_bound() {
        let wait = &mut TroughWait::new(Duration::from_hours(1));
        assert_eq!((0..600).filter(|minute| holds(wait, *minute, 5)).count(), 60);
        assert!(!holds(wait, 600, 0) && holds(wait, 601, 5));
    }
}
