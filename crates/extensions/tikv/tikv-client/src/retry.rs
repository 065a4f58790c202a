//! Decides which failures are retried, and paces the attempts.

use std::time::Duration;

use quorate_dial::grpc::CallError;
use tokio::time::Instant;

use crate::error::{Error, Result};

/// Pauses double from a millisecond up to this, before their jitter of 50% either way.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(500);
/// The shortest pause after a store has reported that it is busy.
const BUSY_PAUSE_MIN: Duration = Duration::from_millis(100);
/// The patience of [`Policy::FAIL_FAST`]. TiKV takes ten to twenty seconds to elect a leader.
const REGION_RETRY_MAX: Duration = Duration::from_secs(40);

/// The retries and limits of all requests of one client.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    /// The time from a request's first failure until it is given up.
    pub patience: Duration,
    /// Whether [`Error::Unavailable`] is retried too. Every request must be idempotent then.
    pub reconnects: bool,
    /// The time after which a call counts as lost.
    pub call_timeout: Option<Duration>,
    /// Larger responses are [refused](Error::Refused).
    pub response_bytes_max: usize,
    /// Whether all addresses get the scheme of the endpoint, so that the cluster cannot turn TLS
    /// off. Otherwise they get the scheme that PD's leader advertises.
    pub keeps_scheme: bool,
}

impl Policy {
    /// Follows regions that split, merge or change their leader, and fails at any other error.
    /// Calls have no timer of their own, so the caller limits the wait.
    pub const FAIL_FAST: Self = Self {
        patience: REGION_RETRY_MAX,
        reconnects: false,
        call_timeout: None,
        response_bytes_max: usize::MAX,
        keeps_scheme: false,
    };

    /// The pauses of a new request.
    pub fn backoff(&self) -> Backoff {
        Backoff::new(self.patience)
    }

    /// Pauses before the next attempt, or returns the error that ends the request.
    pub(crate) async fn recover(&self, backoff: &mut Backoff, error: Error) -> Result<()> {
        if matches!(error, Error::Unavailable(_)) && !self.reconnects {
            return Err(error);
        }
        backoff.after(error).await
    }
}

/// The pauses between the attempts of one request.
///
/// The first retry is immediate, because correcting the region cache is usually enough.
#[derive(Debug)]
pub struct Backoff {
    patience: Duration,
    first_failure: Option<Instant>,
    pause: Duration,
}

impl Backoff {
    /// Allows retries until `patience` has passed since the first failure.
    pub fn new(patience: Duration) -> Self {
        Self { patience, first_failure: None, pause: Duration::ZERO }
    }

    /// Pauses before the next attempt.
    ///
    /// # Errors
    /// `error` itself if it is permanent or the patience is zero; [`Error::GaveUp`] at the end.
    pub async fn after(&mut self, error: Error) -> Result<()> {
        if self.patience.is_zero() || !error.is_transient() {
            return Err(error);
        }
        if self.pause().await {
            return Ok(());
        }
        Err(Error::GaveUp { waited: self.patience, cause: error.to_string() })
    }

    /// Pauses after a failure of any kind. Returns `false` at once if the time is up.
    pub async fn pause(&mut self) -> bool {
        if self.first_failure.get_or_insert_with(Instant::now).elapsed() >= self.patience {
            return false;
        }
        if !self.pause.is_zero() {
            // The jitter keeps clients that have collided from colliding again.
            tokio::time::sleep(self.pause.mul_f64(0.5 + fastrand::f64())).await;
        }
        self.pause = (2 * self.pause).clamp(Duration::from_millis(1), RETRY_PAUSE_MAX);
        true
    }

    /// Lengthens the next pause, for a store that is busy.
    pub(crate) fn slow_down(&mut self) {
        self.pause = self.pause.max(BUSY_PAUSE_MIN);
    }
}

/// Waits for a call of the method `path`, for at most `timeout`.
pub(crate) async fn within<T>(
    timeout: Option<Duration>,
    path: &str,
    call: impl Future<Output = Result<T, CallError>>,
) -> Result<T> {
    let outcome = match timeout {
        None => call.await,
        Some(timeout) => {
            let outcome = tokio::time::timeout(timeout, call).await;
            outcome.map_err(|_| timed_out(path, timeout))?
        }
    };
    outcome.map_err(|error| Error::of_call(path, &error))
}

pub(crate) fn timed_out(place: impl std::fmt::Display, timeout: Duration) -> Error {
    Error::Unavailable(format!("{place}: no answer within {timeout:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn request_to_tikv_is_retried_for_a_bounded_time() {
        let mut backoff = Policy::FAIL_FAST.backoff();
        let began = Instant::now();
        let transient = || Error::Region("no leader".into());
        backoff.after(transient()).await.unwrap();
        assert_eq!(began.elapsed(), Duration::ZERO);
        let error = loop {
            if let Err(error) = backoff.after(transient()).await {
                break error;
            }
        };
        assert_eq!(error.to_string(), "gave up after 40s: no leader");
        assert_eq!(backoff.pause, RETRY_PAUSE_MAX);
        let latest = REGION_RETRY_MAX + 2 * RETRY_PAUSE_MAX;
        assert!((REGION_RETRY_MAX..latest).contains(&began.elapsed()));
    }
}
