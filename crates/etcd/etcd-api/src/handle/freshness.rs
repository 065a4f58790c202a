//! How old the state may be that a serializable read sees.
//!
//! Whoever was confirmed at some moment to see all that was acknowledged before, sees no older state later. So the age of what is here is
//! bounded by this process's own clock alone: no other one's, and no delay of the network, enters into it.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::backend::ServerError;

/// A bound for the age of what serializable reads see.
#[derive(Debug)]
pub(crate) struct Freshness {
    age_max: Duration,
    /// All that was acknowledged before is visible here.
    confirmed_at: Mutex<Option<Instant>>,
}

impl Freshness {
    pub(crate) fn new(age_max: Duration) -> Self {
        Self { age_max, confirmed_at: Mutex::new(None) }
    }

    /// Waits until what is here is young enough; `confirm` resolves once it was confirmed since it began.
    pub(crate) async fn settle(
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
        let (asked, reachable) = (Cell::new(0), Cell::new(true));
        let settle = |is_serializable| {
            freshness.settle(is_serializable, async {
                asked.set(asked.get() + 1);
                tokio::time::advance(Duration::from_secs(2)).await;
                if reachable.get() { Ok(()) } else { Err(ServerError::NoLeader) }
            })
        };
        settle(true).await.unwrap();
        settle(true).await.unwrap();
        assert_eq!(asked.get(), 1);
        // It was confirmed for the moment at which it was asked, not for that of the answer.
        tokio::time::advance(Duration::from_secs(9)).await;
        settle(true).await.unwrap();
        assert_eq!(asked.get(), 2);
        tokio::time::advance(Duration::from_secs(5)).await;
        settle(false).await.unwrap();
        reachable.set(false);
        tokio::time::advance(Duration::from_secs(7)).await;
        settle(true).await.unwrap();
        assert_eq!(asked.get(), 3, "linearizable reads confirm it as well");
        tokio::time::advance(Duration::from_secs(2)).await;
        assert!(settle(true).await.is_err());
    }
}
