//! The pace of one principal's writes that scan many keys.
//!
//! The apply thread runs such a write whole, and every linearizable read that arrives meanwhile
//! waits for it. Turns do not help, since a read takes none. So a principal's scans are spaced by
//! their cost, which leaves the apply thread free for its neighbours most of the time.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use quorate_rpc::admission::{Claimant, FairSemaphore, Principal};
use tokio::time::{Instant, sleep_until};

/// The steps that one principal's writes may scan in a second. Applying them takes about a tenth of
/// that second.
const SCAN_STEPS_PER_SECOND: u64 = 1_000_000;
/// A principal may be this far ahead of its pace, so that small scans need no timer.
const BURST: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(crate) struct ScanPace {
    /// Each principal's scans pass one at a time, and its connections take turns.
    pub(super) turns: FairSemaphore,
    /// The time until which each principal's past scans count, while that lies ahead.
    paid_until: Mutex<BTreeMap<Principal, Instant>>,
}

impl ScanPace {
    pub(super) fn new() -> Self {
        Self { turns: FairSemaphore::separate(1, 0), paid_until: Mutex::default() }
    }

    /// Waits until the principal's earlier scans are paid for, and charges `steps` to it. A call
    /// that is canceled meanwhile costs nothing. Root does not wait, nor does a simulated member,
    /// which has no timers.
    pub(crate) async fn admit(&self, claimant: Claimant, steps: u64) {
        let principal = claimant.principal;
        if principal.is_root() || tokio::runtime::Handle::try_current().is_err() {
            return;
        }
        let _turn = self.turns.acquire_without_place(claimant, 1).await;
        let known = self.paid_until.lock().get(&principal).copied();
        let due = known.and_then(|until| until.checked_sub(BURST));
        if let Some(due) = due.filter(|due| *due > Instant::now()) {
            sleep_until(due).await;
        }
        let now = Instant::now();
        let cost = Duration::from_micros(steps.saturating_mul(1_000_000) / SCAN_STEPS_PER_SECOND);
        let mut paid_until = self.paid_until.lock();
        paid_until.retain(|_, until| *until > now);
        *paid_until.entry(principal).or_insert(now) += cost;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn user(name: &str, connection: u64) -> Claimant {
        Claimant { connection, principal: Principal::user(name, name == "root") }
    }

    #[tokio::test(start_paused = true)]
    async fn scans_of_a_principal_are_spaced_by_their_cost_and_delay_no_other() {
        let pace = ScanPace::new();
        let passes = |name, steps| pace.admit(user(name, 9), steps).now_or_never().is_some();
        let begun = Instant::now();
        for connection in 0..3 {
            pace.admit(user("red", connection), 100_000).await;
        }
        assert_eq!(begun.elapsed(), Duration::from_millis(190));
        assert!(!passes("red", 1_000_000));
        assert!(passes("root", 1_000_000) && passes("root", 1_000_000));
        assert!(passes("blue", 10_000) && passes("blue", 1) && !passes("blue", 1));
        pace.admit(user("red", 0), 200).await;
        assert_eq!(begun.elapsed(), Duration::from_millis(290), "the canceled scan cost nothing");
        assert_eq!(pace.paid_until.lock().len(), 1);
    }
}
