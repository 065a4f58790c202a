//! The pauses between the tries of one request.

use std::time::Duration;

use tokio::time::Instant;

use crate::{Error, error::Result};

/// For how long after its first failure a request is tried again, or a lock is waited for.
const REQUEST_RETRY_MAX: Duration = Duration::from_mins(2);
/// Pauses double up to this.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(500);

pub(crate) struct Backoff {
    patience: Duration,
    first_failure: Option<Instant>,
    pause: Duration,
}

impl Backoff {
    pub(crate) fn new() -> Self {
        Self::within(REQUEST_RETRY_MAX)
    }

    pub(crate) fn within(patience: Duration) -> Self {
        Self { patience, first_failure: None, pause: Duration::from_millis(2) }
    }

    /// Pauses if `error` may pass and there is time left.
    pub(crate) async fn after(&mut self, error: Error) -> Result<()> {
        if self.patience.is_zero() {
            return Err(error);
        }
        let Error::Unavailable(cause) = error else { return Err(error) };
        if self.first_failure.get_or_insert_with(Instant::now).elapsed() >= self.patience {
            return Err(Error::GaveUp { waited: self.patience, cause });
        }
        tokio::time::sleep(self.pause).await;
        self.pause = (2 * self.pause).min(RETRY_PAUSE_MAX);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn request_of_a_region_backup_is_given_up_with_its_last_failure() {
        let (mut backoff, began) = (Backoff::new(), Instant::now());
        assert!(matches!(backoff.after(Error::Changed).await, Err(Error::Changed)));
        let error = loop {
            if let Err(error) = backoff.after(Error::Unavailable("no leader".into())).await {
                break error;
            }
        };
        assert_eq!(error.to_string(), "gave up after 120s: no leader");
        assert!(
            (REQUEST_RETRY_MAX..=REQUEST_RETRY_MAX + RETRY_PAUSE_MAX).contains(&began.elapsed())
        );
    }
}
