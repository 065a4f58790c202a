//! The pace at which a running store counts on, so that a copy from this run is known as old too.
//!
//! A step raises the same number as a start: first in the directory, and then in the store table.

use std::time::Duration;

use quorate_etcd_kv::{StoreStart, StoreTable};

/// The least time between two steps. Each costs an entry in etcd's log.
pub const STEP_INTERVAL: Duration = Duration::from_secs(2);
/// All stores together take at most this many steps in an interval.
const STEPS_PER_INTERVAL_MAX: usize = 8;

/// Decides when a running store takes a step.
#[derive(Clone, Copy, Debug)]
pub struct StepPace {
    store: u32,
    interval: Duration,
    /// The time of the last step, and the store's count of log writes then.
    last: (Duration, u64),
}

impl StepPace {
    /// The pace of `store`, whose time and count of log writes begin at 0.
    pub fn new(store: u32, interval: Duration) -> Self {
        Self { store, interval, last: (Duration::ZERO, 0) }
    }

    /// Whether to take a step now. If so, that is noted. A store that has written nothing has
    /// nothing to forget, and one that is written off must stay an old copy.
    pub fn is_due(&mut self, now: Duration, log_writes: u64, table: &StoreTable) -> bool {
        let intervals = table.stores.len().div_ceil(STEPS_PER_INTERVAL_MAX).max(1);
        let pause = self.interval.saturating_mul(intervals.try_into().unwrap_or(u32::MAX));
        let (stepped_at, writes_then) = self.last;
        let is_due = log_writes != writes_then
            && now.saturating_sub(stepped_at) >= pause
            && table.last_start(self.store) != StoreStart::written_off(self.store).number;
        if is_due {
            self.last = (now, log_writes);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use quorate_etcd_kv::StoreRow;

    use super::*;

    fn steps(table: &StoreTable, looks: &[(u64, u64)]) -> Vec<bool> {
        let mut pace = StepPace::new(1, STEP_INTERVAL);
        looks
            .iter()
            .map(|(at, writes)| pace.is_due(Duration::from_secs(*at), *writes, table))
            .collect()
    }

    #[test]
    fn step_needs_a_write_and_an_interval() {
        let looks = [(1, 5), (2, 5), (3, 6), (4, 6), (60, 6), (61, 7)];
        assert_eq!(steps(&StoreTable::default(), &looks), [false, true, false, true, false, true]);
    }

    #[test]
    fn many_stores_step_less_often() {
        let table = StoreTable { stores: vec![StoreRow::default(); 9], ..StoreTable::default() };
        assert_eq!(steps(&table, &[(3, 1), (4, 1)]), [false, true]);
    }

    #[test]
    fn written_off_store_takes_no_step() {
        let table =
            StoreTable { starts: vec![StoreStart::written_off(1)], ..StoreTable::default() };
        assert_eq!(steps(&table, &[(60, 1)]), [false]);
    }
}
