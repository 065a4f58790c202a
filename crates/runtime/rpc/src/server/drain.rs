//! The drain phase of a stopping thread.
//!
//! Streams never end by themselves, and their clients resume them at another member, so they are
//! cut soon. The client of a write that is cut can't know its outcome, so the drain waits until
//! single responses are written. An HTTP/2 connection ends itself by these rules; the drain only
//! limits its time.

use std::{pin::pin, sync::Arc, time::Duration};

use tokio::time::timeout;

/// The default of [`ListenConfig::drain`](super::ListenConfig::drain).
pub(super) const DRAIN_PERIOD: Duration = Duration::from_millis(500);
/// The number of periods for which the drain waits for unanswered calls. By default that is 7 s,
/// after which a request has timed out.
const DRAIN_PERIODS_MAX: u32 = 14;

/// Counts the connections of one thread that may owe their client a response: each holds a clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Unanswered(Arc<()>);

impl Unanswered {
    /// Waits until connections have `ended`, or a period has begun and ended in which none
    /// was counted. Returns whether they have ended.
    pub(super) async fn drain(&self, period: Duration, ended: impl Future<Output = ()>) -> bool {
        let mut ended = pin!(ended);
        let is_idle = || Arc::strong_count(&self.0) == 1;
        for _ in 0..DRAIN_PERIODS_MAX {
            // The last response needs time to be sent.
            let was_idle = is_idle();
            if timeout(period, &mut ended).await.is_ok() {
                return true;
            }
            if was_idle && is_idle() {
                break;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn shutdown_waits_longer_for_an_unanswered_call() {
        let unanswered = Unanswered::default();
        let period = Duration::from_secs(1);
        for (is_counted, periods) in [(true, DRAIN_PERIODS_MAX), (false, 1)] {
            let _call = is_counted.then(|| unanswered.clone());
            let began = Instant::now();
            assert!(!unanswered.drain(period, std::future::pending()).await);
            assert_eq!(began.elapsed(), period * periods);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn last_response_has_a_whole_period_to_be_sent() {
        let unanswered = Unanswered::default();
        let period = Duration::from_secs(2);
        let call = unanswered.clone();
        let began = Instant::now();
        let never_ends = async {
            sleep(period / 2).await;
            drop(call);
            std::future::pending::<()>().await;
        };
        assert!(!unanswered.drain(period, never_ends).await);
        assert_eq!(began.elapsed(), 2 * period);
    }
}
