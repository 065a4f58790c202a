//! The staleness bound of serializable reads.
//!
//! Once a read barrier confirms that this member has every write acknowledged before some moment,
//! later reads see no older state. So the age of the local state is bounded by this process's own
//! clock alone: no other clock and no network delay enters into it.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::backend::ServerError;

/// A bound on the age of the state that serializable reads see.
#[derive(Debug)]
pub(crate) struct Freshness {
    age_max: Duration,
    /// Every write acknowledged before this time is visible locally.
    confirmed_at: Mutex<Option<Instant>>,
}

impl Freshness {
    pub(crate) fn new(age_max: Duration) -> Self {
        Self { age_max, confirmed_at: Mutex::new(None) }
    }

    /// Waits until the local state is fresh enough. `confirm` resolves once the state is confirmed
    /// as of a time after the call began.
    pub(crate) async fn wait_until_fresh(
        &self,
        is_serializable: bool,
        confirm: impl Future<Output = Result<(), ServerError>>,
    ) -> Result<(), ServerError> {
        let now = Instant::now();
        let is_young = |at: Instant| now.saturating_duration_since(at) <= self.age_max;
        if is_serializable && self.confirmed_at.lock().is_some_and(is_young) {
            return Ok(());
        }
        confirm.await?;
        let mut confirmed_at = self.confirmed_at.lock();
        *confirmed_at = (*confirmed_at).max(Some(now));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn what_is_seen_is_never_older_than_the_bound() {
        let freshness = Freshness::new(Duration::from_secs(10));
        let asked = Cell::new(0);
        let reachable = Cell::new(true);
        let read = |is_serializable| {
            freshness.wait_until_fresh(is_serializable, async {
                asked.set(asked.get() + 1);
                tokio::time::advance(Duration::from_secs(2)).await;
                if reachable.get() { Ok(()) } else { Err(ServerError::NoLeader) }
            })
        };
        read(true).await.unwrap();
        read(true).await.unwrap();
        assert_eq!(asked.get(), 1);
        // Freshness counts from the time of the request, not from that of the answer.
        tokio::time::advance(Duration::from_secs(9)).await;
        read(true).await.unwrap();
        assert_eq!(asked.get(), 2);
        tokio::time::advance(Duration::from_secs(5)).await;
        read(false).await.unwrap();
        reachable.set(false);
        tokio::time::advance(Duration::from_secs(7)).await;
        read(true).await.unwrap();
        assert_eq!(asked.get(), 3, "linearizable reads confirm it as well");
        tokio::time::advance(Duration::from_secs(2)).await;
        assert!(read(true).await.is_err());
    }
}
