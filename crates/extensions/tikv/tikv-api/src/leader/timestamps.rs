//! The greatest timestamp that a client can have. A greater one would raise `max_ts`, and push
//! every later async commit of its region into the future.

use parking_lot::Mutex;
use quorate_tikv_proto::LOGICAL_BITS;

use crate::{TikvStore, errors::Refusal};

/// The most that a timestamp may be ahead of the estimate of placement's clock.
const ALLOWANCE_MS: u64 = 500;
/// The longest time for which the estimate is extrapolated with the local clock. A later timestamp
/// needs a fresh one to compare.
const ESTIMATE_MS_MAX: u64 = 10_000;

/// The newest timestamp from placement, and the monotonic milliseconds at which it came.
#[derive(Debug, Default)]
pub(crate) struct TimestampLimit(Mutex<(u64, u64)>);

impl TimestampLimit {
    fn at(&self, now_ms: u64) -> u64 {
        let (known, known_at_ms) = *self.0.lock();
        let passed_ms = now_ms.saturating_sub(known_at_ms).min(ESTIMATE_MS_MAX);
        known.saturating_add((passed_ms + ALLOWANCE_MS) << LOGICAL_BITS)
    }
}

impl TikvStore {
    /// A timestamp above all that were given out before this call.
    pub(crate) async fn fresh_timestamp(&self) -> Result<u64, Refusal> {
        let fresh = Box::pin(self.agent.timestamp()).await?;
        let mut known = self.timestamps.0.lock();
        *known = (*known).max((fresh, self.now_ms()));
        Ok(fresh)
    }

    /// The limit to check `timestamp` against. It is below it only if placement's clock is.
    pub(crate) async fn limit_for(&self, timestamp: u64) -> Result<u64, Refusal> {
        let limit = self.timestamps.at(self.now_ms());
        if timestamp <= limit {
            return Ok(limit);
        }
        self.fresh_timestamp().await?;
        Ok(self.timestamps.at(self.now_ms()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamp_limit_follows_the_local_clock_for_ten_seconds() {
        let limit = TimestampLimit(Mutex::new((7_000 << LOGICAL_BITS, 100)));
        let limits_ms =
            [100, 10_099, 10_100, 99_000].map(|now_ms| limit.at(now_ms) >> LOGICAL_BITS);
        assert_eq!(limits_ms, [7_500, 17_499, 17_500, 17_500]);
    }
}
