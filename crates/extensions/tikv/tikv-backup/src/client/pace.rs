//! The share of a cluster that a backup, a restore or an import takes.

use std::{cell::Cell, time::Duration};

use tokio::time::Instant;

/// The limits of a transfer. The default suits one that runs inside a member.
#[derive(Debug)]
pub struct TransferPace {
    /// The regions that are read, or restored, at a time. Memory grows with it.
    pub(crate) concurrency: usize,
    bytes_per_second: u64,
    /// The time at which the rate has paid for all bytes so far.
    paid_until: Cell<Option<Instant>>,
}

impl Default for TransferPace {
    fn default() -> Self {
        Self::new(1, 0)
    }
}

impl TransferPace {
    /// The rate counts keys and values; 0 means no limit.
    pub fn new(concurrency: usize, bytes_per_second: u64) -> Self {
        Self { concurrency: concurrency.max(1), bytes_per_second, paid_until: Cell::new(None) }
    }

    /// Counts `bytes`, and waits until those before them are paid for. Idle time earns no credit.
    pub(crate) async fn pay(&self, bytes: u64) {
        let nanos = bytes.saturating_mul(1_000_000_000).checked_div(self.bytes_per_second);
        let Some(cost) = nanos.map(Duration::from_nanos) else { return };
        let now = Instant::now();
        let due = self.paid_until.get().map_or(now, |until| until.max(now));
        self.paid_until.set(Some(due + cost));
        tokio::time::sleep_until(due).await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_batches_share_one_rate() {
        for (rate, seconds) in [(1_000, 5), (0, 0)] {
            let pace = TransferPace::new(4, rate);
            let began = Instant::now();
            join_all((0..11).map(|_| pace.pay(500))).await;
            assert_eq!(began.elapsed().as_secs(), seconds);
        }
    }
}
